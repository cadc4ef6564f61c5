/* One request of the worker's API from its arrival to its answer. A handler ends with exactly one call_respond or call_fail, at
 * once or later, after which the call is dead. A client that leaves cancels nothing: the call lives on without it. */
#pragma once

#include "common/base/list.h"
#include "common/json/value.h"
#include "common/net/api.h"
#include "common/net/rate_limit.h"
#include "worker/api/api.h"

enum route_flag {
    ROUTE_BODY = 1,                      /* a JSON object is required */
    ROUTE_BATCH = 2,                     /* bodies of the 16 MiB class */
    ROUTE_STANDALONE = 4,                /* else 409 managed */
    ROUTE_LIMITED = 8,                   /* counts against the rate limit */
};

struct call;
struct worker_api {
    struct net_loop *loop;
    struct http_handler handler;
    struct worker_backend backend;
    struct metrics *metrics;
    const struct http_server *server;    /* NULL: not known */
    char *worker_id;
    struct api_key key;
    size_t keys_count;                   /* 0 or 1 */
    struct seal_keys seal_keys;          /* for calls from coordinators */
    struct site_policy sites;
    bool is_standalone;
    bool is_stopping;
    uint64_t opened_ms;
    struct rng rng;
    struct list calls;                   /* all of them */
    uint32_t streams;
    struct rate_limit rate_limit;
    struct net_timer *lag_timer;
    uint64_t lag_due_ms, lag_ms;         /* how late the loop was at the last tick */
};
struct call {
    struct list node;
    struct worker_api *api;
    struct http_request *http;           /* NULL after the client left, or the answer */
    enum http_method method;
    const struct api_route *route;       /* NULL: none matched */
    char *id;                            /* owned path parameter, or NULL */
    char request_id[API_REQUEST_ID_BYTES];
    struct json *body;                   /* owned; NULL without ROUTE_BODY */
    uint64_t started_us;
    struct api_headers headers;
    char *location;                      /* owned value of a header */
    struct text_builder answer;          /* see call_json */
    struct json_writer writer;
    struct net_timer *timer;
    /* handlers that wait */
    void (*on_state)(struct call *call, bool is_late);   /* the state of pipeline `id` changed, or time is over */
    bool is_awaited;                     /* the backend will call back: the call must stay */
    unsigned wait_status;
    /* streams */
    struct host_tap *tap;
    bool is_stream;
    uint64_t skipped;
};

/* The answer as it is written; call_respond_json sends it. */
struct json_writer *call_json(struct call *call);
void call_respond_json(struct call *call, unsigned status);
void call_respond(struct call *call, unsigned status, const char *content_type, struct text body);
void call_fail(struct call *call, unsigned status, const char *code, const char *format, ...) PRINTF_LIKE(4, 5);
/* extra: "" or `,"key":value` */
void call_fail_extra(struct call *call, unsigned status, const char *code, const char *extra, const char *message);
void call_upgraded(struct call *call);                   /* its connection belongs to somebody else now */
void call_free(struct call *call);
/* The pipeline of the path; false: the call is answered with 404. */
bool call_pipeline(struct call *call, struct host_view *out);
/* False: it is missing, or no number. */
bool call_query_u64(const struct call *call, const char *name, uint64_t *out);
/* After an order to the pipeline whose result comes later, or `rc`: then the call is answered. */
void call_wait(struct call *call, const struct host_view *pipeline, int rc);
/* It came. False: there is nobody to answer any more, and the call is gone. */
bool call_is_back(struct call *call);
/* Counts the answer in perun_http_requests_total and its duration. */
void call_count(const struct call *call, unsigned status);

#define X(handler, method, pattern, role, flags, query) void handler(struct call *call);
#include "worker/api/routes.def"
#undef X
