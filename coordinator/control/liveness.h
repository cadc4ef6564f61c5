/* Who was heard when: volatile, kept by every coordinator, acted upon by the leader. Monotonic time throughout.
 *
 * The coordinator that holds a session judges its silence and closes it; the others learn "closed" as a fact. The leader judges
 * by itself only what the holder cannot say any more: a coordinator that is gone takes its sessions with it after a grace, and a
 * session that nobody claims to hold counts like one of a dead coordinator. Grace is counted from noticing or from the own
 * election, whichever is later. */
#pragma once

#include "coordinator/control/state.h"

struct liveness_options {
    uint32_t self;                     /* own node id */
    uint32_t silence_ms;               /* ping interval x misses: a WebSocket that silent is half-open */
    uint32_t suspicion_ms;             /* less than that: what lives twice goes on without its worker. 0: never */
    uint32_t heartbeat_timeout_ms;     /* without a Heartbeat; for REST workers also the grace */
    uint32_t grace_ms;                 /* --reconnect-grace */
    uint32_t node_silence_ms;          /* without gossip: that coordinator is gone (3 intervals) */
};

enum liveness_holding {
    LIVENESS_SUPPOSED,                 /* the state names it, nobody said that he holds it */
    LIVENESS_HELD,
    LIVENESS_CLOSED
};

struct liveness_session {
    uint64_t session;
    char *worker_id;
    uint32_t node;                     /* holder */
    enum worker_transport transport;
    enum liveness_holding holding;
    enum worker_reason closed_cause;
    uint64_t since_ms;                 /* of holding */
    uint64_t heard_ms;                 /* anything at all (own sessions) */
    uint64_t heartbeat_ms;             /* Heartbeat; for sessions held elsewhere as told by gossip */
    uint64_t process_gone_ms;          /* somebody else says that its process has ended; 0: nobody does */
    uint64_t events_processed;         /* as told by the last heartbeat */
    uint32_t pipelines_running;
    bool is_short_of_memory;
};

struct liveness_node {                 /* another coordinator */
    uint64_t heard_ms;                 /* 0: never */
    uint64_t gone_ms;                  /* 0: not gone; when that was noticed */
};

struct liveness {
    struct liveness_options options;
    struct map sessions;               /* number, its eight bytes -> struct liveness_session */
    struct liveness_node nodes[LIMIT_RAFT_NODES_MAX + 1];      /* by node id */
    uint64_t leader_since_ms;
    uint64_t looked_ms;                /* what had come until then was read; 0: whatever has come was */
    uint64_t look_began_ms;
};

void liveness_init(struct liveness *l, const struct liveness_options *options);
void liveness_free(struct liveness *l);

/* ---- facts about sessions held by `node` ---- */
void liveness_opened(struct liveness *l, const char *worker_id, uint64_t session, uint32_t node, enum worker_transport transport,
                     uint64_t now_ms);
void liveness_heard(struct liveness *l, uint64_t session, uint64_t now_ms);                    /* any message */
void liveness_heartbeat(struct liveness *l, uint64_t session, uint64_t events_processed, uint32_t pipelines_running, uint64_t now_ms);
void liveness_memory(struct liveness *l, uint64_t session, bool is_short);
/* What the end of an own session's connection without a goodbye means. */
enum worker_reason liveness_cause_of_end(const struct liveness *l, uint64_t session);
/* A session not known yet is remembered as closed. The first cause stays. */
void liveness_closed(struct liveness *l, const char *worker_id, uint64_t session, uint32_t node, enum worker_reason cause, uint64_t now_ms);
/* A witness outside the cluster. It counts where no open WebSocket knows better, until a heartbeat refutes it. */
void liveness_process_gone(struct liveness *l, uint64_t session, uint64_t now_ms);
/* An own session that ended without its worker being lost: it went elsewhere or has a newer one. From now on nobody holds it. */
void liveness_released(struct liveness *l, uint64_t session, uint64_t now_ms);
uint32_t liveness_held(const struct liveness *l);                  /* own sessions, by WebSocket or REST */
/* The sockets are looked at again and again; call it once per turn. Silence is judged as of the turn before: if this process itself stood
 * still, what came meanwhile is read first, and nobody is lost for it. */
void liveness_look(struct liveness *l, uint64_t now_ms);
bool liveness_own_is_suspect(const struct liveness *l, uint64_t session, uint64_t now_ms);
/* Own session that is silent for too long by now: the cause to close it with, or WORKER_REASON_NONE. */
enum worker_reason liveness_own_overdue(const struct liveness *l, uint64_t session, uint64_t now_ms);

/* ---- facts about other coordinators ---- */
struct liveness_claim {                /* one session in a gossip message */
    const char *worker_id;
    uint64_t session;
    enum worker_transport transport;
    uint64_t heartbeat_age_ms;
    uint64_t events_processed;
    uint32_t pipelines_running;
};
/* Gossip of `node`: all sessions it holds. What it held before and does not name now becomes SUPPOSED. */
void liveness_node_heard(struct liveness *l, uint32_t node, const struct liveness_claim *claims, uint32_t claims_count, uint64_t now_ms);
/* Its process has ended: gone before its silence is long enough. */
void liveness_node_gone(struct liveness *l, uint32_t node, uint64_t now_ms);
/* Notices silent coordinators; call on each tick. */
void liveness_tick(struct liveness *l, uint64_t now_ms);
bool liveness_node_is_gone(const struct liveness *l, uint32_t node);

/* ---- for the planner ---- */
/* This node became leader: graces start now, what was told by gossip is believed anew. */
void liveness_reset(struct liveness *l, uint64_t now_ms);
/* Enters sessions that the state names and nobody told about yet, forgets those that it does not name any more. After each apply
 * batch that changed workers, and on each tick. */
void liveness_sync(struct liveness *l, const struct control *c, uint64_t now_ms);
/* Is the worker's newest session lost? The cause, or WORKER_REASON_NONE. */
enum worker_reason liveness_verdict(const struct liveness *l, const struct worker *worker, uint64_t now_ms);
/* Since its last sign of life; for a session held elsewhere that is still open, since its holder last named it. 0 if unknown. */
uint64_t liveness_silent_ms(const struct liveness *l, uint64_t session, uint64_t now_ms);
const struct liveness_session *liveness_session(const struct liveness *l, uint64_t session);   /* NULL if unknown */
