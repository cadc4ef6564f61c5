/* The messages of a sealed call, built on OpenSSL's HMAC-SHA256 and AES-256-GCM. */
#include "common/net/seal.h"

#include <limits.h>
#include <openssl/crypto.h>
#include <openssl/evp.h>
#include <openssl/hmac.h>
#include <openssl/rand.h>

#define TAG_BYTES 16

/* Only the issuing process interprets the integers, so their byte order does not matter. */
struct grant {
    uint8_t nonce[SEAL_NONCE_BYTES];
    uint8_t instance[SEAL_NONCE_BYTES];
    uint64_t serial;
    uint64_t expires_ms;
    uint8_t proof[SEAL_KEY_BYTES];
};
_Static_assert(sizeof(struct grant) == 80, "a grant is sent as it is stored, so it must have no padding");

/* ---- Keys ---- */
static void derive(struct bytes key, const char *label, struct bytes context, uint8_t out[SEAL_KEY_BYTES])
{
    OWNED(bytes_buffer) input = {0};
    bytes_buffer_append(&input, label, strlen(label) + 1);
    bytes_buffer_append(&input, context.data, context.length);
    INVARIANT(HMAC(EVP_sha256(), key.data, (int)key.length, input.data, input.length, out, NULL) != NULL);
}

void seal_keys_add(struct seal_keys *keys, struct text secret, const char *worker_id)
{
    struct text id = text_of(worker_id);
    INVARIANT(keys->count < SEAL_KEYS_MAX);
    derive(bytes_of(secret.data, secret.length), "perun seal", bytes_of(id.data, id.length), keys->items[keys->count]);
    keys->count++;
}

static void derive_for_hello(const uint8_t *key, const uint8_t *nonce, uint8_t *out)
{
    derive(bytes_of(key, SEAL_KEY_BYTES), "hello", bytes_of(nonce, SEAL_NONCE_BYTES), out);
}

static void derive_for_grant(const uint8_t *key, const char *label, const struct grant *grant, uint8_t *out)
{
    derive(bytes_of(key, SEAL_KEY_BYTES), label, bytes_of(grant, offsetof(struct grant, proof)), out);
}

/* Returns false if none of the keys has signed the grant. */
static bool derive_message_keys(const struct seal_keys *keys, const struct grant *grant, uint8_t *request_key,
                                uint8_t *response_key)
{
    for (unsigned i = 0; i < keys->count; i++) {
        uint8_t proof[SEAL_KEY_BYTES];
        derive_for_grant(keys->items[i], "grant", grant, proof);
        if (CRYPTO_memcmp(proof, grant->proof, sizeof proof) != 0) continue;
        derive_for_grant(keys->items[i], "request", grant, request_key);
        derive_for_grant(keys->items[i], "response", grant, response_key);
        return true;
    }
    return false;
}

/* ---- Encryption ---- */
/* The caller finalizes and frees the result. A constant IV is safe because each key encrypts one message. */
static EVP_CIPHER_CTX *run_cipher(const uint8_t *key, struct bytes_buffer *message, bool is_encrypting)
{
    static const uint8_t iv[12] = {0};
    EVP_CIPHER_CTX *cipher = EVP_CIPHER_CTX_new();
    int length;
    INVARIANT(cipher != NULL && message->length <= INT_MAX);
    INVARIANT(EVP_CipherInit_ex(cipher, EVP_aes_256_gcm(), NULL, key, iv, is_encrypting) == 1);
    INVARIANT(EVP_CipherUpdate(cipher, message->data, &length, message->data, (int)message->length) == 1);
    return cipher;
}

void seal_encrypt(const uint8_t key[SEAL_KEY_BYTES], struct bytes_buffer *message)
{
    uint8_t tag[TAG_BYTES];
    int length;
    EVP_CIPHER_CTX *cipher = run_cipher(key, message, true);
    INVARIANT(EVP_CipherFinal_ex(cipher, tag, &length) == 1);
    INVARIANT(EVP_CIPHER_CTX_ctrl(cipher, EVP_CTRL_GCM_GET_TAG, TAG_BYTES, tag) == 1);
    EVP_CIPHER_CTX_free(cipher);
    bytes_buffer_append(message, tag, sizeof tag);
}

/* Moves the last bytes of *message to *out. Returns false unless some content precedes them. */
static bool take_trailer(struct bytes_buffer *message, void *out, size_t length)
{
    if (message->length <= length) return false;
    message->length -= length;
    memcpy(out, message->data + message->length, length);
    return true;
}

static bool decrypt(const uint8_t *key, struct bytes_buffer *message)
{
    uint8_t tag[TAG_BYTES];
    int length;
    if (!take_trailer(message, tag, sizeof tag)) return false;
    EVP_CIPHER_CTX *cipher = run_cipher(key, message, false);
    bool is_authentic = EVP_CIPHER_CTX_ctrl(cipher, EVP_CTRL_GCM_SET_TAG, TAG_BYTES, tag) == 1 &&
                        EVP_CipherFinal_ex(cipher, tag, &length) == 1;
    EVP_CIPHER_CTX_free(cipher);
    return is_authentic;
}

