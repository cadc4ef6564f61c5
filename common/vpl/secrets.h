/* Programs as they may be shown: passwords of connectors are "***", as in the connectors of the cluster (common/base/connector_params.h), also in
 * the globals that such a parameter names and in connectors that are commented out. */
#pragma once

#include "common/base/text.h"

void vpl_append_shown(struct text_builder *out, struct text source);
/* Somebody read a program, changed it perhaps, and sends it back: appends `source` with the passwords of `stored`, in each connector that is declared
 * word for word as it was shown, and by itself alone. Any other "***" stays, and the compiler refuses it where it would be a password (E034): who may write
 * programs may use the connectors, not read their passwords. */
void vpl_append_restored(struct text_builder *out, struct text source, struct text stored);
/* The same with "xxx" for each password: for a program that is only compiled. Its diagnostics stand where they do in `source`, and tell no length. */
void vpl_append_stood_in(struct text_builder *out, struct text source, struct text stored);
/* Is there a parameter that is "***"? */
bool vpl_lacks_secrets(struct text source);
