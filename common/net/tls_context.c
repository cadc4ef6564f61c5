/* Loads certificates and keys, and reloads them when the files change. A reload takes effect only if all files are
 * valid. */
#include <openssl/err.h>
#include <openssl/x509v3.h>
#include <pthread.h>
#include <sys/stat.h>
#include <time.h>

#include "common/base/clock.h"
#include "common/base/file.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "common/base/memory_file.h"
#include "common/base/url.h"
#include "common/net/tls_internal.h"

struct file_stamp { /* File metadata, used to detect changes. */
    dev_t device;
    ino_t inode;
    off_t bytes;
    struct timespec changed;
};

struct tls_context {
    SSL_CTX *ssl;
    enum tls_role role;
    char *paths[3]; /* CA file, certificate and private key. */
    struct file_stamp stamps[3]; /* File metadata at the last load attempt, successful or not. */
    uint64_t expires_ms; /* Expiry of the local certificate, or 0 if there is none. */
    bool is_expiry_logged; /* The expiry has already been logged. */
    uint8_t alpn[256]; /* A length byte and a protocol name. The length is 0 without ALPN. */
};

void tls_log_error(const char *action)
{
    char text[256];
    unsigned long error = ERR_get_error();
    ERR_error_string_n(error, text, sizeof text);
    log_once(EVENT_LIBRARY_MESSAGE, "library=openssl action=%s text=%s", log_quote(action),
             log_quote(error == 0 ? "-" : text));
    ERR_clear_error();
}

static struct file_stamp stamp_of(const char *path)
{
    struct stat file;
    if (path == NULL || stat(path, &file) != 0) return (struct file_stamp){0};
    return (struct file_stamp){
        .device = file.st_dev, .inode = file.st_ino, .bytes = file.st_size, .changed = file.st_mtim};
}

static bool is_same_file(struct file_stamp a, struct file_stamp b)
{
    return a.device == b.device && a.inode == b.inode && a.bytes == b.bytes && a.changed.tv_sec == b.changed.tv_sec &&
           a.changed.tv_nsec == b.changed.tv_nsec;
}

/* The system CA store. All contexts share it, because loading takes 27 ms and one megabyte. */
static struct {
    pthread_mutex_t mutex;
    X509_STORE *store;
    struct file_stamp stamp; /* Metadata of the CA file when it was loaded. */
} system_cas = {.mutex = PTHREAD_MUTEX_INITIALIZER};

static const char *system_cas_path(void)
{
    const char *path = getenv(X509_get_default_cert_file_env());
    return path == NULL ? X509_get_default_cert_file() : path;
}

static bool use_system_cas(SSL_CTX *ssl)
{
    struct file_stamp stamp = stamp_of(system_cas_path());
    (void)pthread_mutex_lock(&system_cas.mutex);
    if (system_cas.store == NULL || !is_same_file(system_cas.stamp, stamp)) {
        X509_STORE *store = X509_STORE_new();
        INVARIANT(store != NULL);
        if (X509_STORE_set_default_paths(store) == 1) {
            /* The store is reference-counted, so existing contexts can still use it. */
            X509_STORE_free(system_cas.store);
            system_cas.store = store;
            system_cas.stamp = stamp;
        } else {
            X509_STORE_free(store);
        }
    }
    bool is_ok = system_cas.store != NULL;
    if (is_ok) SSL_CTX_set1_cert_store(ssl, system_cas.store);
    (void)pthread_mutex_unlock(&system_cas.mutex);
    return is_ok;
}

/* ---- Loading files ---- */
static int refuse_password(char *buffer, int size, int is_writing, void *arg)
{
    (void)buffer;
    (void)size;
    (void)is_writing;
    (void)arg;
    return 0; /* By default, OpenSSL would block on a passphrase prompt. */
}

static int choose_http(SSL *ssl, const unsigned char **out, unsigned char *out_length, const unsigned char *offered,
                       unsigned int offered_length, void *arg)
{
    static const unsigned char supported[] = "\x08http/1.1";
    unsigned char *chosen;
    (void)ssl;
    (void)arg;
    if (SSL_select_next_proto(&chosen, out_length, supported, sizeof supported - 1, offered, offered_length) !=
        OPENSSL_NPN_NEGOTIATED)
        return SSL_TLSEXT_ERR_NOACK;
    *out = chosen;
    return SSL_TLSEXT_ERR_OK;
}

