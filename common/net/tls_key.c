/* TLS 1.3 sessions that are authenticated by an external pre-shared key (RFC 8446, section 2.2). They use one cipher
 * suite, an ephemeral key exchange and no session tickets. */
#include <openssl/err.h>
#include <openssl/hmac.h>
#include <pthread.h>

#include "common/base/mem.h"
#include "common/net/tls_internal.h"

#define PROTOCOL_BYTES 16u

/* The start of the PSK identity, which the client sends unencrypted. The greeting follows. */
struct identity {
    char protocol[PROTOCOL_BYTES]; /* Padded with zeros. */
    uint8_t key_name[TLS_KEY_NAME_BYTES];
};

/* ---- Keys ---- */
static void derive(struct text secret, const char *purpose, const char *suffix, uint8_t out[TLS_KEY_BYTES])
{
    OWNED(text_builder) label = {0};
    text_append_format(&label, "%s%s", purpose, suffix);
    INVARIANT(HMAC(EVP_sha256(), secret.data, (int)secret.length, (const uint8_t *)label.data, label.length, out,
                   NULL) != NULL);
}

void tls_keys_add(struct tls_keys *keys, struct text secret, const char *purpose)
{
    uint8_t name[TLS_KEY_BYTES];
    INVARIANT(keys->count < TLS_KEYS_MAX);
    struct tls_key *key = &keys->items[keys->count++];
    derive(secret, purpose, " key", key->key);
    derive(secret, purpose, " key name", name);
    memcpy(key->name, name, sizeof key->name);
}

static const struct tls_key *find_key(const struct tls_keys *keys, struct bytes identity_bytes)
{
    struct identity identity;
    if (!bytes_take(&identity_bytes, &identity, sizeof identity)) return NULL;
    for (unsigned i = 0; i < keys->count; i++)
        if (memcmp(keys->items[i].name, identity.key_name, sizeof identity.key_name) == 0) return &keys->items[i];
    return NULL;
}

bool tls_uses_key_of(const struct tls *tls, const struct tls_keys *keys)
{
    return tls != NULL && tls->is_open && find_key(keys, bytes_buffer_view(&tls->identity)) != NULL;
}

struct bytes tls_greeting(const struct tls *tls)
{
    struct bytes greeting = bytes_buffer_view(&tls->identity), identity;
    return bytes_cut(&greeting, sizeof(struct identity), &identity) ? greeting : bytes_of("", 0);
}

/* ---- OpenSSL callbacks ---- */
static SSL_SESSION *session_of(SSL *ssl, const struct tls_key *key)
{
    static const unsigned char aes_128_gcm_sha256[] = {0x13, 0x01};
    SSL_SESSION *session = SSL_SESSION_new();
    INVARIANT(session != NULL && SSL_SESSION_set1_master_key(session, key->key, sizeof key->key) == 1 &&
              SSL_SESSION_set_cipher(session, SSL_CIPHER_find(ssl, aes_128_gcm_sha256)) == 1 &&
              SSL_SESSION_set_protocol_version(session, TLS1_3_VERSION) == 1);
    return session;
}

static int on_use_key(SSL *ssl, const EVP_MD *digest UNUSED, const unsigned char **id, size_t *id_length,
                      SSL_SESSION **session)
{
    const struct tls *tls = SSL_get_app_data(ssl);
    *id = tls->identity.data;
    *id_length = tls->identity.length;
    *session = session_of(ssl, &tls->client_key);
    return 1;
}

/* If *session stays NULL, the handshake can succeed only with certificates. A client may offer several identities.
 * OpenSSL uses the first for which it gets a session. */
static int on_find_key(SSL *ssl, const unsigned char *id, size_t id_length, SSL_SESSION **session)
{
    struct tls *tls = SSL_get_app_data(ssl);
    *session = NULL;
    if (id_length < sizeof(struct identity) || id_length > sizeof(struct identity) + TLS_GREETING_BYTES_MAX ||
        strncmp((const char *)id, tls->protocol, PROTOCOL_BYTES) != 0)
        return 1;
    tls->is_protocol_offered = true;
    const struct tls_key *key = find_key(tls->server_keys, bytes_of(id, id_length));
    if (key == NULL) return 1;
    tls->identity.length = 0;
    bytes_buffer_append(&tls->identity, id, id_length);
    if (!tls->uses_certificates) *session = session_of(ssl, key);
    return 1;
}

/* ---- Sessions ---- */
static SSL_CTX *shared_context; /* Holds no keys, and is constant once it exists. */

static void create_context(void)
{
    SSL_CTX *context = shared_context = SSL_CTX_new(TLS_method());
    INVARIANT(context != NULL && SSL_CTX_set_min_proto_version(context, TLS1_3_VERSION) == 1 &&
              SSL_CTX_set_ciphersuites(context, "TLS_AES_128_GCM_SHA256") == 1 &&
              SSL_CTX_set_num_tickets(context, 0) == 1);
    /* The system default may prefer P-384, which takes milliseconds. Calls would then overload a new leader. */
    if (SSL_CTX_set1_groups_list(context, "X25519:P-256:P-384:P-521") != 1) ERR_clear_error();
    (void)SSL_CTX_set_session_cache_mode(context, SSL_SESS_CACHE_OFF);
    (void)SSL_CTX_set_mode(context, SSL_MODE_RELEASE_BUFFERS);
    SSL_CTX_set_psk_use_session_callback(context, on_use_key);
    SSL_CTX_set_psk_find_session_callback(context, on_find_key);
}

static struct tls *new_session(const char *protocol, struct tls_context *certificates)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    INVARIANT(strlen(protocol) <= PROTOCOL_BYTES && pthread_once(&once, create_context) == 0);
    struct tls *tls = tls_new(shared_context);
    tls->protocol = protocol;
    SSL_set_app_data(tls->ssl, tls);
    if (certificates == NULL) return tls;
    tls->uses_certificates = true;
    INVARIANT(SSL_set_SSL_CTX(tls->ssl, tls_context_current(certificates)) != NULL);
    SSL_set_verify(tls->ssl, SSL_VERIFY_PEER | SSL_VERIFY_FAIL_IF_NO_PEER_CERT, NULL);
    return tls;
}

struct tls *tls_connect_with_key(const char *protocol, const struct tls_key *key, struct bytes greeting,
                                 struct tls_context *certificates)
{
    struct tls *tls = new_session(protocol, certificates);
    struct identity identity = {0};
    INVARIANT(greeting.length <= TLS_GREETING_BYTES_MAX);
    memcpy(identity.protocol, protocol, strlen(protocol));
    memcpy(identity.key_name, key->name, sizeof identity.key_name);
    bytes_buffer_append(&tls->identity, &identity, sizeof identity);
    if (greeting.length > 0) bytes_buffer_append(&tls->identity, greeting.data, greeting.length);
    tls->client_key = *key;
    SSL_set_connect_state(tls->ssl);
    return tls;
}

struct tls *tls_accept_with_keys(const char *protocol, const struct tls_keys *keys, struct tls_context *certificates)
{
    struct tls *tls = new_session(protocol, certificates);
    tls->server_keys = keys;
    SSL_set_accept_state(tls->ssl);
    return tls;
}
