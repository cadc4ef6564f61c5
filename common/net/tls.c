/* TLS sessions on OpenSSL memory BIOs. */
#include "common/net/tls.h"

#include <openssl/err.h>

#include "common/base/clock.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "common/net/tls_internal.h"

#define READ_BYTES 16384
#define LOG_REPEAT_MS 60000u
#define RECORDS_PER_KEY (1u << 24) /* The limit of AES-GCM (RFC 8446, section 5.5). */

struct tls *tls_new(SSL_CTX *context)
{
    struct tls *tls = mem_zalloc(sizeof *tls);
    tls->ssl = SSL_new(context);
    tls->from_wire = BIO_new(BIO_s_mem());
    tls->to_wire = BIO_new(BIO_s_mem());
    INVARIANT(tls->ssl != NULL && tls->from_wire != NULL && tls->to_wire != NULL);
    BIO_set_mem_eof_return(tls->from_wire, -1); /* Make reads from an empty buffer report "retry" instead of EOF. */
    SSL_set_bio(tls->ssl, tls->from_wire, tls->to_wire);
    return tls;
}

struct tls *tls_connect(struct tls_context *context, const char *host)
{
    struct tls *tls = tls_new(tls_context_current(context));
    SSL_set_connect_state(tls->ssl);
    if (X509_VERIFY_PARAM_set1_ip_asc(SSL_get0_param(tls->ssl), host) != 1) {
        SSL_set_tlsext_host_name(tls->ssl, host);
        INVARIANT(SSL_set1_host(tls->ssl, host) == 1);
    }
    ERR_clear_error(); /* Discard the error that OpenSSL queues if `host` is not an IP address. */
    return tls;
}

struct tls *tls_accept(struct tls_context *context)
{
    struct tls *tls = tls_new(tls_context_current(context));
    SSL_set_accept_state(tls->ssl);
    return tls;
}

static void feed(struct tls *tls, struct bytes data)
{
    if (data.length > 0) INVARIANT(BIO_write(tls->from_wire, data.data, (int)data.length) == (int)data.length);
}

void tls_begin(struct tls *tls, struct tls *outer, struct bytes received)
{
    tls->outer = outer;
    feed(tls, received);
}

void tls_free(struct tls *tls)
{
    if (tls == NULL) return;
    tls_free(tls->outer);
    SSL_free(tls->ssl);
    bytes_buffer_free(&tls->identity);
    explicit_bzero(tls, sizeof *tls);
    free(tls);
}

static void move_to_wire(struct tls *tls, struct bytes_buffer *wire)
{
    char *data;
    long length = BIO_get_mem_data(tls->to_wire, &data);
    if (length <= 0) return;
    if (tls->outer != NULL)
        tls_write(tls->outer, bytes_of(data, (size_t)length), wire);
    else
        bytes_buffer_append(wire, data, (size_t)length);
    (void)BIO_reset(tls->to_wire);
}

/* Describes why the peer rejected the local certificate. Returns NULL for unrelated errors. */
static const char *describe_peer_alert(void)
{
    switch (ERR_GET_REASON(ERR_peek_error())) {
    case SSL_R_TLSV13_ALERT_CERTIFICATE_REQUIRED:
    case SSL_R_SSLV3_ALERT_HANDSHAKE_FAILURE: /* TLS 1.2 uses this alert for a missing client certificate. */
        return "the peer requires a client certificate";
    case SSL_R_SSLV3_ALERT_BAD_CERTIFICATE:
    case SSL_R_SSLV3_ALERT_UNSUPPORTED_CERTIFICATE:
    case SSL_R_SSLV3_ALERT_CERTIFICATE_UNKNOWN:
    case SSL_R_TLSV1_ALERT_UNKNOWN_CA: return "the peer does not accept our certificate";
    case SSL_R_SSLV3_ALERT_CERTIFICATE_EXPIRED: return "the peer reports that our certificate has expired";
    case SSL_R_SSLV3_ALERT_CERTIFICATE_REVOKED: return "the peer reports that our certificate is revoked";
    default: return NULL;
    }
}

/* Describes why the peer's certificate failed verification. Common cases get simpler wording than OpenSSL's. */
static const char *describe_verify_error(long code)
{
    switch (code) {
    case X509_V_ERR_CERT_HAS_EXPIRED: return "the peer's certificate has expired";
    case X509_V_ERR_CERT_NOT_YET_VALID: return "the peer's certificate is not valid yet according to this host's clock";
    case X509_V_ERR_HOSTNAME_MISMATCH:
    case X509_V_ERR_IP_ADDRESS_MISMATCH: return "the peer's certificate is for another host";
    case X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT:
    case X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY:
    case X509_V_ERR_UNABLE_TO_VERIFY_LEAF_SIGNATURE:
    case X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT:
    case X509_V_ERR_SELF_SIGNED_CERT_IN_CHAIN:
    case X509_V_ERR_CERT_SIGNATURE_FAILURE:
        return "the peer's certificate is signed by an unknown certificate authority";
    default: return X509_verify_cert_error_string(code);
    }
}

/* Limits repeats of a message to one per minute, because a rejected client keeps reconnecting. Messages are static
 * strings and are compared by address. */
