/* The worker's side of the control protocol, as a state machine that turns events into effects. It does no I/O, and the
 * caller supplies the time and the random seed. Not thread-safe.
 *
 * The session connects to its home coordinator (the first URL), or to another coordinator if that fails, and identifies
 * the worker. It then applies Desired, Assign and Revoke commands, which are idempotent and ordered by epoch. If the
 * coordinator stops responding, the session switches to another and returns home once the home coordinator is ready. If
 * no coordinator accepts a WebSocket, the session falls back to REST. */
#pragma once

#include "common/wire/ws_frame.h"

#define SESSION_EXIT_SUPERSEDED 5 /* Exit status of a worker that was deleted or was superseded by a newer process. */

struct session;

struct session_options { /* Copied by session_new. */
    const char *worker_id;
    uint64_t incarnation; /* Start time of the process in Unix milliseconds. */
    const char *const *urls; /* Coordinator URLs. The first is the home coordinator. */
    uint32_t urls_count; /* At least 1. */
    uint32_t ping_interval_ms;
    uint32_t ping_misses;
    uint64_t seed; /* Seed for the backoff jitter. */
};

/* The caller frees the result with session_free. */
struct session *session_new(const struct session_options *options);
void session_free(struct session *session);

/* ---- Events ---- */
/* X(NAME, "word"). The fields of struct session_event that each event uses are listed in parentheses. */
#define SESSION_EVENTS(X) \
    X(START, "start") /* The first event, passed exactly once. */ \
    X(TICK, "tick") /* The time from session_wakeup_ms was reached. */ \
    X(LINK_OPENED, "opened") /* A WebSocket opened (link). */ \
    X(LINK_CLOSED, "closed") /* A WebSocket closed or failed to open (link, code, http_status, cause, reason). */ \
    X(FRAME, "frame") /* A message arrived (link, frame). */ \
    X(NOISE, "noise") /* An unparsable message arrived, which still proves liveness (link). */ \
    X(REGISTERED, "registered") /* Registration ended (http_status, error_code, reason, incarnation, welcome). */ \
    X(HEARTBEAT_ANSWERED, "answered") /* A REST heartbeat completed (http_status, response). */ \
    X(PROBED, "probed") /* The probe of the home coordinator completed (http_status). */ \
    X(PEER_UNREACHABLE, "peer-unreachable") /* A probe of another worker failed (frame). */ \
    X(INSTANCE, "instance") /* An instance changed its status (report, needs_confirm). */ \
    X(PULSE, "pulse") /* Send a heartbeat immediately. */ \
    X(LEAVE, "leave") /* Request migration of this worker's pipelines and their state. */ \
    X(STOP, "stop") /* Shut down gracefully. */

enum session_event_kind {
#define X(name, word) SESSION_##name,
    SESSION_EVENTS(X)
#undef X
};

struct session_event { /* All pointers are borrowed for the duration of session_step. */
    enum session_event_kind kind;
    uint64_t now_ms; /* Monotonic time. */
    uint32_t link;
    unsigned code; /* WebSocket close code. */
    unsigned http_status; /* 0 if no response was received. */
    int cause; /* ERR_LOOKUP_TIMEOUT or 0. */
    const char *reason; /* May be NULL. */
    const char *error_code; /* The `code` field of an error response, or NULL. */
    uint64_t incarnation; /* The incarnation from a stale_incarnation error, or 0. */
    const struct ws_frame *frame;
    const struct wire_welcome *welcome;
    const struct wire_heartbeat_response *response;
    const struct run_report *report;
    bool needs_confirm;
};

/* ---- Effects ---- */
/* The actions that the caller must perform, with the fields of struct session_effect in parentheses.
 * The caller adds the address, labels and counters to Identify and Heartbeat frames.
 * CLOSE with WS_CLOSE_LOST aborts the socket without a Bye. No event may be passed for a link after CLOSE. */
