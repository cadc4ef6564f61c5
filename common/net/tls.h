/* Client and server TLS on memory buffers, authenticated by certificates or by a pre-shared key. stream.h runs the
 * sessions on sockets. */
#pragma once

#include <stdbool.h>

#include "common/base/bytes.h"
#include "common/base/err.h"
#include "common/base/text.h"

struct tls_context; /* Holds the certificates. Use each context from one thread only. */
struct tls;

/* ---- Certificates ---- */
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
/* Returns a static message if tls_context_open would fail, and otherwise NULL. Logs nothing. */
const char *tls_files_problem(enum tls_role role, const struct tls_files *files);
/* Makes the sessions of a client context offer an ALPN protocol (RFC 7301). The name has 1 to 255 bytes and is copied.
 */
void tls_context_set_alpn(struct tls_context *context, const char *protocol);
/* Frees the context. Existing sessions remain valid. */
void tls_context_close(struct tls_context *context);
/* Returns the expiry of the local certificate in Unix milliseconds. Returns 0 if there is no certificate or `context`
 * is NULL. */
uint64_t tls_context_expires_ms(struct tls_context *context);
/* True if clients would accept the certificate in this file from a server at `host`, provided that they trust its CA.
 * If `host` is NULL, any subject alternative name is enough. */
bool tls_is_server_certificate(const char *path, const char *host);

/* Returns the expiry of the first certificate in a PEM file in Unix milliseconds, or 0 if it cannot be read. */
uint64_t tls_certificate_expires_ms(const char *path);
/* Appends the certificate's first DNS name that has no wildcard. Returns false if there is none. */
bool tls_append_certificate_name(const char *path, struct text_builder *out);
/* Makes the contexts that use this certificate file accept a peer with the same certificate, whatever its issuer,
 * names, purpose and expiry. Only the holder of the private key can be such a peer. Call it before starting threads.
 * Borrows `path`. */
void tls_trust_own_certificate(const char *path);

/* Creates a client session. The server's certificate must match `host`, a name or an IP address. */
struct tls *tls_connect(struct tls_context *context, const char *host);
struct tls *tls_accept(struct tls_context *context);

/* ---- Pre-shared keys (TLS 1.3, RFC 8446, section 2.2) ---- */
#define TLS_KEYS_MAX 8u
#define TLS_KEY_NAME_BYTES 8u
#define TLS_KEY_BYTES 32u
#define TLS_GREETING_BYTES_MAX 1024u

struct tls_key {
    uint8_t name[TLS_KEY_NAME_BYTES]; /* Public identifier of the key. */
    uint8_t key[TLS_KEY_BYTES];
};
/* A set of keys, empty when zeroed. A client and a server need only one key in common, which allows key rotation. */
struct tls_keys {
    struct tls_key items[TLS_KEYS_MAX];
    unsigned count;
};
/* Adds the key that HMAC-SHA256 derives from a secret for one purpose. The set must not be full. */
void tls_keys_add(struct tls_keys *keys, struct text secret, const char *purpose);

/* These sessions open only if both sides name the same `protocol`, a static string of at most 16 bytes, and both prove
 * that they hold the key. The greeting is sent unencrypted, but the handshake authenticates it.
 *
 * If `certificates` is not NULL, both sides must present a certificate of its CA instead. Host names are not checked.
 * The key must still be known, but is no proof, so it may be public.
 *
 * A client copies its key and greeting. A server borrows `keys` until the handshake has ended. */
struct tls *tls_connect_with_key(const char *protocol, const struct tls_key *key, struct bytes greeting,
                                 struct tls_context *certificates);
struct tls *tls_accept_with_keys(const char *protocol, const struct tls_keys *keys, struct tls_context *certificates);
bool tls_uses_key_of(const struct tls *tls, const struct tls_keys *keys); /* False if `tls` is NULL or not open. */
struct bytes tls_greeting(const struct tls *tls); /* Valid while the session is open. */
/* True on a client if the server supports the protocol, but has ended the handshake with an alert. */
bool tls_is_key_refused(const struct tls *tls);

/* ---- Sessions ---- */
/* Prepares a new session to run inside the open session `outer`, which may be NULL, and takes ownership of it.
 * `received` is the start of the handshake, after decryption by `outer`. */
void tls_begin(struct tls *tls, struct tls *outer, struct bytes received);
void tls_free(struct tls *tls);
/* Processes bytes received from the network. Appends decrypted data to *plain and data to send to *wire. Send *wire
 * even after an error, because it contains the TLS alert.
 * Returns ERR_AUTH if either side rejects a certificate or key, ERR_CLOSED if the peer sent close_notify, or
 * ERR_PROTOCOL for other errors. *plain is still valid after ERR_CLOSED. */
MUST_CHECK int tls_receive(struct tls *tls, struct bytes data, struct bytes_buffer *plain, struct bytes_buffer *wire);
bool tls_is_open(const struct tls *tls); /* True once the handshake is complete. */
/* Returns a static description of the problem after ERR_AUTH, or NULL otherwise. */
const char *tls_auth_error(const struct tls *tls);
/* Encrypts `plain` and appends the result to *wire. The handshake must be complete. The next tls_receive reports a
 * failure. */
void tls_write(struct tls *tls, struct bytes plain, struct bytes_buffer *wire);
/* Appends a close_notify alert to *wire, unless it has been sent. */
void tls_shutdown(struct tls *tls, struct bytes_buffer *wire);
