/* Stateless helpers for both REST APIs. The caller provides the routes, keys and random number generator. */
#include "common/net/api.h"

#include <inttypes.h>
#include <openssl/evp.h>
#include <openssl/rand.h>
#include <stdio.h>

#include "common/base/bytes.h"
#include "common/base/clock.h"
#include "common/base/log.h"
#include "common/base/nearest.h"

/* ---- Routes ---- */
static bool is_parameter(struct text segment)
{
    return segment.length >= 2 && segment.data[0] == '{' && segment.data[segment.length - 1] == '}';
}
/* Consumes the next segment of a path or pattern. Returns false when no segment is left. */
static bool segment_next(struct text *rest, struct text *segment)
{
    if (rest->length == 0 || rest->data[0] != '/') return false;
    size_t end = 1;
    while (end < rest->length && rest->data[end] != '/') end++;
    *segment = text_slice(rest->data + 1, end - 1);
    *rest = text_slice(rest->data + end, rest->length - end);
    return true;
}
static bool pattern_matches(const char *pattern, struct text path, struct api_match *out)
{
    struct text pattern_rest = text_of(pattern), wanted, got;
    out->params_count = 0;
    while (segment_next(&pattern_rest, &wanted)) {
        if (!segment_next(&path, &got)) return false;
        if (!is_parameter(wanted)) {
            if (!text_equal(wanted, got)) return false;
            continue;
        }
        if (got.length == 0 || out->params_count == API_PARAMS_MAX) return false;
        out->params[out->params_count++] = got;
    }
    return path.length == 0 && pattern_rest.length == 0;
}
static void allow_add(char *allow, const char *method)
{
    size_t used = strlen(allow);
    (void)snprintf(allow + used, API_ALLOW_BYTES - used, "%s%s", used == 0 ? "" : ", ", method);
}
/* Chooses between 404 and 405 when no route matches. For 405, lists the supported methods in `allow`. */
static enum api_found find_allowed(const struct api_route *routes, size_t routes_count, struct text path, char *allow)
{
    struct api_match ignored;
    bool has_path = false;
    for (size_t i = 0; i < routes_count; i++) {
        if (!pattern_matches(routes[i].pattern, path, &ignored)) continue;
        has_path = true;
        allow_add(allow, http_method_name(routes[i].method));
        if (routes[i].method == HTTP_GET) allow_add(allow, "HEAD");
    }
    if (!has_path) return API_FOUND_NOTHING;
    allow_add(allow, "OPTIONS");
    return API_FOUND_PATH_ONLY;
}
enum api_found api_route_find(const struct api_route *routes, size_t routes_count, enum http_method method,
                              struct text path, struct api_match *out)
{
    enum http_method wanted = method == HTTP_HEAD ? HTTP_GET : method;
    *out = (struct api_match){0};
    for (size_t i = 0; i < routes_count; i++) {
        struct api_match current = {.route = &routes[i]};
        if (routes[i].method != wanted || !pattern_matches(routes[i].pattern, path, &current)) continue;
        if (out->route == NULL || current.params_count < out->params_count) *out = current;
    }
    return out->route != NULL ? API_FOUND : find_allowed(routes, routes_count, path, out->allow);
}

static bool match_or_suggest(struct nearest *nearest, const char *names)
{
    struct text rest = text_of(names), name;
    bool has_more = rest.length > 0;
    while (has_more) {
        has_more = text_cut(rest, ' ', &name, &rest);
        if (text_equal(name, nearest->wanted)) return true;
        nearest_offer(nearest, name);
    }
    return false;
}
static bool is_repeated(const struct http_request *request, struct text name, struct text rest)
{
    struct text other;
    while (http_request_query_next(request, &rest, &other))
        if (text_equal(name, other)) return true;
    return false;
}