/* If a CA file is given, clients must present a certificate. */
static bool prepare_server(SSL_CTX *ssl, const char *ca)
{
    SSL_CTX_set_alpn_select_cb(ssl, choose_http, NULL);
    /* Resumption uses session tickets, which the client stores. */
    SSL_CTX_set_session_cache_mode(ssl, SSL_SESS_CACHE_OFF);
    SSL_CTX_set_session_id_context(ssl, (const unsigned char *)"perun", 5);
    if (ca == NULL) return true;
    STACK_OF(X509_NAME) *names = SSL_load_client_CA_file(ca);
    if (names == NULL) return false;
    SSL_CTX_set_client_CA_list(ssl, names);
    SSL_CTX_set_verify(ssl, SSL_VERIFY_PEER | SSL_VERIFY_FAIL_IF_NO_PEER_CERT, NULL);
    return SSL_CTX_load_verify_locations(ssl, ca, NULL) == 1;
}

static bool prepare_client(SSL_CTX *ssl, const char *ca)
{
    SSL_CTX_set_verify(ssl, SSL_VERIFY_PEER, NULL);
    return ca == NULL ? use_system_cas(ssl) : SSL_CTX_load_verify_locations(ssl, ca, NULL) == 1;
}

static bool use_certificate(SSL_CTX *ssl, const char *cert, const char *key)
{
    return cert == NULL || (SSL_CTX_use_certificate_chain_file(ssl, cert) == 1 &&
                            SSL_CTX_use_PrivateKey_file(ssl, key == NULL ? cert : key, SSL_FILETYPE_PEM) == 1 &&
                            SSL_CTX_check_private_key(ssl) == 1);
}

static const char *self_trusted_path;

void tls_trust_own_certificate(const char *path)
{
    self_trusted_path = path;
}

static int verify_or_recognize(X509_STORE_CTX *store, void *ssl)
{
    return X509_cmp(X509_STORE_CTX_get0_cert(store), SSL_CTX_get0_certificate(ssl)) == 0 ? 1 : X509_verify_cert(store);
}

/* Returns the expiry in Unix milliseconds, or 0 if `certificate` is NULL. */
static uint64_t expiry_of(const X509 *certificate)
{
    struct tm not_after;
    if (certificate == NULL || ASN1_TIME_to_tm(X509_get0_notAfter(certificate), &not_after) != 1) return 0;
    time_t seconds = timegm(&not_after);
    return seconds <= 0 ? 1 : (uint64_t)seconds * 1000;
}

static bool is_expired(uint64_t expires_ms)
{
    return expires_ms != 0 && clock_wall_ms() >= expires_ms;
}

/* `paths` has the order of context->paths. */
static SSL_CTX *create_ssl(const struct tls_context *context, const char *const *paths, const char **why)
{
    SSL_CTX *ssl = SSL_CTX_new(context->role == TLS_SERVER ? TLS_server_method() : TLS_client_method());
    INVARIANT(ssl != NULL);
    SSL_CTX_set_min_proto_version(ssl, TLS1_2_VERSION);
    SSL_CTX_set_options(ssl, SSL_OP_NO_RENEGOTIATION);
    SSL_CTX_set_mode(ssl, SSL_MODE_RELEASE_BUFFERS);
    SSL_CTX_set_default_passwd_cb(ssl, refuse_password);
    if (self_trusted_path != NULL && text_is(text_of(context->paths[1]), self_trusted_path))
        SSL_CTX_set_cert_verify_callback(ssl, verify_or_recognize, ssl);
    bool is_ok = context->role == TLS_SERVER ? prepare_server(ssl, paths[0]) : prepare_client(ssl, paths[0]);
    if (is_ok && use_certificate(ssl, paths[1], paths[2])) return ssl;
    unsigned long error = ERR_peek_error();
    *why = ERR_GET_REASON(error) == ERR_R_UNSUPPORTED ? "a file is not in PEM format" : ERR_reason_error_string(error);
    if (*why == NULL) *why = "a file cannot be read";
    ERR_clear_error();
    SSL_CTX_free(ssl);
    return NULL;
}

