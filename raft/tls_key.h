/* TLS 1.3 authenticated only by a pre-shared key (RFC 8446, section 2.2). It uses one cipher suite and no certificates
 * or session tickets. These functions abort if OpenSSL fails. */
#pragma once

#include <openssl/ssl.h>

#include "raft/replog.h"

/* Creates a context that the caller must free. For the callbacks, see SSL_CTX_set_psk_use_session_callback(3) and
 * SSL_CTX_set_psk_find_session_callback(3). */
SSL_CTX *tls_key_context(SSL_psk_use_session_cb_func use, SSL_psk_find_session_cb_func find);
/* Creates the session that a PSK callback returns to OpenSSL for `key`. */
SSL_SESSION *tls_key_session(SSL *tls, const struct replog_key *key);
