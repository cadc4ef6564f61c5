/* The coordinator's HTTP API. It accepts requests, checks API keys and bodies, and dispatches to the handlers in
 * routes.def. Handlers read the replicated state or propose commands to the Raft log. All functions run on the event
 * loop. */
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

/* Follows the advice to start a majority of the coordinators. Notifications omit it (CONDITION_LAST_RESORT). */
#define RECOVERY_ADVICE "; only if half or more have lost their data, see 'perun coordinator recover --help'"

struct ws_hub;

struct api_options {
    const struct backend *backend; /* Borrowed. */
    struct metrics *metrics; /* Borrowed. */
    const char *data_dir; /* Borrowed. NULL if the Raft log is stored in memory only. */
    const char *file_record; /* Borrowed. The path for file_conditions.h, or NULL. */
    const char *files_key; /* Borrowed. See coordinator_options. May be NULL. */
    bool is_private; /* Without keys, only the owner may use the API. See http_request_check_owner. */
    uint64_t rate_limit; /* Writes per second and client address, or 0 for no limit. */
    struct site_policy sites; /* The allowed hosts and origins from the configuration. */
    uint64_t seed;
};

struct api {
    const struct backend *backend;
    struct metrics *metrics;
    struct ws_hub *hub; /* Borrowed. Set by the node after it creates the hub. */
    const char *data_dir, *file_record, *files_key;
    bool is_private;
    struct rate_limit rate_limit;
    /* Each operator key has a token bucket of audit lines. Maps the key's name to an owned uint64_t, the monotonic time
     * at which its bucket is full again. */
    struct map audit_full_ms;
    struct site_policy sites;
    struct rng rng;
    struct http_server *server;
    struct http_handler http_handler;
    struct list requests;
    struct list waiting;
    struct list streams; /* Open /events/stream responses. */
    bool is_fetching_members; /* A request for the leader's member list is in flight on behalf of event streams. */
    uint32_t streams_count; /* Number of requests with is_stream set. */
    struct {
        struct text_builder own_conditions; /* See backend.shared_conditions. */
        char keys_digest[API_KEY_HASH_BYTES]; /* Empty until the coordinator has sent one. */
        uint64_t received_ms; /* Monotonic time. */
    } peers[LIMIT_RAFT_NODES_MAX + 1]; /* From the gossip of the other coordinators, by node id. */
    struct plan_stats reconciled; /* Result of the latest planner run. */
    bool has_reconciled;
    struct job_slots jobs;
    bool has_logged_unknown_peer; /* A warning about gossip from an unknown coordinator has been logged. */
    bool is_stopping;
    uint64_t history_seen; /* Log index of the last history event that was logged and counted. */
    bool has_logged_waiting; /* The log reports waiting pipelines, and has not reported their start yet. */
    uint64_t round_robin; /* Counter that distributes injected events over replicas. */
    /* Monotonic time at which readers will be back within their share of event loop time. Index 0 is for requests
     * without a key, 1 for viewers and 2 for operators. */
    uint64_t readers_debt_until_us[3];
    uint64_t loop_lag_ms; /* How late the last tick ran. */
    uint64_t tick_due_ms; /* Monotonic time at which the next tick is due. */
    uint64_t next_transfer_ms; /* Earliest monotonic time of the next leadership transfer because of a full disk. */
    bool is_storage_full; /* Client writes are rejected while this is set. */
    struct http_client_request *webhook_call; /* The scaling webhook call in flight, or NULL. */
    uint64_t webhook_posted_ms; /* Monotonic time of the last webhook call, or 0 if there was none. */
};

/* The caller owns the result and frees it with api_free after the event loop has exited. */
struct api *api_new(const struct api_options *options);
void api_free(struct api *api);
/* Opens the HTTP port. On failure, returns an error code and appends the reason to `why`. */
MUST_CHECK int api_listen(struct api *api, const struct http_server_options *options, struct text_builder *why);
/* Polls waiting requests and sends new events to streams. Call it when the replicated state, the leader or worker
 * liveness changes. */
void api_wake(struct api *api);
/* Checks the free disk space. Call it about once per second. Below LIMIT_STORAGE_FREE_BYTES_MIN, client writes are
 * rejected so that space remains for the cluster's own log entries, such as failovers and worker reports. The process
 * exits if a write to the Raft log fails. */
void api_check_storage(struct api *api);
/* Returns the free space on the disk of the Raft log, or UINT64_MAX if the log is in memory or statvfs fails. */
uint64_t api_storage_free_bytes(const struct api *api);
/* Posts scaling advice to the webhook of the scaling policy, at most once per cooldown. Call it about once per
 * second. */
void api_scaling_tick(struct api *api, uint64_t now_ms);
/* Returns true if no request is in progress. */
bool api_is_idle(const struct api *api);

/* ---- Functions for handlers ---- */
/* Parses the JSON body into req->body if the route takes a body. On error, responds and returns false. */
bool api_read_body(struct request *req);
/* Sends new history events to the clients of /events/stream. */
void api_events_stream_wake(struct api *api);
enum api_streams { API_STREAMS_ALL, API_STREAMS_REVOKED }; /* A stream is revoked if its key has lost its role. */
/* Ends event streams, traces, tails, downloads and backtests. Clients with a valid key reconnect. */
void api_end_streams(struct api *api, enum api_streams which);
/* Returns true unless backend.peer_refusal is set. Otherwise responds with 403. */
bool api_accepts_peers(struct request *req);
/* Fetches the body of GET /members and passes it to api_events_stream_members, possibly before returning. */
void api_members_for_streams(const struct request *req);
/* Sends the JSON member list to every stream that is waiting for it. */
void api_events_stream_members(struct api *api, struct text members);

#define X(method, pattern, role, flags, name, query, audit) void api_##name(struct request *req);
#include "coordinator/api/routes.def"
#undef X
