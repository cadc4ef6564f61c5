#include "raft/tls_key.h"

#include "common/base/macros.h"

SSL_CTX *tls_key_context(SSL_psk_use_session_cb_func use, SSL_psk_find_session_cb_func find)
{
    SSL_CTX *context = SSL_CTX_new(TLS_method());
    INVARIANT(context != NULL && SSL_CTX_set_min_proto_version(context, TLS1_3_VERSION) == 1 &&
              SSL_CTX_set_ciphersuites(context, "TLS_AES_128_GCM_SHA256") == 1 &&
              SSL_CTX_set_num_tickets(context, 0) == 1);
    (void)SSL_CTX_set_session_cache_mode(context, SSL_SESS_CACHE_OFF);
    (void)SSL_CTX_set_mode(context, SSL_MODE_RELEASE_BUFFERS);
    SSL_CTX_set_psk_use_session_callback(context, use);
    SSL_CTX_set_psk_find_session_callback(context, find);
    return context;
}

SSL_SESSION *tls_key_session(SSL *tls, const struct replog_key *key)
{
    static const unsigned char aes_128_gcm_sha256[] = {0x13, 0x01};
    SSL_SESSION *session = SSL_SESSION_new();
    INVARIANT(session != NULL && SSL_SESSION_set1_master_key(session, key->key, sizeof key->key) == 1 &&
              SSL_SESSION_set_cipher(session, SSL_CIPHER_find(tls, aes_128_gcm_sha256)) == 1 &&
              SSL_SESSION_set_protocol_version(session, TLS1_3_VERSION) == 1);
    return session;
}
