/* Creates certificates with OpenSSL. With valid arguments, its functions fail only for lack of memory. */
#include "cli/site/certificates.h"

#include <arpa/inet.h>
#include <openssl/err.h>
#include <openssl/pem.h>
#include <openssl/x509v3.h>

#include "common/base/macros.h"

#define VALID_DAYS 18263 /* 50 years, because a CA cannot be renewed. */
#define BACKDATED_DAYS 30
#define SERIAL_BITS 127
#define NAME_SUFFIX_DIGITS 8

struct credential {
    X509 *cert;
    EVP_PKEY *key;
};

static void credential_free(struct credential *credential)
{
    X509_free(credential->cert);
    EVP_PKEY_free(credential->key);
}

static bool read_ca(struct credential *out, const char *cert, const char *key)
{
    static char no_passphrase[] = "";
    BIO *cert_in = BIO_new_mem_buf(cert, -1), *key_in = BIO_new_mem_buf(key, -1);
    out->cert = PEM_read_bio_X509(cert_in, NULL, NULL, no_passphrase);
    out->key = PEM_read_bio_PrivateKey(key_in, NULL, NULL, no_passphrase);
    BIO_free(cert_in);
    BIO_free(key_in);
    bool is_intact = out->cert != NULL && out->key != NULL && EVP_PKEY_is_a(out->key, "EC") == 1 &&
                     X509_check_ca(out->cert) == 1 && X509_get0_subject_key_id(out->cert) != NULL &&
                     X509_check_private_key(out->cert, out->key) == 1 && X509_verify(out->cert, out->key) == 1;
    ERR_clear_error();
    return is_intact;
}

/* The name ends with a part of the serial number, so that a browser can tell the CAs of two sites apart. */
static void begin(struct credential *out, const char *name)
{
    OWNED(text_builder) common_name = {0};
    BIGNUM *serial = BN_new();
    out->key = EVP_PKEY_Q_keygen(NULL, NULL, "EC", "P-256");
    out->cert = X509_new();
    INVARIANT(out->key != NULL && out->cert != NULL && serial != NULL &&
              BN_rand(serial, SERIAL_BITS, BN_RAND_TOP_ONE, BN_RAND_BOTTOM_ANY) == 1);
    char *digits = BN_bn2hex(serial);
    text_append_format(&common_name, "%s %.*s", name, NAME_SUFFIX_DIGITS, digits);
    INVARIANT(X509_set_version(out->cert, X509_VERSION_3) == 1 && X509_set_pubkey(out->cert, out->key) == 1 &&
              BN_to_ASN1_INTEGER(serial, X509_get_serialNumber(out->cert)) != NULL &&
              X509_NAME_add_entry_by_NID(X509_get_subject_name(out->cert), NID_commonName, MBSTRING_ASC,
                                         (const unsigned char *)common_name.data, -1, -1, 0) == 1);
    OPENSSL_free(digits);
    BN_free(serial);
}

static void add_extension(X509 *cert, X509 *issuer, int nid, const char *value)
{
    X509V3_CTX context = {0};
    X509V3_set_ctx(&context, issuer, cert, NULL, NULL, 0);
    X509_EXTENSION *extension = X509V3_EXT_conf_nid(NULL, &context, nid, value);
    INVARIANT(extension != NULL && X509_add_ext(cert, extension, -1) == 1);
    X509_EXTENSION_free(extension);
}

static void move_text(struct text_builder *out, BIO *from)
{
    char *data = NULL;
    long length = BIO_get_mem_data(from, &data);
    text_append(out, text_slice(data, (size_t)length));
    (void)BIO_reset(from);
}

static void finish(const struct credential *subject, const struct credential *issuer, struct text_builder *cert,
                   struct text_builder *key)
{
    BIO *pem = BIO_new(BIO_s_mem());
    add_extension(subject->cert, issuer->cert, NID_subject_key_identifier, "hash");
    INVARIANT(X509_set_issuer_name(subject->cert, X509_get_subject_name(issuer->cert)) == 1 &&
              X509_sign(subject->cert, issuer->key, EVP_sha256()) > 0 && PEM_write_bio_X509(pem, subject->cert) == 1);
    move_text(cert, pem);
    INVARIANT(PEM_write_bio_PrivateKey(pem, subject->key, NULL, NULL, 0, NULL, NULL) == 1);
    move_text(key, pem);
    BIO_free(pem);
}

void certificates_create_ca(struct text_builder *cert, struct text_builder *key)
{
    OWNED(credential) ca = {0};
    begin(&ca, "perun site CA");
    INVARIANT(X509_time_adj_ex(X509_getm_notBefore(ca.cert), -BACKDATED_DAYS, 0, NULL) != NULL &&
              X509_time_adj_ex(X509_getm_notAfter(ca.cert), VALID_DAYS, 0, NULL) != NULL);
    add_extension(ca.cert, ca.cert, NID_basic_constraints, "critical,CA:TRUE,pathlen:0");
    add_extension(ca.cert, ca.cert, NID_key_usage, "critical,keyCertSign");
    add_extension(ca.cert, ca.cert, NID_ext_key_usage, "serverAuth,clientAuth"); /* Rules out code and mail signing. */
    finish(&ca, &ca, cert, key);
}

bool certificates_is_ca(const char *cert, const char *key)
{
    OWNED(credential) ca = {0};
    return read_ca(&ca, cert, key);
}

void certificates_issue(struct text_builder *out, const char *ca_cert, const char *ca_key, const char *address)
{
    OWNED(credential) ca = {0}, own = {0};
    OWNED(text_builder) name = {0};
    bool is_ip = strchr(address, ':') != NULL || inet_pton(AF_INET, address, &(struct in_addr){0}) == 1;
    INVARIANT(read_ca(&ca, ca_cert, ca_key));
    begin(&own, "perun machine");
    INVARIANT(X509_set1_notBefore(own.cert, X509_get0_notBefore(ca.cert)) == 1 &&
              X509_set1_notAfter(own.cert, X509_get0_notAfter(ca.cert)) == 1);
    text_append_format(&name, "%s:%s", is_ip ? "IP" : "DNS", address);
    add_extension(own.cert, ca.cert, NID_subject_alt_name, name.data);
    add_extension(own.cert, ca.cert, NID_basic_constraints, "critical,CA:FALSE");
    add_extension(own.cert, ca.cert, NID_key_usage, "critical,digitalSignature");
    add_extension(own.cert, ca.cert, NID_ext_key_usage, "serverAuth,clientAuth");
    add_extension(own.cert, ca.cert, NID_authority_key_identifier, "keyid");
    finish(&own, &ca, out, out);
}
