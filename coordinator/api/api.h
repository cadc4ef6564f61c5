/* The HTTP face of a coordinator: takes requests, checks keys and bodies, and lets the handlers of routes.def answer from the
 * replicated state or through the log. Everything runs on one loop. */
#pragma once

#include "common/base/metrics.h"
#include "common/base/rng.h"
#include "common/net/http_server.h"
#include "common/net/rate_limit.h"
#include "common/net/site_policy.h"
#include "coordinator/api/job.h"
#include "coordinator/api/request.h"
#include "coordinator/sessions/auth.h"
#include "coordinator/sessions/backend.h"
#include "coordinator/sessions/plan_loop.h"

struct ws_hub;

struct api_options {
    const struct backend *backend;     /* borrowed */
    struct metrics *metrics;           /* borrowed */
    const char *data_dir;              /* borrowed; NULL: memory only */
    uint64_t rate_limit;               /* 0: none */
    struct site_policy sites;          /* the configured hosts and origins */
    uint64_t seed;
};

struct api {
    const struct backend *backend;
    struct metrics *metrics;
    struct ws_hub *hub;                /* borrowed; set by who makes it */
    const char *data_dir;
    struct rate_limit rate_limit;
    struct site_policy sites;
    struct rng rng;
    struct http_server *server;
    struct http_handler http_handler;
    struct list requests;
    struct list waiting;
    struct list streams;               /* of /events/stream */
    bool is_asking_for_members;        /* the leader, on behalf of streams */
    uint32_t streams_count;            /* requests with is_stream */
    uint64_t streams_stopped;          /* how often all were told to end: traces look here */
    struct reconciliation reconciled;  /* the last one */
    bool has_reconciled;
    struct job_slots jobs;
    bool is_stranger_said;             /* a coordinator that this group does not know counts this one as a member */
    bool is_stopping;
    uint64_t history_seen;             /* index of the last event that was logged and counted */
    uint64_t round_robin;              /* of injected events over replicas */
    uint64_t readers_even_us[2];       /* monotonic: viewers, and those without a key, are within their share of the loop again */
    uint64_t loop_lag_ms;              /* of the last tick */
    uint64_t tick_due_ms;              /* monotonic, of the next one */
    uint64_t hand_over_ms;                         /* not before: a leader whose disk is full */
    bool is_storage_full;              /* writes of clients are refused */
    struct http_client_request *webhook_call;          /* at most one at a time */
    uint64_t webhook_posted_ms;        /* monotonic; 0: never */
};

/* The caller owns the result (api_free, after the loop has run out). */
struct api *api_new(const struct api_options *options);
void api_free(struct api *api);
MUST_CHECK int api_listen(struct api *api, const struct http_server_options *options, struct text_builder *why);
/* Something changed: state applied, leader, liveness. What waits looks again; streams go on. */
void api_wake(struct api *api);
/* About once a second: below LIMIT_STORAGE_FREE_BYTES_MIN writes of clients are refused, so that the log has room for what the cluster itself
 * must write (losses, moves, reports): a log that cannot write ends its process. */
void api_check_storage(struct api *api);
/* Bytes free on the disk of the log; UINT64_MAX in memory, or if nobody can say. */
uint64_t api_storage_free_bytes(const struct api *api);
/* About once a second: advice on the number of workers goes to the URL of the scaling policy, at most once per cooldown. */
void api_scaling_tick(struct api *api, uint64_t now_ms);
/* Requests that have not been answered yet. */
bool api_is_idle(const struct api *api);

/* ---- for the handlers ---- */
/* Fills req->body, if its route has one. False: req is answered. */
bool api_read_body(struct request *req);
/* Sends what is new to the readers of /events/stream. */
void api_events_stream_wake(struct api *api);
void api_events_stream_stop(struct api *api);
/* The first finds out what GET /members would answer, and gives it to the second, at once or later. */
void api_members_for_streams(const struct request *req);
void api_events_stream_members(struct api *api, struct text members);

#define X(method, pattern, role, flags, name, query) void api_##name(struct request *req);
#include "coordinator/api/routes.def"
#undef X
