/* Parses and masks the URLs (RFC 3986) of coordinators, workers, brokers and sinks. The functions do no I/O and are
 * thread-safe. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/err.h"
#include "common/base/text.h"

#define URL_HOST_BYTES 256
#define URL_USER_BYTES 512

/* Bit flags for scheme families. Each includes the TLS variant. */
enum url_kind {
    URL_HTTP = 1, /* http, https */
    URL_WEBSOCKET = 2, /* ws, wss */
    URL_MQTT = 4, /* mqtt or tcp, mqtts or ssl */
};

struct url {
    enum url_kind kind;
    bool is_tls;
    bool has_port; /* If false, `port` is the scheme's default. */
    uint16_t port;
    char host[URL_HOST_BYTES]; /* An IPv6 address is stored without brackets. */
    char authority[URL_HOST_BYTES + 8]; /* Host and port in the form used by the Host header. */
    bool has_user; /* Only url_parse_with_user accepts credentials. */
    char username[URL_USER_BYTES]; /* The user name and the password are percent-decoded. */
    char password[URL_USER_BYTES];
    const char *target; /* Path and query, pointing into the source string. Empty means "/". */
};

/* Parses a URL. `kinds` is a mask of the accepted schemes. Returns ERR_INVALID and, unless `why` is NULL, sets *why to
 * a static phrase such as "must begin with http:// or https://". Use url_parse_with_user to accept credentials. */
MUST_CHECK int url_parse(struct url *out, const char *source, unsigned kinds, const char **why);
MUST_CHECK int url_parse_with_user(struct url *out, const char *source, unsigned kinds, const char **why);

/* True for an http or https base URL, which has no path apart from an optional trailing "/". */
bool url_is_address(const char *source);

/* True for "localhost" and for a loopback IP address without brackets. Accepts NULL. */
bool url_host_is_loopback(const char *host);

/* Returns the next secret in a URL or a request target (/path?query), or an empty slice. Secrets are the password, each
 * query value, and the path of an http or https URL, which is the credential of many webhooks. `from` is 0 or the
 * offset of the end of the previous secret. */
struct text url_secret(struct text source, size_t from);
/* Appends the URL with each secret (see url_secret) replaced by "***". Other strings are appended unchanged. */
void url_append_masked(struct text_builder *out, struct text source);
/* Appends a path segment or a query value, and percent-encodes every byte except letters, digits and -._~ */
void url_append_encoded(struct text_builder *out, struct text value);
/* Appends "host:port", with brackets around an IPv6 address. */
void url_append_address(struct text_builder *out, const char *host, unsigned port);
/* Splits "host:port" or "[::1]:port". Returns ERR_INVALID if the address is malformed or has no port. */
MUST_CHECK int url_split_address(const char *address, char host[URL_HOST_BYTES], uint16_t *port);