int api_query_check(const struct http_request *request, const struct api_route *route, const char *extra_names,
                    struct text_builder *why)
{
    struct text rest = http_request_query_text(request), name;
    while (route->query != NULL && http_request_query_next(request, &rest, &name)) {
        struct nearest nearest = nearest_start(name);
        bool is_known = match_or_suggest(&nearest, route->query) || match_or_suggest(&nearest, extra_names);
        if (is_known && !is_repeated(request, name, rest)) continue;
        text_append_format(why, "%.*s %s", TEXT_ARGS(text_prefix(name, 64)),
                           is_known ? "is repeated in the query; specify it only once"
                                    : "is not a query parameter of this route");
        if (!is_known) nearest_append(&nearest, "", why);
        return ERR_INVALID;
    }
    return 0;
}

/* ---- Keys ---- */
void api_generate_secret(char out[API_SECRET_BYTES])
{
    uint8_t random[API_SECRET_BYTES / 2];
    INVARIANT(RAND_bytes(random, sizeof random) == 1);
    bytes_hex(out, random, sizeof random);
    explicit_bzero(random, sizeof random);
}

struct text api_presented_key(const struct http_request *request)
{
    struct text key;
    return http_request_header(request, "x-api-key", &key) ? key : TEXT("");
}

void api_key_hash(struct text key, char out[API_KEY_HASH_BYTES])
{
    uint8_t hash[API_KEY_HASH_BYTES / 2];
    INVARIANT(EVP_Digest(key.data, key.length, hash, NULL, EVP_sha256(), NULL) == 1);
    bytes_hex(out, hash, sizeof hash);
}

bool api_key_is_expired(const struct api_key *key)
{
    return key->expires_ms != 0 && clock_wall_ms() >= key->expires_ms;
}

const struct api_key *api_key_find(const struct api_key *keys, size_t keys_count, struct text presented)
{
    const struct api_key *found = NULL;
    char hash[API_KEY_HASH_BYTES] = "";
    for (size_t i = 0; i < keys_count; i++) { /* Do not exit early, so that timing reveals nothing about the keys. */
        bool is_hashed = keys[i].key == NULL;
        if (is_hashed && hash[0] == '\0') api_key_hash(presented, hash);
        if (is_hashed ? text_equal_constant_time(text_of(keys[i].hash), text_of(hash))
                      : text_equal_constant_time(text_of(keys[i].key), presented))
            found = &keys[i];
    }
    return found;
}

enum api_role api_role_of(const struct api_key *keys, size_t keys_count, struct text presented, const char **actor)
{
    const struct api_key *key = api_key_find(keys, keys_count, presented);
    *actor = key == NULL ? "anonymous" : key->name;
    if (keys_count == 0) return API_ROLE_ADMIN;
    return key == NULL || api_key_is_expired(key) ? API_ROLE_NONE : key->role;
}

void api_key_append_refusal(const struct api_key *keys, size_t keys_count, struct text presented,
                            struct text_builder *why)
{
    const struct api_key *key = api_key_find(keys, keys_count, presented);
    char at[CLOCK_RFC3339_BYTES];
    if (key == NULL) {
        text_append_cstr(why, presented.length == 0 ? "An API key is required" : "Invalid API key");
        return;
    }
    clock_format_rfc3339((int64_t)key->expires_ms, at);
    text_append_format(why, "The API key '%s' expired at %s", key->name, at);
}

void api_add_worker_key(struct tls_keys *keys, const char *api_key, const char *worker_id)
{
    OWNED(text_builder) purpose = {0};
    text_append_format(&purpose, "perun worker %s", worker_id);
    tls_keys_add(keys, text_of(api_key), text_builder_cstr(&purpose));
}

static const struct { /* The first name of a role is its standard name. */
    const char *name;
    enum api_role role;
} role_names[] = {
    {"worker", API_ROLE_WORKER},    {"viewer", API_ROLE_VIEWER},     {"read", API_ROLE_VIEWER},
    {"readonly", API_ROLE_VIEWER},  {"operator", API_ROLE_OPERATOR}, {"write", API_ROLE_OPERATOR},
    {"deploy", API_ROLE_OPERATOR},  {"admin", API_ROLE_ADMIN},       {"root", API_ROLE_ADMIN},
    {"superadmin", API_ROLE_ADMIN},
};

const char *api_role_name(enum api_role role)
{
    size_t i = 0;
    while (role_names[i].role != role) INVARIANT(++i < ARRAY_COUNT(role_names));
    return role_names[i].name;
}

