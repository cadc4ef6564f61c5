/* Failure detection for workers and coordinators. Every coordinator keeps this data in memory, and the leader acts on
 * it. It is not replicated. All times are monotonic milliseconds. Loop thread only.
 *
 * The coordinator that holds a worker's session detects timeouts, closes the session and informs the others. The leader
 * decides on its own only if that coordinator has failed or no coordinator claims the session. The worker is then lost
 * after a grace period, which starts at detection or at the leader's election, whichever is later.
 *
 * The grace period ends early if another worker cannot reach the worker either. This is the indirect probe of SWIM
 * (Das, Gupta and Motivala, 2002). It distinguishes the loss of a machine from the loss of only its coordinator. */
#pragma once

#include "coordinator/control/state/state.h"

struct liveness_options {
    uint32_t self; /* This coordinator's node id. */
    uint32_t silence_ms; /* WebSocket timeout: the ping interval times the allowed misses. */
    /* Shorter timeout after which pipelines with a standby continue without the worker. 0 disables it. */
    uint32_t suspicion_ms;
    uint32_t heartbeat_timeout_ms; /* Maximum time between heartbeats. Also the grace period for REST workers. */
    uint32_t grace_ms; /* --reconnect-grace */
    uint32_t node_silence_ms; /* A coordinator is considered down after this long without gossip (3 intervals). */
    uint32_t orphan_ms; /* A worker is probed after this long without a message from it or from its coordinator. */
    bool is_lone_site; /* The coordinator belongs to `perun run` without --advertise or --join. */
};

enum liveness_holding {
    LIVENESS_UNCLAIMED, /* No coordinator currently claims to hold the session. */
    LIVENESS_HELD,
    LIVENESS_CLOSED
};

struct liveness_session {
    uint64_t session;
    char *worker_id;
    uint32_t node; /* The coordinator that holds the session. */
    enum worker_transport transport;
    enum liveness_holding holding;
    enum worker_reason closed_cause;
    uint64_t since_ms; /* Time of the last change to `holding`. */
    uint64_t heard_ms; /* Time of the last message of any type on a local session. */
    uint64_t heartbeat_ms; /* Time of the last heartbeat. Taken from gossip for remote sessions. */
    uint64_t process_gone_ms; /* Time of an external report that the process exited, or 0. */
    uint64_t probed_ms; /* Time at which this coordinator last requested a probe of the worker, or 0. */
    uint64_t unreachable_ms; /* Time of the last failed probe, or 0. */
    uint64_t events_processed; /* From the last heartbeat. */
    uint32_t pipelines_running;
    enum worker_reason memory_cause; /* Explains a close after the last heartbeat, unless it is WORKER_REASON_NONE. */
};

struct liveness_node { /* Liveness of another coordinator. */
    uint64_t heard_ms; /* Time of the last gossip message, or 0. */
    uint64_t contact_ms; /* Time of the last gossip or Raft message before the coordinator went down, or 0. */
    uint64_t gone_ms; /* Time at which the coordinator was found to be down, or 0. */
};

struct liveness {
    struct liveness_options options;
    struct map sessions; /* Maps a session number (8 raw bytes) to its liveness_session. */
    struct liveness_node nodes[LIMIT_RAFT_NODES_MAX + 1]; /* Indexed by node id. */
    uint64_t leader_since_ms;
    uint64_t incompatible_ms; /* Time at which a holder of state was last rejected for its version, or 0. */
    uint64_t previous_poll_ms; /* All input that arrived before this time has been read. 0 means up to now. */
    uint64_t current_poll_ms;
    uint32_t ping_factor; /* Multiplies the ping interval and the WebSocket timeout. See liveness_fit_pings. */
};

void liveness_init(struct liveness *l, const struct liveness_options *options);
void liveness_free(struct liveness *l);

/* A site with one coordinator and at most one worker cannot fail over, so it pings less often and tolerates longer
 * stalls. */
#define LIVENESS_ALONE_PING_FACTOR 10u
/* Sets ping_factor. `connections` counts the local WebSocket sessions, including those that are not registered yet. */
void liveness_fit_pings(struct liveness *l, const struct control *c, uint32_t connections, uint64_t now_ms);
uint32_t liveness_timeout_ms(const struct liveness *l); /* Returns the current WebSocket timeout. */

/* ---- Session events ---- */
void liveness_opened(struct liveness *l, const char *worker_id, uint64_t session, uint32_t node,
                     enum worker_transport transport, uint64_t now_ms);
void liveness_record_message(struct liveness *l, uint64_t session,
                             uint64_t now_ms); /* Call for every message received. */
