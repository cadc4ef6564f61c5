/* The cluster secret, which all coordinators share. The keys that authenticate coordinators on the Raft port and over
 * HTTP are derived from it with HMAC-SHA256. The secret itself is never sent. It comes from the first of these sources
 * that applies:
 * - The file named by --cluster-secret-file, which is created if missing. It holds one secret, or two on separate lines
 *   during a rotation.
 * - The plain admin API keys that do not expire, which all coordinators already share.
 * - A public constant, if no API keys are configured. Any process that reaches the Raft port can then act as a
 *   member. */
#pragma once

#include "common/base/text.h"
#include "common/net/tls.h"
#include "coordinator/sessions/auth.h"

#define CLUSTER_SECRET_BYTES_MIN 32u

struct cluster_secret { /* Owns no heap memory. Erase it with cluster_secret_wipe. */
    struct tls_keys raft, http; /* Each has one key per secret. */
    bool is_public; /* No secret is configured, so anyone can derive these keys. */
    bool is_new; /* The secret file was just created. */
    /* API keys exist, but no plain admin key. The secret is then random, and no other coordinator has it. */
    bool is_random;
    bool omits_admin_key; /* An admin key is hashed or expires, so it is not part of the derived secret. */
};

void cluster_secret_derive(struct cluster_secret *out, const struct auth_keys *keys);
/* Both functions block on file I/O. On error, they append a message to `why` that contains no secret. */
MUST_CHECK int cluster_secret_read(struct cluster_secret *out, const char *path, struct text_builder *why);
MUST_CHECK int cluster_secret_read_or_create(struct cluster_secret *out, const char *path, struct text_builder *why);
bool cluster_secret_can_be_shared(const struct cluster_secret *secret); /* True if it suits several coordinators. */
/* Like cluster_secret_can_be_shared, but returns ERR_INVALID with a message in `why`. */
MUST_CHECK int cluster_secret_check_shared(const struct cluster_secret *secret, struct text_builder *why);
bool cluster_secret_includes(const struct cluster_secret *all, const struct cluster_secret *part);
void cluster_secret_wipe(struct cluster_secret *secret);
