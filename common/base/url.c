/* Parses URLs and masks their secrets. */
#include "common/base/url.h"

#include "common/base/limits.h"
#include "common/base/utf8.h"

static const struct {
    const char *prefix;
    enum url_kind kind;
    bool is_tls;
    uint16_t port;
} schemes[] = {{"http://", URL_HTTP, false, 80},    {"https://", URL_HTTP, true, 443},
               {"ws://", URL_WEBSOCKET, false, 80}, {"wss://", URL_WEBSOCKET, true, 443},
               {"mqtt://", URL_MQTT, false, 1883},  {"mqtts://", URL_MQTT, true, 8883},
               {"tcp://", URL_MQTT, false, 1883},   {"ssl://", URL_MQTT, true, 8883}};

static int refuse(const char **why, const char *message)
{
    if (why != NULL) *why = message;
    return ERR_INVALID;
}
static int refuse_scheme(const char **why, unsigned kinds)
{
    static const struct {
        unsigned kinds;
        const char *message;
    } texts[] = {{URL_HTTP, "must begin with http:// or https://"},
                 {URL_WEBSOCKET, "must begin with ws:// or wss://"},
                 {URL_MQTT | URL_WEBSOCKET, "must begin with mqtt://, mqtts://, ws:// or wss://"}};
    for (size_t i = 0; i < ARRAY_COUNT(texts); i++)
        if (texts[i].kinds == kinds) return refuse(why, texts[i].message);
    return refuse(why, "has an unsupported scheme");
}

static bool read_scheme(struct url *url, struct text *rest, unsigned kinds)
{
    for (size_t i = 0; i < ARRAY_COUNT(schemes); i++) {
        size_t length = strlen(schemes[i].prefix);
        bool is_match = rest->length >= length &&
                        text_equal_ignore_case(text_slice(rest->data, length), text_of(schemes[i].prefix));
        if (!is_match || (schemes[i].kind & kinds) == 0) continue;
        *rest = text_slice(rest->data + length, rest->length - length);
        url->is_tls = schemes[i].is_tls;
        url->kind = schemes[i].kind;
        url->port = schemes[i].port;
        return true;
    }
    return false;
}

/* ---- Credentials ---- */
static bool decode(struct text source, char out[URL_USER_BYTES])
{
    size_t length = 0;
    for (size_t i = 0; i < source.length; i++) {
        int value = (unsigned char)source.data[i];
        if (value == '%') {
            int high = i + 2 < source.length ? hex_value(source.data[i + 1]) : -1;
            int low = high < 0 ? -1 : hex_value(source.data[i + 2]);
            value = low < 0 ? 0 : high * 16 + low;
            i += 2;
        }
        if (value == 0 || length + 1 >= URL_USER_BYTES) return false;
        out[length++] = (char)value;
    }
    out[length] = '\0';
    return true;
}
/* The credentials end at the last "@", as in other URL parsers. */
static int read_user(struct url *url, struct text *authority, const char **why)
{
    const char *at = authority->length == 0 ? NULL : memrchr(authority->data, '@', authority->length);
    if (at == NULL) return 0;
    struct text user = text_slice(authority->data, (size_t)(at - authority->data)), password = TEXT("");
    *authority = text_slice(at + 1, authority->length - user.length - 1);
    text_cut(user, ':', &user, &password);
    url->has_user = true;
    if (decode(user, url->username) && decode(password, url->password)) return 0;
    return refuse(why, "must have a percent-encoded user name and password (%40 for @) of at most 511 bytes each");
}

/* ---- Host and port ---- */
static bool split_authority(struct text authority, struct text *host, struct text *port)
{
    *port = TEXT("");
    if (!text_starts_with(authority, "[")) {
        text_cut(authority, ':', host, port);
        return host->length == 0 || memchr(host->data, ']', host->length) == NULL;
    }
    const char *end = memchr(authority.data, ']', authority.length);
    if (end == NULL) return false;
    *host = text_slice(authority.data + 1, (size_t)(end - authority.data) - 1);
    struct text rest = text_slice(end + 1, authority.length - host->length - 2);
    if (rest.length > 0 && rest.data[0] != ':') return false;
    if (rest.length > 0) *port = text_slice(rest.data + 1, rest.length - 1);
    return memchr(host->data, ':', host->length) != NULL;
}
static int read_authority(struct url *url, struct text authority, const char **why)
{
    struct text host = authority, port;
    uint64_t number = url->port;
    if (!split_authority(authority, &host, &port))
        return refuse(why, "must enclose an IPv6 address in brackets, as in [::1]");
    if (port.length > 0 && memchr(port.data, ':', port.length) != NULL)
        return refuse(why, "must enclose an IPv6 address in brackets, as in [::1]");
    if (host.length == 0 || authority.length >= URL_HOST_BYTES)
        return refuse(why, "must name a host of at most 255 bytes");
    if (port.length > 0 && (text_parse_u64(port, UINT16_MAX, &number) != 0 || number == 0))
        return refuse(why, "must have a port from 1 to 65535");
    memcpy(url->host, host.data, host.length);
    memcpy(url->authority, authority.data, authority.length);
    url->has_port = port.length > 0;
    url->port = (uint16_t)number;
    return 0;
}

