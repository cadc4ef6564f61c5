/* Masks and restores connector secrets in VPL source text.
 *
 * Secrets are replaced by "***" under the same rules as for cluster connectors (common/catalog/connector_params.h).
 * Masking also covers globals that supply a secret and connectors that are commented out. The functions are
 * thread-safe. */
#pragma once

#include "common/base/text.h"

/* Appends `source` with its secrets masked. */
void vpl_append_masked(struct text_builder *out, struct text source);
/* Appends `source` with one "*" for each character of a secret, so that the positions of diagnostics still apply. */
void vpl_append_blanked(struct text_builder *out, struct text source);
/* Appends `source`, a masked program that a client has sent back, with its secrets restored from `stored`.
 *
 * If the program was edited, a secret is restored only in a connector declaration that is unchanged and does not depend
 * on globals or loops. Any other masked secret stays masked, and the compiler rejects it (E034). This lets users edit a
 * program without being able to extract its secrets. */
void vpl_append_restored(struct text_builder *out, struct text source, struct text stored);
/* Like vpl_append_restored(), but inserts "xxx" for each secret, for a program that will only be compiled. Diagnostic
 * positions then match `source` and do not reveal the length of a secret. */
void vpl_append_dummy_secrets(struct text_builder *out, struct text source, struct text stored);

struct vpl_replacement {
    void *self;
    /* Appends the value that takes the place of a connector parameter's value. */
    void (*append)(void *self, struct text_builder *out, struct text type, struct text name, struct text value);
    bool keeps_globals; /* Replace only the values that are written in a connector declaration. */
};
/* Like vpl_append_masked(), for a program that must still run. Loops are expanded if the program has secrets, so that
 * each connector gets its own values. They are kept if the result would be too large to compile, and if that gives the
 * same program. Secrets in comments are masked. */
void vpl_append_replaced(struct text_builder *out, struct text source, const struct vpl_replacement *replacement);

/* True if any connector parameter is masked. */
bool vpl_has_masked_secrets(struct text source);
