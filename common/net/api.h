/* Helpers shared by the coordinator and worker REST APIs: routing, request ids, roles and API keys, pagination, common
 * headers and the error format. The helpers have no state. Call them on the loop thread that owns the request. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/limits.h"
#include "common/base/metrics.h"
#include "common/base/rng.h"
#include "common/base/text.h"
#include "common/json/value.h"
#include "common/net/http_server.h"

/* ---- Routes ---- */
/* Roles in ascending order of privilege. A route with API_ROLE_NONE requires no key. API_ROLE_WORKER grants access only
 * to the routes that workers call. */
enum api_role { API_ROLE_NONE, API_ROLE_WORKER, API_ROLE_VIEWER, API_ROLE_OPERATOR, API_ROLE_ADMIN };

#define API_PARAMS_MAX 4u
#define API_ALLOW_BYTES 64u

struct api_route { /* Route tables are generated from a routes.def file. */
    enum http_method method;
    const char *pattern; /* For example "/api/v1/pipelines/{id}/events". Also used as the route label in metrics. */
    enum api_role role;
    int id; /* Value from the route enum of the API that owns the table. */
    const char *query; /* Accepted query parameters, separated by spaces. NULL accepts any parameter. */
};
/* API_FOUND_PATH_ONLY maps to status 405, and API_FOUND_NOTHING maps to 404. */
enum api_found { API_FOUND, API_FOUND_PATH_ONLY, API_FOUND_NOTHING };
struct api_match {
    const struct api_route *route; /* NULL unless the result is API_FOUND. */
    /* Values of the {placeholders} in pattern order. They point into the path and are never empty. */
    struct text params[API_PARAMS_MAX];
    size_t params_count;
    char allow[API_ALLOW_BYTES]; /* Allow header for a 405 response, such as "GET, HEAD, POST, OPTIONS". */
};
/* Finds the route for a request. HEAD matches GET routes. If several patterns match, the pattern with the fewest
 * placeholders wins. */
enum api_found api_route_find(const struct api_route *routes, size_t routes_count, enum http_method method,
                              struct text path, struct api_match *out);

/* Rejects unknown and duplicate query parameters, which would otherwise be silently ignored. `extra_names` lists
 * additional accepted names, separated by spaces. Returns ERR_INVALID with a message and a spelling suggestion in
 * *why. */
MUST_CHECK int api_query_check(const struct http_request *request, const struct api_route *route,
                               const char *extra_names, struct text_builder *why);

/* ---- Keys ---- */
#define API_KEY_HASH_BYTES 65u /* SHA-256 in lowercase hexadecimal, plus the terminator. */
struct api_key {
    const char *key; /* NULL if only the hash is known. */
    char hash[API_KEY_HASH_BYTES]; /* Required if `key` is NULL. */
    uint64_t expires_ms; /* The wall-clock time from which the key is refused, or 0 if it does not expire. */
    const char *name; /* Recorded as the actor of requests that use this key. */
    enum api_role role;
    /* For API_ROLE_WORKER, the worker id that may use this key, or a prefix pattern such as "press-*". NULL for other
     * roles. */
    const char *workers;
};
#define API_SECRET_BYTES 65u /* 256 bits in hexadecimal, plus the terminator. */
void api_generate_secret(char out[API_SECRET_BYTES]); /* Generates a random key, token or cluster secret. */
/* Returns the x-api-key header, or an empty string. The result is NUL-terminated and borrowed from the request. */
struct text api_presented_key(const struct http_request *request);
const char *api_role_name(enum api_role role); /* `role` must not be API_ROLE_NONE. */
void api_key_hash(struct text key, char out[API_KEY_HASH_BYTES]);
bool api_key_is_expired(const struct api_key *key); /* Reads the clock, so a corrected clock restores the key. */
/* Returns the key that equals `presented`, even if expired, or NULL. All keys are compared, each in constant time. */
const struct api_key *api_key_find(const struct api_key *keys, size_t keys_count, struct text presented);
/* Returns the role of the presented key, or API_ROLE_NONE if the key is unknown or expired. If no keys are
 * configured, every caller is an admin named "anonymous". *actor is borrowed from `keys` or is a static string. An
 * expired key still has its name. */
enum api_role api_role_of(const struct api_key *keys, size_t keys_count, struct text presented, const char **actor);
/* Appends the error message for a key that has no role. */
void api_key_append_refusal(const struct api_key *keys, size_t keys_count, struct text presented,
                            struct text_builder *why);
/* Adds the pre-shared key for calls from coordinators to a worker. It is valid only for that worker, although workers
 * may share an API key. */
