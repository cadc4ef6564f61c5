/* Declarations shared by tls_context.c (certificates) and tls.c (sessions). */
#pragma once

#include <openssl/ssl.h>

#include "common/net/tls.h"

/* Returns the current SSL_CTX, after reloading any changed files. The result is valid until the next call. */
SSL_CTX *tls_context_current(struct tls_context *context);
/* Logs the oldest OpenSSL error and clears the error queue. */
void tls_log_error(const char *action);
