/* API keys and their roles, from --api-key or from a key file. These functions do no I/O. */
#pragma once

#include "common/base/text.h"
#include "common/net/api.h"

struct auth_warning { /* An unknown field in a key file. */
    char *message;
    bool is_misspelled; /* The name resembles that of a known field. */
};

struct auth_warnings {
    struct auth_warning *items;
    size_t count;
};

struct auth_keys { /* Free with auth_keys_free. A zeroed struct has no keys, which gives every client admin access. */
    struct api_key *items;
    size_t count;
    size_t internal_count; /* The last items are the keys that `perun run` generated for its own processes. */
    struct auth_warnings warnings;
};

/* Parses a key file into *out, which must be zeroed. Example:
 * {"keys":[{"key":"s3","role":"operator","name":"ci"},{"sha256":"9f86...","role":"admin","expires":"2030-01-01"}]}
 * Returns ERR_PARSE for invalid JSON. Returns ERR_INVALID for an empty list or an invalid entry. The message appended
 * to `why` names the entry. Neither it nor a warning ever contains a key. */
MUST_CHECK int auth_keys_parse(struct auth_keys *out, struct text file, struct text_builder *why);
/* Creates a set with one admin key named "admin", or an empty set if `key` is empty. */
void auth_keys_single(struct auth_keys *out, struct text key);
void auth_keys_add(struct auth_keys *keys, const struct api_key *key); /* Copies `key` and sets its hash. */
/* Writes a SHA-256 digest of the keys with their roles, expiries and worker patterns. It ignores their order, their
 * names, the internal keys and whether a key is stored as a hash. Never show it to a client, which could test guesses
 * of a key against it. */
void auth_keys_digest(const struct auth_keys *keys, char out[API_KEY_HASH_BYTES]);
enum api_role auth_strongest_role(const struct auth_keys *keys); /* Returns API_ROLE_NONE if there are no keys. */
bool auth_has_role(const struct auth_keys *keys, enum api_role role);
/* Checks whether the key `presented` may act as worker `id`. Returns NULL if so. Otherwise returns a code from
 * common/net/api_errors.def and appends the reason to `why`. `registered` is the key that the worker last registered
 * with, or NULL.
 * - An expired key is never valid.
 * - An admin key is valid for any id.
 * - A worker key is valid for the ids that match its pattern.
 * - An operator key is valid only if no worker keys exist, and only for new ids and ids that it registered. */
const char *auth_worker_refusal(const struct auth_keys *keys, struct text presented, const char *id,
                                const char *registered, struct text_builder *why);
void auth_keys_free(struct auth_keys *keys);