bool api_role_parse(const char *name, enum api_role *out)
{
    for (size_t i = 0; i < ARRAY_COUNT(role_names); i++) {
        if (!text_is(text_of(name), role_names[i].name)) continue;
        *out = role_names[i].role;
        return true;
    }
    return false;
}

/* ---- Request ids ---- */
static bool is_id_char(char c)
{
    return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || c == '.' || c == '_' ||
           c == '-';
}
bool api_is_request_id(struct text id)
{
    if (id.length == 0 || id.length > LIMIT_REQUEST_ID_BYTES_MAX) return false;
    for (size_t i = 0; i < id.length; i++)
        if (!is_id_char(id.data[i])) return false;
    return true;
}
bool api_parse_numbers(struct text value, uint64_t *out, size_t count)
{
    for (size_t i = 0; i < count; i++) {
        struct text number;
        (void)text_cut(value, ' ', &number, &value);
        if (text_parse_u64(number, UINT64_MAX, &out[i]) != 0) return false;
    }
    return value.length == 0;
}
void api_request_id(const struct http_request *request, struct rng *rng, char out[API_REQUEST_ID_BYTES])
{
    struct text given;
    if (http_request_header(request, "x-request-id", &given) && api_is_request_id(given)) {
        memcpy(out, given.data, given.length);
        out[given.length] = '\0';
        return;
    }
    char uuid[RNG_UUID_BYTES];
    rng_uuid(rng, uuid);
    memcpy(out, uuid, sizeof uuid);
}

/* ---- Pagination ---- */
int api_page_parse(const struct http_request *request, struct api_page *out, const char **why)
{
    struct api_page page = {.limit = LIMIT_PAGE_DEFAULT};
    struct text value;
    if (http_request_query(request, "limit", &value) &&
        (text_parse_u64(value, LIMIT_PAGE_MAX, &page.limit) != 0 || page.limit == 0)) {
        *why = "limit must be a number from 1 to 1000";
        return ERR_INVALID;
    }
    if (http_request_query(request, "offset", &value) &&
        text_parse_u64(value, (UINT64_C(1) << 53) - 1, &page.offset) != 0) {
        *why = "offset must be a non-negative integer";
        return ERR_INVALID;
    }
    *out = page;
    return 0;
}
bool api_page_includes(struct api_page *page, uint64_t at, size_t body_bytes)
{
    if (at < page->offset || at - page->offset >= page->limit) return false;
    bool is_full = at > page->offset && body_bytes >= LIMIT_PAGE_BYTES_MAX;
    if (is_full) page->limit = at - page->offset;
    return !is_full;
}
void api_page_write(struct json_writer *w, struct api_page page, uint64_t total)
{
    json_field_u64(w, "total", total);
    json_field_object(w, "pagination");
    json_field_u64(w, "total", total);
    json_field_u64(w, "limit", page.limit);
    json_field_u64(w, "offset", page.offset);
    json_field_bool(w, "has_more", page.offset < total && total - page.offset > page.limit);
    json_end_object(w);
}

