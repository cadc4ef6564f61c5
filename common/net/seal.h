/* Sealed calls: an HTTP request and its response, encrypted and authenticated with a shared key.
 * A call consists of two ordinary POST requests, so it passes through HTTP proxies.
 *
 *   SEAL_HELLO_PATH   client: nonce, HMAC("hello", nonce) for each of its keys
 *                     server: grant = nonce, challenge, HMAC("grant", nonce, challenge)
 *   SEAL_CALL_PATH    client: grant, encrypted request
 *                     server: encrypted response
 *
 * The client sends its request only after the server has proved that it holds a key. A grant is valid once, for a
 * short time, and only in the process that issued it, so a recorded call cannot be replayed. No synchronized clocks
 * are required. Each message has its own AES-256-GCM key, derived from the shared key and the grant. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/bytes.h"
#include "common/base/text.h"

#define SEAL_HELLO_PATH "/internal/v1/hello"
#define SEAL_CALL_PATH "/internal/v1/sealed"
#define SEAL_CONTENT_TYPE "application/octet-stream"
#define SEAL_KEYS_MAX 8u
#define SEAL_KEY_BYTES 32u
#define SEAL_NONCE_BYTES 16u
/* Upper bound on what a sealed message adds to its body: the inner HTTP head, the tag and the grant. */
#define SEAL_OVERHEAD_BYTES_MAX (32u << 10)
/* A grant expires after this many later grants. */
#define SEAL_WINDOW_GRANTS (1u << 18)
/* Longer than the timeout of any request. */
#define SEAL_GRANT_LIFETIME_MS 15000u

/* A set of keys, empty when zeroed. The client and the server need only one key in common, which allows key
 * rotation. */
struct seal_keys {
    uint8_t items[SEAL_KEYS_MAX][SEAL_KEY_BYTES];
    unsigned count;
};
/* Derives a key for calls to one worker, or to any coordinator if worker_id is NULL. */
void seal_keys_add(struct seal_keys *keys, struct text secret, const char *worker_id);

/* The client's state of one call. */
struct seal_client {
    struct seal_keys keys;
    uint8_t nonce[SEAL_NONCE_BYTES];
    uint8_t response_key[SEAL_KEY_BYTES];
};
/* Initializes *client and appends the hello message. */
void seal_hello(struct seal_client *client, const struct seal_keys *keys, struct bytes_buffer *hello);
/* Encrypts *message in place, once per hello. Returns false if the reply to the hello is not an authentic grant. */
MUST_CHECK bool seal_request(struct seal_client *client, struct bytes reply, struct bytes_buffer *message);
/* Decrypts *message in place. Returns false if it is not authentic. */
MUST_CHECK bool seal_open_response(const struct seal_client *client, struct bytes_buffer *message);

/* The server's replay protection. Starts zeroed. */
struct seal_server {
    uint8_t instance[SEAL_NONCE_BYTES];
    uint64_t grants_count;
    uint8_t unused_grants[SEAL_WINDOW_GRANTS / 8];
};
/* Appends a grant to *reply. Returns false if the hello matches none of the keys. */
MUST_CHECK bool seal_grant(struct seal_server *server, const struct seal_keys *keys, struct bytes hello,
                           uint64_t now_ms, struct bytes_buffer *reply);
/* Checks the start of a message that is still arriving. Returns false if it contains an invalid grant. */
bool seal_may_continue(const struct seal_server *server, const struct seal_keys *keys, uint64_t now_ms,
                       struct bytes start);
/* Decrypts *message in place. Returns false if it is forged, expired or replayed. */
MUST_CHECK bool seal_open_request(struct seal_server *server, const struct seal_keys *keys, uint64_t now_ms,
                                  struct bytes_buffer *message, uint8_t response_key[SEAL_KEY_BYTES]);
/* Encrypts *message in place. A key must encrypt only one message. */
void seal_encrypt(const uint8_t key[SEAL_KEY_BYTES], struct bytes_buffer *message);
