/* What the REST APIs of coordinator and worker share: routes with parameters, request ids, roles and keys, pages, the common
 * headers and the one error shape. It knows no object of either API. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/limits.h"
#include "common/base/metrics.h"
#include "common/base/rng.h"
#include "common/base/text.h"
#include "common/json/value.h"
#include "common/net/http_server.h"

/* ---- routes ---- */
/* In the order of what they may do. NONE: no key is asked for; WORKER: what workers call, and nothing else. */
enum api_role { API_ROLE_NONE, API_ROLE_WORKER, API_ROLE_VIEWER, API_ROLE_OPERATOR, API_ROLE_ADMIN };

#define API_PARAMS_MAX 4u
#define API_ALLOW_BYTES 64u

struct api_route {                       /* tables of these come from a routes.def */
    enum http_method method;
    const char *pattern;                 /* "/api/v1/pipelines/{id}/events"; also the route label of metrics */
    enum api_role role;
    int id;                              /* the table owner's enum */
    const char *query;                   /* names of the parameters that it takes, separated by blanks; NULL: any */
};
enum api_found { API_FOUND, API_FOUND_PATH_ONLY, API_FOUND_NOTHING };                      /* else 405, 404 */
struct api_match {
    const struct api_route *route;       /* NULL unless API_FOUND */
    struct text params[API_PARAMS_MAX];  /* in order of the pattern's {}, borrowed from the path, never empty */
    size_t params_count;
    char allow[API_ALLOW_BYTES];         /* for 405: "GET, HEAD, POST, OPTIONS" */
};
/* HEAD matches the route of GET. A literal pattern wins over one with {}. */
enum api_found api_route_find(const struct api_route *routes, size_t routes_count, enum http_method method, struct text path,
                              struct api_match *out);

/* A misspelt or repeated parameter would change nothing, silently: ERR_INVALID with a sentence that has the nearest name. `also`: further known ones. */
MUST_CHECK int api_query_check(const struct http_request *request, const struct api_route *route, const char *also, struct text_builder *why);

/* ---- keys ---- */
struct api_key {
    const char *key;
    const char *name;                    /* the actor */
    enum api_role role;
    const char *workers;                 /* of the role WORKER: the id that it may have, or "press-*": each that begins so. Else NULL */
};
/* The key equal to `presented`, or NULL. Every one is compared, in constant time. */
const struct api_key *api_key_find(const struct api_key *keys, size_t keys_count, struct text presented);
/* No keys: everybody is admin, the actor is "anonymous". Else the role of the key equal to `presented`, or API_ROLE_NONE. *actor is borrowed
 * from keys or static. */
enum api_role api_role_of(const struct api_key *keys, size_t keys_count, struct text presented, const char **actor);
/* worker, viewer/read/readonly, operator/write/deploy, admin/root/superadmin; false if unknown. */
bool api_role_parse(const char *name, enum api_role *out);

/* ---- request ids ---- */
#define API_REQUEST_ID_BYTES (LIMIT_REQUEST_ID_BYTES_MAX + 1u)
bool api_is_request_id(struct text id);                                  /* [A-Za-z0-9._-]{1,128}; also of idempotency keys */
/* The header x-request-id if it is one, else a new UUID. */
void api_request_id(const struct http_request *request, struct rng *rng, char out[API_REQUEST_ID_BYTES]);

/* ---- pages ---- */
struct api_page {
    uint64_t limit;
    uint64_t offset;
};
/* ?limit=&offset=. ERR_INVALID; *why is then a sentence (static). */
MUST_CHECK int api_page_parse(const struct http_request *request, struct api_page *out, const char **why);
/* Does the item at this place belong to the page, whose body has so many bytes? Behind LIMIT_PAGE_BYTES_MAX the page ends: its limit is what
 * it has then. For each place in order. */
bool api_page_takes(struct api_page *page, uint64_t at, size_t body_bytes);
/* The members "total":7,"pagination":{...} */
void api_page_write(struct json_writer *w, struct api_page page, uint64_t total);

/* ---- answers ---- */
#define API_HEADERS_MAX 24u
struct api_headers {                     /* values are borrowed until the answer is given */
    struct http_header items[API_HEADERS_MAX];
    size_t count;
};
void api_headers_add(struct api_headers *headers, const char *name, const char *value);
/* Adds the CORS headers for `origin`, the result of site_policy_cors_origin. NULL adds nothing. */
void api_headers_add_cors(struct api_headers *headers, const char *origin);
/* Appends the CORS headers as lines, for on_refuse. */
void api_append_cors(struct text_builder *lines, const char *origin);

#define API_JSON "application/json"
/* Appends {"error":"…","code":"…","request_id":"…"<extra>}; extra is "" or begins with a comma: ,"limit_bytes":5 */
void api_append_error(struct text_builder *out, const char *message, const char *code, const char *request_id, const char *extra);
/* Answers with that body. 405, 421, 429 and 503 get their headers (allow, retry-after) from the caller. */
void api_respond_error(struct http_request *request, const struct api_headers *headers, unsigned status, const char *message,
                       const char *code, const char *request_id, const char *extra);
/* 204 for OPTIONS: what a browser asks before it sends. */
void api_respond_preflight(struct http_request *request, struct api_headers *headers, const char *cors_origin);
/* Of /livez and /readyz: {"status":good or bad,"role":…,"checks":[{"name":…,"ok":…,"detail":…}]}. False: one of them is not ok. */
struct api_check {
    const char *name;
    bool is_ok;
    const char *detail;
};
bool api_append_checks(struct text_builder *out, const char *role, const char *good, const char *bad, const struct api_check *checks, size_t count);
/* In perun_http_requests_total and the histogram of durations. */
void api_count_answer(struct metrics *metrics, enum http_method method, const char *route, unsigned status, uint64_t started_us);
/* Content-Type missing or application/json, with or without parameters. */
bool api_is_json_content(const struct http_request *request);
