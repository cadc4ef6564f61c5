/* Generates self-signed test certificates with OpenSSL. See identity.h. */
#include "tests/unit/common/net/identity.h"

#include <openssl/pem.h>
#include <openssl/x509v3.h>
#include <stdlib.h>
#include <unistd.h>

#include "common/base/macros.h"

void identity_make(struct identity *identity)
{
    identity_make_for(identity, 3600);
}

void identity_make_for(struct identity *identity, long valid_s)
{
    identity_make_between(identity, -7200, valid_s);
}

void identity_make_between(struct identity *identity, long from_s, long until_s)
{
    snprintf(identity->directory, sizeof identity->directory, "/tmp/perun-tls-XXXXXX");
    INVARIANT(mkdtemp(identity->directory) != NULL);
    snprintf(identity->cert, sizeof identity->cert, "%s/cert.pem", identity->directory);
    snprintf(identity->key, sizeof identity->key, "%s/key.pem", identity->directory);
    EVP_PKEY *key = EVP_EC_gen("P-256");
    X509 *cert = X509_new();
    X509_set_version(cert, 2);
    ASN1_INTEGER_set(X509_get_serialNumber(cert), 1);
    X509_gmtime_adj(X509_getm_notBefore(cert), from_s);
    X509_gmtime_adj(X509_getm_notAfter(cert), until_s);
    X509_set_pubkey(cert, key);
    X509_NAME *name = X509_get_subject_name(cert);
    X509_NAME_add_entry_by_txt(name, "CN", MBSTRING_ASC, (const unsigned char *)"perun test", -1, -1, 0);
    X509_set_issuer_name(cert, name);
    X509_EXTENSION *alternative = X509V3_EXT_conf_nid(NULL, NULL, NID_subject_alt_name, "IP:127.0.0.1,DNS:node1");
    X509_add_ext(cert, alternative, -1);
    X509_EXTENSION_free(alternative);
    INVARIANT(X509_sign(cert, key, EVP_sha256()) > 0);
    FILE *file = fopen(identity->cert, "w");
    INVARIANT(file != NULL && PEM_write_X509(file, cert) == 1 && fclose(file) == 0);
    file = fopen(identity->key, "w");
    INVARIANT(file != NULL && PEM_write_PrivateKey(file, key, NULL, NULL, 0, NULL, NULL) == 1 && fclose(file) == 0);
    X509_free(cert);
    EVP_PKEY_free(key);
}

void identity_replace(struct identity *identity, const struct identity *other)
{
    const char *from[] = {other->cert, other->key}, *to[] = {identity->cert, identity->key};
    for (int i = 0; i < 2; i++) INVARIANT(unlink(to[i]) == 0 && link(from[i], to[i]) == 0);
}

void identity_free(struct identity *identity)
{
    unlink(identity->cert);
    unlink(identity->key);
    rmdir(identity->directory);
}

struct http_server_options identity_server_options(const struct identity *identity)
{
    return (struct http_server_options){.tls_cert_file = identity->cert, .tls_key_file = identity->key};
}
