/* Declarations shared by tls.c (sessions), tls_context.c (certificates) and tls_key.c (pre-shared keys). */
#pragma once

#include <openssl/ssl.h>

#include "common/net/tls.h"

struct tls {
    SSL *ssl;
    BIO *from_wire; /* Both BIOs are owned by `ssl`. */
    BIO *to_wire;
    struct tls *outer; /* Owned. The session that carries this session's records, or NULL. */
    bool is_open;
    const char *auth_error;
    /* The remaining members are used only with a pre-shared key. */
    const char *protocol; /* NULL without a pre-shared key. */
    struct tls_key client_key;
    const struct tls_keys *server_keys;
    struct bytes_buffer identity; /* On a server, it is set only if it names one of the keys. */
    bool uses_certificates;
    bool is_protocol_offered; /* Server only. The client has offered an identity of this protocol. */
    bool is_key_refused;
    uint64_t records; /* Records written since the last key update. */
};

/* Returns the current SSL_CTX, after reloading any changed files. The result is valid until the next call. */
SSL_CTX *tls_context_current(struct tls_context *context);
struct tls *tls_new(SSL_CTX *context);
/* Logs the oldest OpenSSL error and clears the error queue. */
void tls_log_error(const char *action);
