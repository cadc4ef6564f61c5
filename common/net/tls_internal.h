/* Declarations shared by tls_context.c (certificates) and tls.c (sessions). */
#pragma once

#include <openssl/ssl.h>

#include "common/net/tls.h"

/* Logs the oldest OpenSSL error and clears the error queue. */
void tls_log_error(const char *action);
