/* The lifecycle of an API request. All functions run on the event loop, except that jobs (job.h) respond from a forked
 * child.
 *
 * A request owns the data that the client sent, so it keeps running if the client disconnects. A handler responds
 * immediately, proposes a command, or waits. It must finish with exactly one call to request_respond or request_fail,
 * after which req is invalid.
 *
 * Only the leader executes writes. A follower forwards a write unchanged, and relays the response after it has applied
 * the write itself. A forwarded request is never forwarded again.
 *
 * The response to a write is deferred until a Raft quorum backs it:
 * - With an idempotency key, the response is committed to the log before it is sent
 *   (coordinator/control/state/idempotency.h).
 * - A rejected or no-op write has no log entry, and could have been decided by a deposed leader. Its response waits
 *   until a quorum confirms the leadership, as for a linearizable read (Raft paper, section 8). */
#pragma once

#include "common/base/arena.h"
#include "common/base/list.h"
#include "common/base/map.h"
#include "common/json/value.h"
#include "common/model/connector_def.h"
#include "common/net/api.h"
#include "common/net/audit_record.h"
#include "common/net/loop.h"
#include "coordinator/sessions/backend.h"

#define API_VPL "text/x-vpl"

enum route_flag {
    ROUTE_WRITE = 1, /* Changes the replicated state, so it runs on the leader. */
    ROUTE_BODY = 2, /* The body must be a JSON object. */
    ROUTE_BODY_OPTIONAL = 4, /* The body may be empty, null or a JSON object. */
    ROUTE_BATCH = 8, /* Allows bodies of up to LIMIT_BODY_BATCH_BYTES_MAX. */
    ROUTE_IDEMPOTENT = 16, /* Accepts an idempotency-key header. Without ROUTE_WRITE, the handler must apply it. */
    ROUTE_UNLIMITED = 32, /* Exempt from rate limiting and reader throttling. */
    ROUTE_LOCAL = 64, /* Served by this node even before it has caught up. Does not accept ?consistency=strong. */
    ROUTE_PEER = 128, /* Only other coordinators may call the route. */
    ROUTE_STRONG = 256, /* A read that always behaves as with ?consistency=strong. */
    ROUTE_COMPILES = 512, /* The whole handler runs as a job (job.h). */
    ROUTE_PROGRAM = 1024, /* The body may also be a VPL program. */
};

struct api;
struct http_client_request;
struct request;
struct route {
    unsigned flags;
    void (*handle)(struct request *req);
    const char *name;
    enum audit_class audit_class;
};

/* Checks the condition that req is waiting for. Returns false to keep waiting. Returns true after responding or
 * starting the next step, in which case req may have been freed. Must return true if is_late is set, which signals the
 * timeout. */
typedef bool (*request_poll_fn)(struct request *req, bool is_late);
/* Called after the command has been applied on this node. `result` is the return value of control_apply. */
typedef void (*request_applied_fn)(struct request *req, uint64_t index, int result);

struct request_key { /* The request's idempotency key and its processing state. */
    char text[API_REQUEST_ID_BYTES]; /* Empty if the request has no idempotency key. */
    uint64_t hash; /* Hash of the path and the body. */
    /* The handler is running on this node. Other requests with the same key wait for its response. */
    bool is_executing;
    bool is_response_stored; /* The response has been proposed or committed to the Raft log. */
    /* Set if an earlier request with this key took effect but its response was not stored. Identifies the affected
     * object, so that the handler can rebuild the response. NULL if the handler must perform the write. */
    const char *subject;
    uint64_t claimed_at_ms; /* Wall-clock time at which the earlier request took effect. */
};

struct request_response { /* A response that is complete but may not be sent yet. */
    unsigned status;
    const char *content_type;
    struct text body;
    struct api_headers headers;
};

