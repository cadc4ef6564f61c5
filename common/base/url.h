/* URLs (RFC 3986) of coordinators, workers, brokers and sinks: the one place that takes them apart. Pure. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/err.h"
#include "common/base/text.h"

#define URL_HOST_BYTES 256
#define URL_USER_BYTES 512

enum url_kind {                          /* to be added up; each has a form with TLS */
    URL_HTTP = 1,                        /* http, https */
    URL_WEBSOCKET = 2,                   /* ws, wss */
    URL_MQTT = 4,                        /* mqtt or tcp, mqtts or ssl */
};

struct url {
    enum url_kind kind;
    bool is_tls;
    bool has_port;                       /* else `port` is the usual one */
    uint16_t port;
    char host[URL_HOST_BYTES];           /* without brackets */
    char authority[URL_HOST_BYTES + 8];  /* host and port as in a Host header: with brackets, without a user */
    bool has_user;                       /* only if it may have one */
    char username[URL_USER_BYTES];       /* decoded, as is the password */
    char password[URL_USER_BYTES];
    const char *target;                  /* borrowed from the source: path and query; empty is "/" */
};

/* `kinds`: those that are possible here. ERR_INVALID: *why (NULL: nobody asks) is what is wrong, static: "must begin with http:// or https://".
 * A user is an error: who takes one calls url_parse_with_user. */
MUST_CHECK int url_parse(struct url *out, const char *source, unsigned kinds, const char **why);
MUST_CHECK int url_parse_with_user(struct url *out, const char *source, unsigned kinds, const char **why);

/* http://host:port or https://host:port, with or without "/" at its end: where a process listens. Paths are appended to it. */
bool url_is_address(const char *source);

/* Returns the next secret in a URL or a request target (/path?query), or an empty text. Secrets are the password, each
 * query value, and the path of an http or https URL, which is the credential of many webhooks. `from` is 0 or the
 * offset of the end of the previous secret. */
struct text url_secret(struct text source, size_t from);
/* The URL with "***" for each of them; anything else as it is. */
void url_append_masked(struct text_builder *out, struct text source);
/* "host:port", with brackets around an IPv6 address. */
void url_append_address(struct text_builder *out, const char *host, unsigned port);
/* Takes "host:port" or "[::1]:port" apart; the port must be there. */
MUST_CHECK int url_split_address(const char *address, char host[URL_HOST_BYTES], uint16_t *port);
