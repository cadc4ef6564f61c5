/* Validates the --tls-* options that coordinators, workers and client commands share. */
#pragma once

#include "common/base/text.h"
#include "common/net/tls.h"

struct tls_options { /* Each member is the option of the same name, or NULL if it is not set. */
    const char *cert, *key;
    const char *ca_cert;
    const char *client_cert, *client_key;
    const char *client_auth; /* "required" or "none". NULL means "none". */
};

struct tls_setup { /* Borrows the strings of the options. */
    struct tls_files server; /* `cert` is NULL without TLS. `ca` is set only if clients must present a certificate. */
    struct tls_files client; /* Has the server certificate if no client certificate is set. */
};

/* Returns ERR_INVALID with a message in *why if a file is too large or is not a regular file. */
MUST_CHECK int tls_options_check_files(const struct tls_options *options, struct text_builder *why);
/* Returns ERR_INVALID if a file cannot be loaded. The message in *why names the option and the file. */
MUST_CHECK int tls_options_try_files(const struct tls_options *options, struct text_builder *why);
/* Selects the files for incoming and outgoing connections. Returns ERR_INVALID with a message in *why if the options
 * conflict or fail tls_options_check_files. */
MUST_CHECK int tls_options_resolve(struct tls_setup *out, const struct tls_options *options, struct text_builder *why);