struct request {
    struct list node; /* Link in api->requests. */
    struct list wait_node; /* Link in api->waiting while the request is waiting. */
    struct api *api;
    const struct backend *backend;
    struct http_request *http; /* Used only to respond. NULL after the client disconnects. */
    struct http_request *received; /* The headers and body that the client sent. Owned. */
    struct arena arena; /* Holds the strings of this struct and the handler's state. */
    enum http_method method;
    const char *path; /* Percent-decoded. */
    const struct api_route *route; /* NULL if no route matched. */
    const struct route *handler;
    const char *args[API_PARAMS_MAX]; /* Path parameters. */
    char request_id[API_REQUEST_ID_BYTES];
    const char *cors_origin; /* NULL if the response gets no CORS headers. */
    enum api_role role;
    char actor[LIMIT_NAME_BYTES_MAX + 16];
    const char *address; /* The client's IP address, also if the request was forwarded. */
    enum audit_class audit_class; /* That of the route, or AUDIT_NONE if the request changes and reveals nothing. */
    bool is_audited; /* This node or the leader has passed the request to the audit log. */
    bool may_have_effect; /* A change has been proposed or sent to a worker, so the request has its own audit line. */
    struct text_builder audit_fields; /* See audit_record.fields. */
    struct map destinations; /* The set of the encoded addresses that workers may have contacted for the request. */
    struct json *body; /* Owned. NULL if the request has no body. */
    struct request_key key;
    uint64_t started_us; /* Monotonic time at which the last byte of the request arrived. */
    uint64_t deadline_ms; /* Monotonic time. */
    bool is_stream; /* The request occupies a stream slot. */
    bool must_end_stream; /* Set by api_end_streams. */
    bool has_program; /* The body is a VPL program, so `body` is NULL. */
    bool is_forwarded; /* Another coordinator forwarded the request, so it must not be forwarded again. */
    bool is_dry_run; /* A write with ?dry_run=true, which is handled locally like a read. */
    /* This node is executing the write, but a quorum has not yet confirmed that it is still the leader. */
    bool is_unconfirmed;
    uint32_t attempts; /* Number of times the handler restarted after a conflicting write. */
    uint32_t forwarded_to; /* Id of the node that the request was forwarded to. */
    struct http_client_request *call; /* The forwarding call in flight, or NULL. */
    uint64_t relayed_index; /* Log index that this node must apply before it relays the leader's response. */
    void (*on_gone)(struct request *req); /* Called when the client disconnects. May be NULL. */
    request_poll_fn poll;
    uint64_t poll_until_ms;
    struct net_timer *timer; /* The timeout of request_wait, or the delay of request_retry. */
    request_applied_fn on_applied;
    void *state; /* The handler's state. See request_state. */
    void (*free_state)(void *state); /* Optional destructor for `state`, called when the request is freed. */
    struct text_builder response; /* The response body being built. See request_json. */
    struct json_writer writer;
    const char *warning; /* For the response to a successful change of a group. May be NULL. */
    struct api_headers headers; /* Response headers. */
    struct request_response deferred;
    struct job *job; /* The request's latest job (job.c), or NULL. */
    struct compilation *compilation; /* The compiled deployment (routes/group_compile.c), or NULL. */
    struct check_call *checks; /* The calls to the workers that check an edit (check.c), newest first. */
    bool has_checked_alarms; /* The deleted pipelines that cannot deliver have no active alarm (routes/alarms.c). */
    /* In a forked child, receives the response status (an unsigned) followed by the body. NULL in the main process. */
    struct bytes_buffer *sandbox_response;
};

/* ---- Accepting a request ---- */
struct request *request_new(struct api *api, struct http_request *http); /* Call when the head has arrived. */
void request_take_body(struct request *req); /* Call when the body has arrived. The deadline starts here. */
/* Reads the idempotency-key header. If it is malformed, responds with 400 and returns false. */
bool request_read_idempotency_key(struct request *req);
/* Returns true if the request is subject to reader throttling, which applies to GET requests and to clients
 * without write permission. The body of such a request is not parsed until its handler is allowed to run. */
bool request_is_throttled(const struct request *req);
/* Dispatches the request to its handler. Writes and strongly consistent reads go to the leader, and other requests run
 * locally. */
void request_start(struct request *req);
void request_free(struct request *req); /* Frees the request without sending a response. */