void liveness_heartbeat(struct liveness *l, uint64_t session, uint64_t events_processed, uint32_t pipelines_running,
                        uint64_t now_ms);
void liveness_memory(struct liveness *l, uint64_t session, bool is_at_limit, bool is_low);
/* Returns the cause to record when a local session's connection closes unexpectedly. */
enum worker_reason liveness_close_cause(const struct liveness *l, uint64_t session);
/* Marks a session as closed, adding it if it is unknown. Only the first cause is recorded. */
void liveness_closed(struct liveness *l, const char *worker_id, uint64_t session, uint32_t node,
                     enum worker_reason cause, uint64_t now_ms);
/* Records an external report that the worker's process has exited. An open WebSocket or a later heartbeat overrides the
 * report. */
void liveness_process_gone(struct liveness *l, uint64_t session, uint64_t now_ms);
/* Marks a local session as unclaimed without declaring the worker lost. Use this when the worker has moved or has a
 * newer session. */
void liveness_released(struct liveness *l, uint64_t session, uint64_t now_ms);
uint32_t liveness_held(const struct liveness *l); /* Returns the number of local WebSocket and REST sessions. */
/* Call once per polling cycle. Timeouts are evaluated as of the previous cycle, so a stall of this process does not
 * expire workers whose messages are still unread. */
void liveness_poll(struct liveness *l, uint64_t now_ms);
bool liveness_own_is_suspect(const struct liveness *l, uint64_t session, uint64_t now_ms);
/* Returns the cause for closing a local session that has timed out, or WORKER_REASON_NONE. */
enum worker_reason liveness_own_overdue(const struct liveness *l, uint64_t session, uint64_t now_ms);

/* ---- Coordinator events ---- */
struct liveness_claim { /* One session in a gossip message. */
    const char *worker_id;
    uint64_t session;
    enum worker_transport transport;
    uint64_t heartbeat_age_ms;
    uint64_t events_processed;
    uint32_t pipelines_running;
};
/* Handles gossip that lists all sessions held by `node`. Sessions that it no longer lists become unclaimed. */
void liveness_node_heard(struct liveness *l, uint32_t node, const struct liveness_claim *claims, uint32_t claims_count,
                         uint64_t now_ms);
/* Records the time of a coordinator's last Raft message. These are much more frequent than gossip. */
void liveness_node_contact(struct liveness *l, uint32_t node, uint64_t at_ms);
/* Marks a coordinator as down without waiting for the timeout, because its process has exited. */
void liveness_node_gone(struct liveness *l, uint32_t node, uint64_t now_ms);
/* Marks coordinators as down if their gossip has timed out. Call on each tick. */
void liveness_tick(struct liveness *l, uint64_t now_ms);
bool liveness_node_is_gone(const struct liveness *l, uint32_t node);

/* ---- Probes of workers whose coordinator is lost ---- */
/* True if the session is orphaned and has not been probed for `interval_ms`. A session is orphaned if it is not known
 * to be closed, but its coordinator is down, is silent or no longer claims it. */
bool liveness_needs_probe(const struct liveness *l, uint64_t session, uint64_t interval_ms, uint64_t now_ms);
/* Records the start of a probe and returns its timeout in milliseconds. The session must be known. */
uint32_t liveness_begin_probe(struct liveness *l, uint64_t session, uint64_t now_ms);
/* Records that a probe failed at `at_ms`. Ignores an unknown session. */
void liveness_probe_failed(struct liveness *l, uint64_t session, uint64_t at_ms);
/* True if the session is orphaned and a probe has failed recently, with no sign of life since. */
bool liveness_is_unreachable(const struct liveness *l, const struct liveness_session *s, uint64_t now_ms);

/* ---- Planner interface ---- */
/* Restarts the grace periods and the timeouts of remote sessions. Call when this node becomes leader. */
void liveness_reset(struct liveness *l, uint64_t now_ms);
/* Adds sessions that appear only in the replicated state, and removes expired ones that it no longer references. Call
 * on each tick and after applying changes to workers. */
void liveness_sync(struct liveness *l, const struct control *c, uint64_t now_ms);
/* Returns the reason why the worker's current session is lost, or WORKER_REASON_NONE if it is alive. */
enum worker_reason liveness_loss_cause(const struct liveness *l, const struct worker *worker, uint64_t now_ms);
/* Returns the time since the session's last sign of life, or 0 if unknown. For an open remote session, this is the last
 * message of its coordinator. */
uint64_t liveness_silent_ms(const struct liveness *l, uint64_t session, uint64_t now_ms);
const struct liveness_session *liveness_session(const struct liveness *l, uint64_t session); /* NULL if unknown */