int url_parse_with_user(struct url *out, const char *source, unsigned kinds, const char **why)
{
    struct url url = {.target = ""};
    struct text rest = text_of(source);
    if (!read_scheme(&url, &rest, kinds)) return refuse_scheme(why, kinds);
    for (size_t i = 0; i < rest.length; i++)
        if (rest.data[i] <= 0x20 || rest.data[i] >= 0x7f || rest.data[i] == '#')
            return refuse(why, "must not contain spaces, # or non-ASCII characters");
    size_t end = 0;
    while (end < rest.length && rest.data[end] != '/' && rest.data[end] != '?') end++;
    struct text authority = text_slice(rest.data, end);
    int rc = read_user(&url, &authority, why);
    if (rc == 0) rc = read_authority(&url, authority, why);
    if (rc != 0) return rc;
    url.target = rest.data + end;
    if (rest.length - end > LIMIT_URL_BYTES_MAX) return refuse(why, "is too long");
    *out = url;
    return 0;
}

int url_parse(struct url *out, const char *source, unsigned kinds, const char **why)
{
    struct url url;
    int rc = url_parse_with_user(&url, source, kinds, why);
    if (rc == 0 && url.has_user) rc = refuse(why, "must not contain a user name or password");
    if (rc == 0) *out = url;
    return rc;
}

bool url_is_address(const char *source)
{
    struct url url;
    return url_parse(&url, source, URL_HTTP, NULL) == 0 && (url.target[0] == '\0' || strcmp(url.target, "/") == 0);
}

/* ---- Masking secrets ---- */
static struct text password_of(struct text authority)
{
    const char *at = authority.length == 0 ? NULL : memrchr(authority.data, '@', authority.length);
    const char *colon = at == NULL ? NULL : memchr(authority.data, ':', (size_t)(at - authority.data));
    return colon == NULL ? TEXT("") : text_slice(colon + 1, (size_t)(at - colon) - 1);
}
static struct text first_query_value(struct text query)
{
    struct text pair, name, value = TEXT("");
    for (bool has_more = true; has_more && value.length == 0;) {
        has_more = text_cut(query, '&', &pair, &query);
        if (!text_cut(pair, '=', &name, &value)) value = pair;
    }
    return value;
}
static struct text suffix_from(struct text source, size_t from)
{
    return text_slice(source.data + from, source.length - from);
}
struct text url_secret(struct text source, size_t from)
{
    if (from >= source.length) return TEXT("");
    /* Only a query value ends at "&". Resuming there keeps a scan of the whole URL linear. */
    if (from > 0 && source.data[from] == '&') return first_query_value(suffix_from(source, from + 1));
    struct text rest = source, head, query, authority, path;
    if (!text_starts_with(source, "/")) {
        const char *scheme_end = memmem(source.data, source.length, "://", 3);
        if (scheme_end == NULL) return TEXT("");
        rest = suffix_from(source, (size_t)(scheme_end + 3 - source.data));
    }
    bool has_query = text_cut(rest, '?', &head, &query), has_path = text_cut(head, '/', &authority, &path);
    struct text password = password_of(authority);
    if (from == 0 && password.length > 0) return password;
    bool is_path_next = has_path && path.length > 0 && path.data >= source.data + from;
    if (is_path_next && read_scheme(&(struct url){0}, &source, URL_HTTP)) return path;
    return has_query ? first_query_value(query) : TEXT("");
}
void url_append_masked(struct text_builder *out, struct text source)
{
    size_t copied = 0;
    for (struct text secret; (secret = url_secret(source, copied)).length > 0;) {
        size_t at = (size_t)(secret.data - source.data);
        text_append(out, text_slice(source.data + copied, at - copied));
        text_append_cstr(out, "***");
        copied = at + secret.length;
    }
    text_append(out, text_slice(source.data + copied, source.length - copied));
}

/* ---- Addresses ---- */
bool url_host_is_loopback(const char *host)
{
    struct text name = text_of(host);
    if (text_starts_with(name, "127.")) return strspn(host, "0123456789.") == name.length;
    return text_is(name, "::1") || text_is(name, "localhost");
}
void url_append_encoded(struct text_builder *out, struct text value)
{
    for (size_t i = 0; i < value.length; i++) {
        char c = value.data[i];
        bool is_alphanumeric = (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9');
        if (is_alphanumeric || (c != '\0' && strchr("-._~", c) != NULL))
            text_append_char(out, c);
        else
            text_append_format(out, "%%%02X", (uint8_t)c);
    }
}

void url_append_address(struct text_builder *out, const char *host, unsigned port)
{
    text_append_format(out, strchr(host, ':') != NULL ? "[%s]:%u" : "%s:%u", host, port);
}

int url_split_address(const char *address, char host[URL_HOST_BYTES], uint16_t *port)
{
    struct url url = {0};
    if (read_authority(&url, text_of(address), NULL) != 0 || !url.has_port) return ERR_INVALID;
    memcpy(host, url.host, URL_HOST_BYTES);
    *port = url.port;
    return 0;
}