/* ---- Client ---- */
void seal_hello(struct seal_client *client, const struct seal_keys *keys, struct bytes_buffer *hello)
{
    client->keys = *keys;
    INVARIANT(RAND_bytes(client->nonce, sizeof client->nonce) == 1);
    bytes_buffer_append(hello, client->nonce, sizeof client->nonce);
    for (unsigned i = 0; i < keys->count; i++) {
        uint8_t proof[SEAL_KEY_BYTES];
        derive_for_hello(keys->items[i], client->nonce, proof);
        bytes_buffer_append(hello, proof, sizeof proof);
    }
}

bool seal_request(struct seal_client *client, struct bytes reply, struct bytes_buffer *message)
{
    struct grant grant;
    uint8_t key[SEAL_KEY_BYTES];
    if (!bytes_take(&reply, &grant, sizeof grant)) return false;
    if (memcmp(grant.nonce, client->nonce, sizeof grant.nonce) != 0) return false;
    if (!derive_message_keys(&client->keys, &grant, key, client->response_key)) return false;
    seal_encrypt(key, message);
    bytes_buffer_append(message, &grant, sizeof grant); /* Grows the buffer. The grant goes in front. */
    memmove(message->data + sizeof grant, message->data, message->length - sizeof grant);
    memcpy(message->data, &grant, sizeof grant);
    return true;
}

bool seal_open_response(const struct seal_client *client, struct bytes_buffer *message)
{
    return decrypt(client->response_key, message);
}

/* ---- Server ---- */
/* The client proves its key first. Otherwise any client could fetch a grant and test guesses of the key offline. */
static const uint8_t *find_hello_key(const struct seal_keys *keys, const uint8_t *nonce, struct bytes proofs)
{
    if (proofs.length > sizeof keys->items) return NULL;
    for (unsigned i = 0; i < keys->count; i++) {
        uint8_t expected[SEAL_KEY_BYTES];
        derive_for_hello(keys->items[i], nonce, expected);
        for (struct bytes rest = proofs, proof; bytes_cut(&rest, sizeof expected, &proof);)
            if (CRYPTO_memcmp(expected, proof.data, sizeof expected) == 0) return keys->items[i];
    }
    return NULL;
}

bool seal_grant(struct seal_server *server, const struct seal_keys *keys, struct bytes hello, uint64_t now_ms,
                struct bytes_buffer *reply)
{
    struct grant grant = {.serial = server->grants_count, .expires_ms = now_ms + SEAL_GRANT_LIFETIME_MS};
    if (!bytes_take(&hello, grant.nonce, sizeof grant.nonce)) return false;
    const uint8_t *key = find_hello_key(keys, grant.nonce, hello);
    if (key == NULL) return false;
    if (server->grants_count++ == 0) INVARIANT(RAND_bytes(server->instance, sizeof server->instance) == 1);
    memcpy(grant.instance, server->instance, sizeof grant.instance);
    server->unused_grants[grant.serial % SEAL_WINDOW_GRANTS / 8] |= (uint8_t)(1u << grant.serial % 8);
    derive_for_grant(key, "grant", &grant, grant.proof);
    bytes_buffer_append(reply, &grant, sizeof grant);
    return true;
}

static bool is_redeemable(const struct seal_server *server, const struct grant *grant, uint64_t now_ms)
{
    if (memcmp(grant->instance, server->instance, sizeof grant->instance) != 0) return false;
    if (now_ms > grant->expires_ms || server->grants_count - grant->serial > SEAL_WINDOW_GRANTS) return false;
    return (server->unused_grants[grant->serial % SEAL_WINDOW_GRANTS / 8] & 1u << grant->serial % 8) != 0;
}

bool seal_may_continue(const struct seal_server *server, const struct seal_keys *keys, uint64_t now_ms,
                       struct bytes start)
{
    struct grant grant;
    uint8_t unused[SEAL_KEY_BYTES];
    if (!bytes_take(&start, &grant, sizeof grant)) return true;
    return is_redeemable(server, &grant, now_ms) && derive_message_keys(keys, &grant, unused, unused);
}

bool seal_open_request(struct seal_server *server, const struct seal_keys *keys, uint64_t now_ms,
                       struct bytes_buffer *message, uint8_t response_key[SEAL_KEY_BYTES])
{
    struct grant grant;
    uint8_t key[SEAL_KEY_BYTES];
    struct bytes start = bytes_buffer_view(message);
    if (!bytes_take(&start, &grant, sizeof grant) || !is_redeemable(server, &grant, now_ms)) return false;
    bytes_buffer_consume(message, sizeof grant);
    if (!derive_message_keys(keys, &grant, key, response_key) || !decrypt(key, message)) return false;
    server->unused_grants[grant.serial % SEAL_WINDOW_GRANTS / 8] ^= (uint8_t)(1u << grant.serial % 8);
    return true;
}