/* Returns a static message if the file is unusable, and otherwise NULL. */
static const char *copy_file(const char *path, struct memory_file *copy)
{
    OWNED(text_builder) content = {0}, ignored = {0};
    int rc = file_load(path, LIMIT_CREDENTIAL_FILE_BYTES_MAX, &content, &ignored);
    bool is_copied = rc == 0 && memory_file_replace(copy, text_builder_view(&content), &ignored) == 0;
    if (content.data != NULL) explicit_bzero(content.data, content.length);
    if (rc == ERR_INVALID || rc == ERR_TOO_BIG) return "a file is too large or is not a regular file";
    if (rc != 0) return "a file cannot be read";
    return is_copied ? NULL : "a file cannot be copied into memory; check that /proc is mounted";
}

/* Builds an SSL_CTX from the files. Returns NULL with a static message in *why if a file is unusable. OpenSSL reads
 * copies, because it would block if a pipe replaced a file after the check. */
static SSL_CTX *read_files(struct tls_context *context, const char **why)
{
    struct memory_file copies[ARRAY_COUNT(context->paths)] = {0};
    const char *paths[ARRAY_COUNT(context->paths)] = {0}, *problem = NULL;
    for (size_t i = 0; i < ARRAY_COUNT(paths); i++) {
        context->stamps[i] = stamp_of(context->paths[i]);
        if (context->paths[i] == NULL || problem != NULL) continue;
        problem = copy_file(context->paths[i], &copies[i]);
        paths[i] = copies[i].path;
    }
    SSL_CTX *ssl = problem == NULL ? create_ssl(context, paths, why) : NULL;
    if (problem != NULL) *why = problem;
    for (size_t i = 0; i < ARRAY_COUNT(copies); i++) memory_file_free(&copies[i]);
    return ssl;
}

static void apply_alpn(const struct tls_context *context)
{
    if (context->alpn[0] > 0)
        INVARIANT(SSL_CTX_set_alpn_protos(context->ssl, context->alpn, 1u + context->alpn[0]) == 0);
}

static void activate(struct tls_context *context, SSL_CTX *ssl)
{
    SSL_CTX_free(context->ssl); /* The SSL_CTX is reference-counted, so existing sessions can still use it. */
    context->ssl = ssl;
    apply_alpn(context);
    context->expires_ms = expiry_of(SSL_CTX_get0_certificate(ssl));
    context->is_expiry_logged = false;
}

static const char *path_for_log(const struct tls_context *context)
{
    return context->paths[1] == NULL ? context->paths[0] : context->paths[1];
}

/* ---- Contexts ---- */
static struct tls_context *create(enum tls_role role, const struct tls_files *files)
{
    struct tls_context *context = mem_zalloc(sizeof *context);
    const char *paths[] = {files->ca, files->cert, files->key};
    context->role = role;
    for (size_t i = 0; i < ARRAY_COUNT(paths); i++) context->paths[i] = paths[i] == NULL ? NULL : mem_strdup(paths[i]);
    return context;
}

const char *tls_files_problem(enum tls_role role, const struct tls_files *files)
{
    struct tls_context *context = create(role, files);
    const char *why = NULL;
    context->ssl = read_files(context, &why);
    tls_context_close(context);
    return why;
}

int tls_context_open(struct tls_context **out, enum tls_role role, const struct tls_files *files)
{
    struct tls_context *context = create(role, files);
    const char *why;
    SSL_CTX *ssl = read_files(context, &why);
    if (ssl == NULL) {
        log_once(EVENT_LIBRARY_MESSAGE, "library=openssl file=%s text=%s", log_quote(path_for_log(context)),
                 log_quote(why));
        tls_context_close(context);
        return ERR_INVALID;
    }
    activate(context, ssl);
    *out = context;
    return 0;
}

void tls_context_set_alpn(struct tls_context *context, const char *protocol)
{
    size_t length = strlen(protocol);
    INVARIANT(length > 0 && length < sizeof context->alpn);
    context->alpn[0] = (uint8_t)length;
    memcpy(context->alpn + 1, protocol, length);
    apply_alpn(context);
}