/* ---- Responding ---- */
/* Adds a response header. The value is copied, and the name must be a string literal. */
void request_header(struct request *req, const char *name, const char *value);
bool request_accepts_gzip(const struct request *req);
/* Sets the location header to /api/v1/cluster/<collection>/<id>. */
void request_location(struct request *req, const char *collection, const char *id);
void request_respond(struct request *req, unsigned status, struct text json);
void request_respond_as(struct request *req, unsigned status, const char *content_type, struct text body);
/* Clears the response body and returns a writer for it. Send the body with request_respond_json. */
struct json_writer *request_json(struct request *req);
void request_respond_json(struct request *req, unsigned status);
void request_fail(struct request *req, unsigned status, const char *code, const char *format, ...) PRINTF_LIKE(4, 5);
/* Like request_fail, with more JSON fields in the error object. `extra` is empty or has the form `,"key":value`. */
void request_fail_extra(struct request *req, unsigned status, const char *code, const char *extra, const char *format,
                        ...) PRINTF_LIKE(5, 6);
/* Responds to a control_apply error that the handler does not handle. ERR_FULL becomes 503, and any other error becomes
 * 500. */
void request_fail_refused(struct request *req, int result);
/* Adds the request id, node, leader, index and CORS headers. Streams must call this, while request_respond does so
 * automatically. */
void request_add_common_headers(struct request *req);

/* Passes the request to the audit log, unless that has been done. Streams must call this when they start. `body` is
 * the response. Status 0 means that the process ends without a response. */
void request_audit(struct request *req, unsigned status, struct text body);
/* Responds with 429 and returns false if an operator key has used up its allowance of audit lines. */
bool request_audit_admit(struct request *req);
/* Call before a connector is stored, or a worker tries it. The audit log then has the connector's addresses. If the
 * request has too many addresses, or fails request_audit_admit, responds with an error and returns false. */
bool request_audit_destinations(struct request *req, const struct connector_def *connector);

/* ---- Waiting ---- */
/* Allocates zeroed handler state and stores it in req->state. The memory is freed with the request. */
void *request_state(struct request *req, size_t size_bytes);
/* Returns a copy of the string that is freed with the request, or NULL if `text` is NULL. */
char *request_copy(struct request *req, const char *text);
/* Calls `poll` now and whenever the replicated state, the leader or worker liveness changes, until it returns true. The
 * last call is at the monotonic time until_ms. */
void request_wait(struct request *req, uint64_t until_ms, request_poll_fn poll);
/* Like request_wait, but delays the first call by after_ms. Use it after a failed attempt. */
void request_retry(struct request *req, uint64_t after_ms, uint64_t until_ms, request_poll_fn poll);
/* Runs the handler of a GET request again in a later loop iteration. */
void request_yield(struct request *req);
uint64_t request_left_ms(const struct request *req); /* Returns the time remaining until the deadline. */
/* Polls all waiting requests. */
void requests_wake(struct api *api);
/* Times out all waiting requests immediately. */
void requests_end_waits(struct api *api);

/* ---- Writes ---- */
/* Creates a command with the current time and this node's id. The caller owns the result. */
struct command *request_command(const struct request *req, enum command_kind kind);
/* Adds the actor and request id to the command, proposes it and frees it. Calls on_applied when the command has been
 * applied. If the proposal fails, the request gets an error response or is forwarded to the new leader. */
void request_propose(struct request *req, struct command *command, request_applied_fn on_applied);
/* Attaches the request's idempotency key, if any, to the command. A retry finds `subject` in req->key.subject. */
void request_claim(const struct request *req, struct command *command, const char *subject);
/* Like request_claim, for an action that is not a command. Commits the idempotency key to the log and then calls
 * `begin`. Without a key, calls `begin` immediately. */
void request_begin(struct request *req, const char *subject, request_applied_fn begin);
/* Runs the handler on this node, which must be the leader. A read first waits for a Raft barrier. */
void request_execute(struct request *req);
/* Runs the handler again after a conflicting write. Responds with 503 after too many attempts. */
void request_start_over(struct request *req);
/* Runs the handler if this node is the leader, and otherwise forwards the request. Responds with 421 if no leader is
 * available within LIMIT_LEADER_WAIT_MS of the request's arrival. */
void request_to_leader(struct request *req);
void request_restart(struct request *req, uint64_t after_ms); /* Calls request_to_leader after a delay. */

/* Sends complete server-sent events on an open stream. As in responses, viewers get no restricted details. */
void request_send_chunk(struct request *req, struct text chunk);
