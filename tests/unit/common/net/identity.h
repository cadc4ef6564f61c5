/* Creates self-signed test certificates for 127.0.0.1, each in its own temporary directory. */
#pragma once

#include "common/net/http_server.h"

struct identity {
    char directory[32], cert[64], key[64];
};

void identity_make(struct identity *identity);
/* Creates a certificate that expires in `valid_s` seconds. A negative value creates an expired certificate. */
void identity_make_for(struct identity *identity, long valid_s);
/* Creates a certificate whose validity period is given in seconds relative to now. */
void identity_make_between(struct identity *identity, long from_s, long until_s);
void identity_free(struct identity *identity);
/* Replaces the certificate and key files of `identity` with those of `other`. */
void identity_replace(struct identity *identity, const struct identity *other);
/* Returns the options for an HTTPS server that uses this certificate. */
struct http_server_options identity_server_options(const struct identity *identity);