/* ---- Responses ---- */
void api_headers_add(struct api_headers *headers, const char *name, const char *value)
{
    INVARIANT(headers->count < API_HEADERS_MAX);
    headers->items[headers->count++] = (struct http_header){.name = name, .value = value};
}
void api_headers_add_cors(struct api_headers *headers, const char *origin)
{
    if (origin == NULL) return;
    api_headers_add(headers, "access-control-allow-origin", origin);
    api_headers_add(headers, "vary", "origin");
    api_headers_add(headers, "access-control-expose-headers",
                    "x-request-id, x-perun-node, x-perun-leader, x-perun-index, etag, idempotency-replayed, location, "
                    "allow, retry-after, date");
}
void api_append_cors(struct text_builder *lines, const char *origin)
{
    struct api_headers headers = {0};
    api_headers_add_cors(&headers, origin);
    for (size_t i = 0; i < headers.count; i++)
        text_append_format(lines, "%s: %s\r\n", headers.items[i].name, headers.items[i].value);
}
void api_append_error(struct text_builder *out, const char *message, const char *code, const char *request_id,
                      const char *extra)
{
    struct json_writer w = json_writer_of(out);
    json_begin_object(&w);
    json_field_message(&w, "error", message);
    json_field_cstr(&w, "code", code);
    json_field_cstr(&w, "request_id", request_id);
    text_append_cstr(out, extra);
    json_end_object(&w);
}
static bool is_known_error(unsigned status, const char *code)
{
    static const struct {
        unsigned status;
        const char *code;
    } errors[] = {
#define X(error_status, error_code, when) {error_status, error_code},
#include "common/net/api_errors.def"
#undef X
    };
    for (size_t i = 0; i < ARRAY_COUNT(errors); i++)
        if (errors[i].status == status && strcmp(errors[i].code, code) == 0) return true;
    return false;
}
void api_respond_error(struct http_request *request, const struct api_headers *headers, unsigned status,
                       const char *message, const char *code, const char *request_id, const char *extra)
{
    OWNED(text_builder) body = {0};
    /* An error code that is missing from api_errors.def is undocumented, which is a bug. */
    if (!is_known_error(status, code))
        log_event(EVENT_INTERNAL_ERROR, "status=%u code=%s request_id=%s", status, code, log_quote(request_id));
    api_append_error(&body, message, code, request_id, extra);
    http_respond(request, status, headers->items, headers->count, API_JSON, text_builder_view(&body));
}
void api_respond_preflight(struct http_request *request, struct api_headers *headers, const char *cors_origin)
{
    if (cors_origin != NULL) {
        api_headers_add(headers, "access-control-allow-methods", "GET, POST, PUT, DELETE, OPTIONS");
        api_headers_add(headers, "access-control-allow-headers",
                        "content-type, x-api-key, authorization, x-request-id, traceparent, if-match, if-none-match, "
                        "idempotency-key");
        api_headers_add(headers, "access-control-max-age", "600");
    }
    http_respond(request, 204, headers->items, headers->count, NULL, TEXT(""));
}
bool api_is_json_content(const struct http_request *request)
{
    struct text value, type, parameters;
    if (!http_request_header(request, "content-type", &value)) return true;
    (void)text_cut(value, ';', &type, &parameters);
    return text_equal_ignore_case(text_trim(type), TEXT("application/json"));
}
bool api_append_checks(struct text_builder *out, const char *role, const char *good, const char *bad,
                       const struct api_check *checks, size_t count)
{
    struct json_writer w = json_writer_of(out);
    bool is_ok = true;
    for (size_t i = 0; i < count; i++) is_ok = is_ok && checks[i].is_ok;
    json_begin_object(&w);
    json_field_cstr(&w, "status", is_ok ? good : bad);
    json_field_cstr(&w, "role", role);
    json_field_array(&w, "checks");
    for (size_t i = 0; i < count; i++) {
        json_begin_object(&w);
        json_field_cstr(&w, "name", checks[i].name);
        json_field_bool(&w, "ok", checks[i].is_ok);
        json_field_cstr(&w, "detail", checks[i].detail);
        json_end_object(&w);
    }
    json_end_array(&w);
    json_end_object(&w);
    return is_ok;
}
void api_count_response(struct metrics *metrics, enum http_method method, const char *route, unsigned status,
                        uint64_t started_us)
{
    OWNED(text_builder) labels = {0};
    char number[12];
    (void)snprintf(number, sizeof number, "%u", status);
    metric_labels(&labels, "method", http_method_name(method));
    metric_labels(&labels, "route", route);
    metric_observe(metrics_histogram(metrics, "perun_http_request_duration_seconds",
                                     "Time from receiving the last byte of a request to sending the response",
                                     text_builder_cstr(&labels), METRIC_BUCKETS_SHORT),
                   (double)(clock_monotonic_ns() / 1000 - started_us) / 1e6);
    metric_labels(&labels, "status", number);
    metric_add(metrics_counter(metrics, "perun_http_requests_total", "Number of HTTP requests handled",
                               text_builder_cstr(&labels)),
               1);
}