#define SESSION_EFFECTS(X) \
    X(DIAL, "dial") /* Open a WebSocket, then pass LINK_OPENED or LINK_CLOSED (link, url). */ \
    X(SEND, "send") /* Send a message (link, frame). */ \
    X(CLOSE, "close") /* Send Bye and close the socket (link, code, text). */ \
    X(PROBE, "probe") /* GET /readyz, then pass PROBED (url). */ \
    X(PROBE_PEER, "probe-peer") /* GET another worker's /livez. Pass PEER_UNREACHABLE if that fails (frame). */ \
    X(REGISTER, "register") /* POST the Identify frame, then pass REGISTERED (url, frame). */ \
    X(HEARTBEAT, "heartbeat") /* POST the Heartbeat frame, then pass HEARTBEAT_ANSWERED (url, frame). */ \
    X(RUN, "run") /* Start an instance, then pass INSTANCE (assignment). */ \
    X(CONFIRM, "confirm") /* Confirm that this worker owns an instance (pipeline_id, epoch, assignment). */ \
    X(DRAIN, "drain") /* Unsubscribe, drain the broker session, then pass INSTANCE (pipeline_id, epoch). */ \
    X(END, "end") /* Stop an instance, then pass INSTANCE (pipeline_id, epoch, is_undeployed). */ \
    X(RELEASE, "release") /* Delete a copy of a pipeline's state (copy). */ \
    X(RECORDED, "recorded") /* Pass on wire_released.withdrawals (epoch). */ \
    X(FORGET_EPOCHS, "forget-epochs") /* Discard all epochs, because the cluster id has changed. */ \
    X(LINK_UP, "link-up") /* A coordinator is reachable. */ \
    X(LINK_DOWN, "link-down") /* No coordinator is reachable. */ \
    X(LOG_IDENTIFIED, "log-identified") /* Log that a WebSocket became active (url). */ \
    X(LOG_REGISTERED, "log-registered") /* Log a successful registration (url). */ \
    X(LOG_DISCONNECTED, "log-disconnected") /* Log a lost connection and its cause (url, text). */ \
    X(LOG_REFUSED, "log-refused") /* Log why a coordinator rejected this worker (url, text). */ \
    X(LOG_UNREACHABLE, "log-unreachable") /* Log the cause of an outage, once per outage (text). */ \
    X(LOG_SUPERSEDED, "log-superseded") /* Log that this worker was superseded or deleted (text). */ \
    X(EXIT, "exit") /* Exit the process. This is always the last effect (code). */

enum session_effect_kind {
#define X(name, word) SESSION_EFFECT_##name,
    SESSION_EFFECTS(X)
#undef X
};

struct session_effect { /* All pointers are valid until the next session_step. */
    enum session_effect_kind kind;
    uint32_t link;
    unsigned code;
    const char *url;
    const char *text;
    const char *pipeline_id;
    uint64_t epoch;
    bool is_undeployed;
    const struct run_assignment *assignment;
    const struct run_copy *copy;
    struct ws_frame frame;
};

struct session_effects { /* A list of effects, empty when zeroed. Free it with session_effects_free. */
    struct session_effect *items;
    uint32_t count;
    uint32_t capacity;
};
const char *session_effect_name(enum session_effect_kind kind);
void session_effects_free(struct session_effects *effects);

/* Processes one event. Replaces the content of *out with the resulting effects, which must be performed in order. */
void session_step(struct session *session, const struct session_event *event, struct session_effects *out);
/* Returns the time of the next TICK, or UINT64_MAX if none is needed. */
uint64_t session_wakeup_ms(const struct session *session);
/* Returns how long the coordinator may be silent, or not read, before the worker disconnects. */
uint32_t session_timeout_ms(const struct session *session);

/* ---- Status ---- */
enum session_transport { SESSION_TRANSPORT_NONE, SESSION_TRANSPORT_WS, SESSION_TRANSPORT_REST };

struct session_view { /* Valid until the next session_step. */
    enum session_transport transport;
    const char *coordinator; /* URL of the current coordinator, or NULL. */
    const char *cluster_id; /* NULL before the first registration. */
    char *const *urls; /* All known coordinators. */
    uint32_t urls_count;
    bool has_desired; /* A complete set of assignments has been received at least once. */
    bool is_stopping;
    uint64_t desired_index;
    uint64_t incarnation;
    uint64_t switches; /* Number of switches to a different coordinator. */
    uint64_t stale_commands; /* Commands ignored because a newer one had already arrived. */
    uint64_t early_commands; /* Commands that arrived before their connection was acknowledged. */
    uint64_t fenced; /* Instances whose broker session was taken over. */
    uint32_t instances[RUN_STATES_COUNT]; /* Number of instances per state, excluding stopped and drained instances. */
    uint32_t instances_with_state; /* Number of active instances with a feed. */
    bool is_handing_over; /* An instance is replicating its state to the target of a move, or is stopping with state. */
};
struct session_view session_get_view(const struct session *session);