void api_add_worker_key(struct tls_keys *keys, const char *api_key, const char *worker_id);
/* Parses a role name or alias: worker, viewer/read/readonly, operator/write/deploy or admin/root/superadmin. Returns
 * false for any other name. */
bool api_role_parse(const char *name, enum api_role *out);

/* ---- Request ids ---- */
#define API_REQUEST_ID_BYTES (LIMIT_REQUEST_ID_BYTES_MAX + 1u)
/* True if `id` matches [A-Za-z0-9._-]{1,128}. Idempotency keys use the same syntax. */
bool api_is_request_id(struct text id);
/* Copies the x-request-id header to `out`. Generates a UUID if the header is missing or invalid. */
void api_request_id(const struct http_request *request, struct rng *rng, char out[API_REQUEST_ID_BYTES]);

/* ---- Idempotency keys ---- */
#define API_IDEMPOTENCY_INVALID "idempotency-key must be 1 to 128 letters, digits, dots, underscores or dashes"
#define API_IDEMPOTENCY_MISMATCH "The idempotency-key was used for another request"
#define API_IDEMPOTENCY_REROUTED \
    "An earlier attempt with this idempotency-key processed some events before the group's routes or shards " \
    "changed, so this request cannot continue it"
/* A coordinator passes the key of an injection on with this header. Its numbers are hashes of the actor, of the whole
 * request, and of the part that the worker receives. */
#define API_INJECTION_HEADER "x-perun-injection"
/* A worker adds this header to a replayed result. Its numbers are the count of the events and the hash of the part. */
#define API_INJECTED_HEADER "x-perun-injected"
#define API_NUMBERS_BYTES 64u /* Enough for the value of either header. */
#define API_CHECKPOINT_VERSION 2u /* The field `version` of a checkpoint. */
/* Parses exactly `count` decimal numbers that are separated by spaces. */
bool api_parse_numbers(struct text value, uint64_t *out, size_t count);

/* ---- Pagination ---- */
struct api_page {
    uint64_t limit;
    uint64_t offset;
};
/* Parses the `limit` and `offset` query parameters. Returns ERR_INVALID with a static message in *why. */
MUST_CHECK int api_page_parse(const struct http_request *request, struct api_page *out, const char **why);
/* True if the item at index `at` belongs to the page. Call this for each item in order, with the current size of the
 * response body. Once the body reaches LIMIT_PAGE_BYTES_MAX, page->limit is reduced to the number of items included so
 * far. */
bool api_page_includes(struct api_page *page, uint64_t at, size_t body_bytes);
/* Writes the "total" and "pagination" fields of a list response. */
void api_page_write(struct json_writer *w, struct api_page page, uint64_t total);

/* ---- Responses ---- */
#define API_HEADERS_MAX 24u
struct api_headers { /* The strings are borrowed until the response is sent. */
    struct http_header items[API_HEADERS_MAX];
    size_t count;
};
void api_headers_add(struct api_headers *headers, const char *name, const char *value);
/* Adds the CORS headers for `origin`, the result of site_policy_cors_origin. NULL adds nothing. */
void api_headers_add_cors(struct api_headers *headers, const char *origin);
/* Appends the CORS headers as lines, for on_refuse. */
void api_append_cors(struct text_builder *lines, const char *origin);

#define API_JSON "application/json"
/* Appends {"error":"…","code":"…","request_id":"…"<extra>}. `extra` is empty or holds additional JSON fields, each
 * preceded by a comma. */
void api_append_error(struct text_builder *out, const char *message, const char *code, const char *request_id,
                      const char *extra);
/* Sends an error response in the format of api_append_error. For statuses 405, 421, 429 and 503, the caller must supply
 * the Allow or Retry-After header. */
void api_respond_error(struct http_request *request, const struct api_headers *headers, unsigned status,
                       const char *message, const char *code, const char *request_id, const char *extra);
/* Responds to a CORS preflight (OPTIONS) request with status 204. */
void api_respond_preflight(struct http_request *request, struct api_headers *headers, const char *cors_origin);
/* The result of one liveness or readiness check. */
struct api_check {
    const char *name;
    bool is_ok;
    const char *detail;
};
/* Appends the body of a /livez or /readyz response. Its "status" field is `good` if all checks pass and `bad`
 * otherwise. Returns true if all checks pass. */
bool api_append_checks(struct text_builder *out, const char *role, const char *good, const char *bad,
                       const struct api_check *checks, size_t count);
/* Records a response in the request counter and the request duration histogram. */
void api_count_response(struct metrics *metrics, enum http_method method, const char *route, unsigned status,
                        uint64_t started_us);
/* True if Content-Type is missing or is application/json, with or without parameters. */
bool api_is_json_content(const struct http_request *request);
