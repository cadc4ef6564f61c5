/* The parts of a running coordinator; shared by node.c (life), node_backend.c (wiring), node_duties.c (what a leader owes) and
 * node_state_check.c. */
#pragma once

#include "common/base/metrics.h"
#include "common/base/process_copy.h"
#include "coordinator/api/api.h"
#include "coordinator/control/liveness.h"
#include "coordinator/node_config.h"
#include "coordinator/sessions/gossip.h"
#include "coordinator/sessions/plan_loop.h"
#include "coordinator/sessions/pod_watch.h"
#include "coordinator/sessions/reports.h"
#include "coordinator/sessions/telemetry.h"
#include "coordinator/sessions/leader_rpc.h"
#include "coordinator/sessions/ws_hub.h"
#include "raft/replog.h"

struct node_hash {                     /* of the own state, at a mark in the log */
    uint64_t index, value;
    bool is_under_way;
    bool is_ready;                     /* and not yet compared with the leader's */
    struct process_copy copy;
    uv_work_t work;
    struct bytes_buffer written;
};

struct node {
    struct node_config config;
    struct net_loop *loop;
    struct metrics *metrics;
    struct control *control;
    struct node_hash hash;
    struct liveness liveness;
    struct telemetry telemetry;
    struct replog *log;                /* NULL once it is being closed */
    struct backend backend;
    struct leader_rpc *leader_rpc;
    struct reports *reports;
    struct plan_loop *planner;
    struct api *api;
    struct ws_hub *hub;
    struct gossip *gossip;
    struct pod_watch *pod_watch;       /* NULL: not on Kubernetes */
    struct net_timer *tick;
    struct net_timer *last_call;       /* of stopping: unanswered requests are given up then */
    struct rng rng;
    bool is_last_call_over;
    uint64_t last_call_end_ms;
    uint64_t sampled_ms;
    uint64_t leader_term;              /* in which this node was announced as leader last */
    uint32_t known_leader;             /* logged last */
    bool is_standstill_said;           /* since backend.leaderless_since_ms */
    bool is_wake_due;
    uint32_t duties_in_flight;
    bool is_member_put_in_flight;
    bool is_list_to_compare;           /* --raft-peers with the members, once they are known; not at the first start, which makes them */
    bool is_port_missed;               /* the Raft port could not be opened, and that was said */
    bool is_stopping;
    bool is_server_closed;
};

/* Of a zeroed node whose config is read. 0: it serves as soon as the loop runs. Else *why says why not; node_abandon and node_free follow. */
MUST_CHECK int node_open(struct node *node, uint64_t seed, struct text_builder *why);
void node_abandon(struct node *node);              /* at once, without a word to anybody */
void node_free(struct node *node);                 /* after the loop has run to its end */
void node_backend_fill(struct node *node);         /* once the loop is open */
void node_wake(struct node *node);                 /* everything looks again at the next turn of the loop */
void node_duties(struct node *node);
void node_state_check_applied(struct node *node, uint64_t index);          /* after each entry, before the next one */
struct command *node_state_check_next(const struct node *node);            /* for the leader to propose; NULL: nothing */