void tls_context_close(struct tls_context *context)
{
    if (context == NULL) return;
    SSL_CTX_free(context->ssl);
    for (size_t i = 0; i < ARRAY_COUNT(context->paths); i++) free(context->paths[i]);
    free(context);
}

static bool is_replaced(const struct tls_context *context)
{
    for (size_t i = 0; i < ARRAY_COUNT(context->paths); i++)
        if (!is_same_file(context->stamps[i], stamp_of(context->paths[i]))) return true;
    return false;
}

static void reload(struct tls_context *context)
{
    const char *why = "the certificate has expired";
    SSL_CTX *ssl = read_files(context, &why);
    if (ssl == NULL || is_expired(expiry_of(SSL_CTX_get0_certificate(ssl)))) {
        log_event(EVENT_CERTIFICATE_REFUSED, "file=%s why=%s", log_quote(path_for_log(context)), log_quote(why));
        SSL_CTX_free(ssl);
        return;
    }
    activate(context, ssl);
    log_event(EVENT_CERTIFICATE_RENEWED, "file=%s", log_quote(path_for_log(context)));
}

SSL_CTX *tls_context_current(struct tls_context *context)
{
    if (is_replaced(context)) reload(context);
    if (!context->is_expiry_logged && is_expired(context->expires_ms)) {
        context->is_expiry_logged = true;
        log_event(EVENT_CERTIFICATE_EXPIRED, "file=%s", log_quote(path_for_log(context)));
    }
    return context->ssl;
}

uint64_t tls_context_expires_ms(struct tls_context *context)
{
    if (context == NULL) return 0;
    (void)tls_context_current(context);
    return context->expires_ms;
}

static bool has_name(X509 *certificate, const char *host)
{
    if (host == NULL) return X509_get_ext_by_NID(certificate, NID_subject_alt_name, -1) >= 0;
    int match = X509_check_ip_asc(certificate, host, 0); /* Negative if `host` is not an IP address. */
    return (match >= 0 ? match : X509_check_host(certificate, host, 0, 0, NULL)) == 1;
}

static X509 *read_certificate(const char *path)
{
    OWNED(text_builder) content = {0}, ignored = {0};
    if (file_load(path, LIMIT_CREDENTIAL_FILE_BYTES_MAX, &content, &ignored) != 0) return NULL;
    BIO *file = BIO_new_mem_buf(text_builder_cstr(&content), (int)content.length);
    X509 *certificate = file == NULL ? NULL : PEM_read_bio_X509(file, NULL, refuse_password, NULL);
    BIO_free(file);
    return certificate;
}

uint64_t tls_certificate_expires_ms(const char *path)
{
    X509 *certificate = read_certificate(path);
    uint64_t expires_ms = expiry_of(certificate);
    X509_free(certificate);
    ERR_clear_error();
    return expires_ms;
}

bool tls_append_certificate_name(const char *path, struct text_builder *out)
{
    X509 *certificate = read_certificate(path);
    GENERAL_NAMES *names = certificate == NULL ? NULL : X509_get_ext_d2i(certificate, NID_subject_alt_name, NULL, NULL);
    bool is_found = false;
    for (int i = 0; i < sk_GENERAL_NAME_num(names) && !is_found; i++) {
        const GENERAL_NAME *name = sk_GENERAL_NAME_value(names, i);
        if (name->type != GEN_DNS) continue;
        struct text host = text_slice((const char *)name->d.dNSName->data, (size_t)name->d.dNSName->length);
        is_found = text_is_name(host, URL_HOST_BYTES - 1);
        if (is_found) text_append(out, host);
    }
    GENERAL_NAMES_free(names);
    X509_free(certificate);
    ERR_clear_error();
    return is_found;
}

bool tls_is_server_certificate(const char *path, const char *host)
{
    X509 *certificate = read_certificate(path);
    bool is_valid = certificate != NULL && X509_check_purpose(certificate, X509_PURPOSE_SSL_SERVER, 0) == 1 &&
                    has_name(certificate, host);
    X509_free(certificate);
    ERR_clear_error();
    return is_valid;
}
