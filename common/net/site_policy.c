/* Matches the Host and Origin headers of a request against the advertised and configured names. */
#include "common/net/site_policy.h"

#include <arpa/inet.h>

#include "common/base/url.h"

#define QUOTED_BYTES_MAX 200u

static bool is_wildcard(const char *value)
{
    return strcmp(value, "*") == 0;
}

static bool parse_origin(struct url *out, const char *source)
{
    return source != NULL && url_parse(out, source, URL_HTTP, NULL) == 0 &&
           (out->target[0] == '\0' || strcmp(out->target, "/") == 0);
}

int site_policy_validate(struct option_list hosts, struct option_list origins, struct text_builder *why)
{
    struct url url;
    for (size_t i = 0; i < hosts.count; i++) {
        const char *host = hosts.items[i];
        if (is_wildcard(host) || text_is_name(text_of(host), URL_HOST_BYTES - 1)) continue;
        text_append_format(why, "--allow-host \"%s\": expected a name without a port, such as perun.example.com", host);
        return ERR_INVALID;
    }
    for (size_t i = 0; i < origins.count; i++) {
        const char *origin = origins.items[i];
        if (is_wildcard(origin) || (parse_origin(&url, origin) && strchr(origin, '*') == NULL)) continue;
        text_append_format(why, "--allow-origin \"%s\": expected an origin such as https://app.example.com", origin);
        return ERR_INVALID;
    }
    return 0;
}

/* Treats localhost as 127.0.0.1, so that the dashboard of a local cluster can fail over under either name. */
static struct text canonical_name(struct text name)
{
    if (text_ends_with(name, ".")) name.length--;
    return text_equal_ignore_case(name, TEXT("localhost")) ? TEXT("127.0.0.1") : name;
}

static bool is_same_name(struct text a, const char *b)
{
    return text_equal_ignore_case(canonical_name(a), canonical_name(text_of(b)));
}

/* True for IP addresses and single-label names, which an attacker cannot register in public DNS. */
static bool is_local_name(struct text name)
{
    char copy[INET_ADDRSTRLEN] = {0};
    struct in_addr address;
    if (name.length == 0 || memchr(name.data, '.', name.length) == NULL) return true;
    if (name.length >= sizeof copy) return false;
    memcpy(copy, name.data, name.length);
    return inet_pton(AF_INET, copy, &address) == 1;
}

static bool is_host_allowed(const struct site_policy *policy, struct text name)
{
    struct url url;
    if (is_local_name(canonical_name(name))) return true;
    for (size_t i = 0; i < policy->hosts.count; i++)
        if (is_wildcard(policy->hosts.items[i]) || is_same_name(name, policy->hosts.items[i])) return true;
    for (size_t i = 0; i < ARRAY_COUNT(policy->advertised); i++)
        if (parse_origin(&url, policy->advertised[i]) && is_same_name(name, url.host)) return true;
    return false;
}

static bool is_same_origin(const char *first, const char *second)
{
    struct url a, b;
    return parse_origin(&a, first) && parse_origin(&b, second) && a.is_tls == b.is_tls && a.port == b.port &&
           is_same_name(text_of(a.host), b.host);
}

const char *site_policy_cors_origin(const struct site_policy *policy, const struct http_request *request)
{
    struct text origin;
    if (!http_request_header(request, "origin", &origin)) return NULL;
    for (size_t i = 0; i < policy->origins.count; i++) {
        if (is_wildcard(policy->origins.items[i])) return "*";
        if (is_same_origin(policy->origins.items[i], origin.data)) return origin.data;
    }
    for (size_t i = 0; i < ARRAY_COUNT(policy->advertised); i++)
        if (is_same_origin(policy->advertised[i], origin.data)) return origin.data;
    return NULL;
}

/* The scheme is not compared, because a reverse proxy may terminate TLS. */
static bool is_own_page(struct text origin, struct text host)
{
    struct url url;
    return parse_origin(&url, origin.data) && text_equal_ignore_case(text_of(url.authority), host);
}

static bool refuse(struct text_builder *why, const char *header, struct text value)
{
    text_append_format(why, "The %s \"%.*s\" is not allowed: add it to --allow-%s on the server", header,
                       TEXT_ARGS(text_prefix(value, QUOTED_BYTES_MAX)), header);
    return false;
}

static bool is_write(const struct http_request *request)
{
    enum http_method method = http_request_method(request);
    return (method != HTTP_GET && method != HTTP_HEAD && method != HTTP_OPTIONS) ||
           http_request_wants_protocol(request, "websocket");
}

bool site_policy_admits(const struct site_policy *policy, const struct http_request *request, bool is_sensitive,
                        struct text_builder *why)
{
    struct text host, name, port, origin, site;
    bool has_effect = is_sensitive || is_write(request);
    if (http_request_is_from_peer(request) || (policy->has_keys && !has_effect)) return true;
    (void)http_request_header(request, "host", &host);
    /* An IPv6 address has no dot before its first colon, so it passes as a single label. */
    (void)text_cut(host, ':', &name, &port);
    if (!policy->has_keys && !is_host_allowed(policy, name)) return refuse(why, "host", name);
    /* Browsers send this header to HTTPS and loopback URLs. It is correct even if a proxy replaces Host. */
    (void)http_request_header(request, "sec-fetch-site", &site);
    bool is_foreign = text_is(site, "cross-site") || text_is(site, "same-site");
    if (!http_request_header(request, "origin", &origin)) { /* Links and images have no Origin. */
        if (is_foreign && has_effect) text_append_cstr(why, "Another website may not link to this path or embed it");
        return !(is_foreign && has_effect);
    }
    if (policy->has_keys && text_is(site, "same-origin")) return true;
    if (!is_foreign && is_own_page(origin, host)) return true;
    return site_policy_cors_origin(policy, request) != NULL || refuse(why, "origin", origin);
}
