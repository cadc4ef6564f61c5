/* Runs control_plan on the leader and proposes the resulting commands, one batch at a time. It backs off when commands
 * are rejected, and makes no placement decisions itself. All functions run on the event loop. */
#pragma once

#include "common/net/loop.h"
#include "coordinator/control/plan/liveness.h"
#include "coordinator/control/plan/plan.h"
#include "coordinator/sessions/leader_rpc.h"

struct plan_loop;
struct plan_stats { /* Statistics of one planner run. */
    double seconds;
    uint32_t workers_checked;
    uint32_t workers_lost;
};

struct plan_loop_options {
    const struct backend *backend; /* Borrowed. */
    struct leader_rpc *leader_rpc; /* Borrowed. */
    struct plan_policy policy;
    uint64_t seed;
    void *self;
    void (*on_reconciled)(void *self, const struct plan_stats *done); /* May be NULL. */
};

struct plan_loop *plan_loop_new(const struct plan_loop_options *options);
/* Schedules a planner run for the next loop iteration, unless a batch is in flight or the planner is backing off. */
void plan_loop_wake(struct plan_loop *planner);
void plan_loop_stop(struct plan_loop *planner); /* Prevents further planner runs. */
/* Call after the event loop and the Raft log are closed. Accepts NULL. */
void plan_loop_free(struct plan_loop *planner);
