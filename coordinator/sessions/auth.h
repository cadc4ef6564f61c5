/* The keys of the API: one from the command line, or a file of many with roles and names. Pure. */
#pragma once

#include "common/base/text.h"
#include "common/net/api.h"

struct auth_keys {            /* owned; zeroed is empty: everybody is admin */
    struct api_key *items;
    size_t count;
};

/* {"keys":[{"key":"s3","role":"operator","name":"ci"},{"key":"s4","role":"worker","workers":"press-*"}]}. An empty list, an unknown role, an empty
 * key or a key given twice is ERR_INVALID, broken JSON ERR_PARSE; *why then gets a sentence without any key in it. *out must be zeroed. */
MUST_CHECK int auth_keys_parse(struct auth_keys *out, struct text file, struct text_builder *why);
/* One admin key; its actor is "admin". Empty: no keys. */
void auth_keys_single(struct auth_keys *out, struct text key);
enum api_role auth_strongest_role(const struct auth_keys *keys);         /* NONE without keys */
bool auth_has_role(const struct auth_keys *keys, enum api_role role);
/* May who shows `presented` be the worker `id`? NULL: yes; else a code of common/net/api_errors.def, with a sentence in *why. The key of a worker may
 * for the ids that it is bound to, one of an administrator for all. A cluster whose key file has no keys of workers yet has given them some of
 * operators: each of these may for new ids, and for those that it has registered (`registered`: with which key that was, or NULL). */
const char *auth_worker_refusal(const struct auth_keys *keys, struct text presented, const char *id, const char *registered, struct text_builder *why);
void auth_keys_free(struct auth_keys *keys);
