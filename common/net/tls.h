/* Client and server TLS on memory buffers. The caller does the socket I/O. Used by common/net and by clients of other
 * protocols.
 *
 * The TLS support of libwebsockets is not used. It closes adopted sockets 5 s after the handshake, and a failed
 * certificate reload can break the certificate in use. */
#pragma once

#include <stdbool.h>

#include "common/base/bytes.h"
#include "common/base/err.h"

struct tls_context; /* Holds the certificates. Use each context from one thread only. */
struct tls;

enum tls_role { TLS_CLIENT, TLS_SERVER };

struct tls_files { /* The paths are copied. Each may be NULL. */
    /* CA file for verifying the peer. If NULL, clients use the system CAs and servers accept any client. */
    const char *ca;
    const char *cert;
    const char *key;
};

/* Loads the files. Returns ERR_INVALID and logs the cause if a file is unusable.
 * Changed files are reloaded when the next session starts. If the new files are unusable or the new certificate has
 * expired, the problem is logged and the previous certificate stays in use. */
MUST_CHECK int tls_context_open(struct tls_context **out, enum tls_role role, const struct tls_files *files);
/* Frees the context. Existing sessions remain valid. */
void tls_context_close(struct tls_context *context);
/* Returns the expiry of the local certificate in Unix milliseconds. Returns 0 if there is no certificate or `context`
 * is NULL. */
uint64_t tls_context_expires_ms(struct tls_context *context);
/* Returns the current SSL_CTX, after reloading any changed files. The result is valid until the next call. */
struct ssl_ctx_st *tls_context_current(struct tls_context *context);
/* True if clients would accept the certificate in this file from a server at `host`, provided that they trust its CA.
 * If `host` is NULL, any subject alternative name is enough. */
bool tls_is_server_certificate(const char *path, const char *host);

/* Creates a client session. The server's certificate must match `host`, a name or an IP address. */
struct tls *tls_connect(struct tls_context *context, const char *host);
struct tls *tls_accept(struct tls_context *context);
void tls_free(struct tls *tls);
/* Processes bytes received from the network. Appends decrypted data to *plain and data to send to *wire. Send *wire
 * even after an error, because it contains the TLS alert.
 * Returns ERR_AUTH if either side rejects a certificate, ERR_CLOSED if the peer sent close_notify, or ERR_PROTOCOL for
 * other errors. *plain is still valid after ERR_CLOSED. */
MUST_CHECK int tls_receive(struct tls *tls, struct bytes data, struct bytes_buffer *plain, struct bytes_buffer *wire);
bool tls_is_open(const struct tls *tls); /* True once the handshake is complete. */
/* Returns a static description of the certificate problem after ERR_AUTH, or NULL otherwise. */
const char *tls_auth_error(const struct tls *tls);
/* Encrypts `plain` and appends the result to *wire. The handshake must be complete. */
MUST_CHECK int tls_write(struct tls *tls, struct bytes plain, struct bytes_buffer *wire);
/* Appends a close_notify alert to *wire. */
void tls_shutdown(struct tls *tls, struct bytes_buffer *wire);