static bool should_log(const char *message)
{
    static _Thread_local const char *last_message;
    static _Thread_local uint64_t last_logged_ms;
    uint64_t now_ms = clock_monotonic_ms();
    if (message == last_message && now_ms - last_logged_ms < LOG_REPEAT_MS) return false;
    last_message = message;
    last_logged_ms = now_ms;
    return true;
}

/* The owner of a session with a pre-shared key logs its failure. */
static int classify_keyed(struct tls *tls)
{
    if (!tls->is_open && SSL_is_server(tls->ssl) && !tls->is_protocol_offered)
        (void)BIO_reset(tls->to_wire); /* An HTTPS client would report this alert as a certificate problem. */
    bool is_alert = ERR_GET_REASON(ERR_peek_error()) >= SSL_AD_REASON_OFFSET &&
                    ERR_GET_REASON(ERR_peek_error()) <= SSL_AD_REASON_OFFSET + UINT8_MAX;
    if (tls->is_open || !is_alert) return ERR_PROTOCOL;
    tls->is_key_refused = true;
    tls->auth_error = "the server does not hold the shared key";
    return ERR_AUTH;
}

/* Maps an OpenSSL result to an error code. Returns 0 if more data is needed. */
static int classify(struct tls *tls, int result)
{
    int error = SSL_get_error(tls->ssl, result);
    if (error == SSL_ERROR_WANT_READ || error == SSL_ERROR_WANT_WRITE) return 0;
    if (error == SSL_ERROR_ZERO_RETURN) return ERR_CLOSED;
    if (tls->protocol != NULL) return classify_keyed(tls);
    long verified = SSL_get_verify_result(tls->ssl);
    tls->auth_error = verified != X509_V_OK ? describe_verify_error(verified) : describe_peer_alert();
    const char *message = tls->auth_error == NULL ? "TLS" : tls->auth_error;
    /* The owner of a server session writes the failure to the audit log. */
    if (!SSL_is_server(tls->ssl) && should_log(message)) tls_log_error(message);
    return tls->auth_error == NULL ? ERR_PROTOCOL : ERR_AUTH;
}

/* A server could ignore the pre-shared key and present any certificate, which OpenSSL would accept. Require a session
 * that was created from the key. With certificates, the key proves nothing, so require the opposite. */
static bool is_authenticated(const struct tls *tls)
{
    return tls->protocol == NULL || (SSL_session_reused(tls->ssl) == 1) != tls->uses_certificates;
}

static int step(struct tls *tls, struct bytes_buffer *plain)
{
    if (!tls->is_open) {
        int result = SSL_do_handshake(tls->ssl);
        if (result != 1) return classify(tls, result);
        if (!is_authenticated(tls)) {
            tls->auth_error = "the server presented a certificate, so its URL must start with https://";
            return ERR_AUTH;
        }
        tls->is_open = true;
    }
    for (;;) {
        int length = SSL_read(tls->ssl, bytes_buffer_reserve(plain, READ_BYTES), READ_BYTES);
        if (length <= 0) return classify(tls, length);
        plain->length += (size_t)length;
    }
}

int tls_receive(struct tls *tls, struct bytes data, struct bytes_buffer *plain, struct bytes_buffer *wire)
{
    OWNED(bytes_buffer) records = {0};
    int outer_rc = tls->outer == NULL ? 0 : tls_receive(tls->outer, data, &records, wire);
    feed(tls, tls->outer == NULL ? data : bytes_buffer_view(&records));
    ERR_clear_error();
    int rc = step(tls, plain);
    move_to_wire(tls, wire);
    return rc != 0 ? rc : outer_rc;
}

bool tls_is_open(const struct tls *tls)
{
    return tls->is_open;
}

/* Once the inner session is open, an alert in the outer one cannot be trusted. It may come from a proxy that lacks the
 * key, and would make a request that has arrived count as not sent. */
const char *tls_auth_error(const struct tls *tls)
{
    bool is_from_outer = tls->auth_error == NULL && tls->outer != NULL && !tls->is_open;
    return is_from_outer ? tls_auth_error(tls->outer) : tls->auth_error;
}

bool tls_is_key_refused(const struct tls *tls)
{
    return tls->is_key_refused;
}

/* Only sessions between perun's own nodes update their keys, because some brokers do not support that. */
static void count_records(struct tls *tls, size_t bytes)
{
    tls->records += bytes / SSL3_RT_MAX_PLAIN_LENGTH + 1;
    if (tls->protocol == NULL || tls->records < RECORDS_PER_KEY) return;
    tls->records = 0;
    (void)SSL_key_update(tls->ssl, SSL_KEY_UPDATE_NOT_REQUESTED);
}

void tls_write(struct tls *tls, struct bytes plain, struct bytes_buffer *wire)
{
    size_t written;
    ERR_clear_error();
    count_records(tls, plain.length);
    if (plain.length > 0 && SSL_write_ex(tls->ssl, plain.data, plain.length, &written) != 1) ERR_clear_error();
    move_to_wire(tls, wire);
}

void tls_shutdown(struct tls *tls, struct bytes_buffer *wire)
{
    if (tls->is_open && (SSL_get_shutdown(tls->ssl) & SSL_SENT_SHUTDOWN) == 0) (void)SSL_shutdown(tls->ssl);
    ERR_clear_error();
    move_to_wire(tls, wire);
    if (tls->outer != NULL) tls_shutdown(tls->outer, wire);
}
