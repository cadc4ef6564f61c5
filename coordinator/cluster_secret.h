/* What makes a process a member of the cluster: a secret that all coordinators share. From it come the keys that authenticate them, on
 * the Raft port and by HTTP; the secret itself is never sent.
 *  - --cluster-secret-file names a file of one or two secrets, a line each: two while one replaces the other. It is made if it is missing.
 *  - Without it the keys of administrators are secrets, which all coordinators share anyway.
 *  - Without those everybody is an administrator, and everybody who reaches the Raft port a member. */
#pragma once

#include "common/base/text.h"
#include "coordinator/sessions/auth.h"
#include "raft/replog.h"

#define CLUSTER_SECRET_BYTES_MIN 32u

struct cluster_secret {                  /* no memory of its own; cluster_secret_forget wipes it */
    struct replog_key raft[REPLOG_KEYS_MAX];
    struct seal_keys http;               /* of the same number */
    unsigned count;
    bool is_open;                        /* anybody can make these keys */
    bool is_new;                         /* its file was not there */
    bool is_own;                         /* nobody else can: no key is one of an administrator */
};

/* `path` NULL: from the keys. ERR_INVALID, ERR_IO: *why gets a sentence without any secret in it. */
MUST_CHECK int cluster_secret_read(struct cluster_secret *out, const char *path, const struct auth_keys *keys, struct text_builder *why);
void cluster_secret_forget(struct cluster_secret *secret);
