/* Runs control_plan on the leader and proposes what it says, one batch at a time. It owns no policy and no memory beyond a back-off. */
#pragma once

#include "common/net/loop.h"
#include "coordinator/control/liveness.h"
#include "coordinator/control/plan.h"
#include "coordinator/sessions/backend.h"

struct plan_loop;
struct reconciliation {                                 /* one look at the whole state */
    double seconds;
    uint32_t workers_checked;
    uint32_t workers_lost;
};

struct plan_loop_options {
    const struct backend *backend;                   /* borrowed */
    struct plan_policy policy;
    uint64_t seed;
    void *self;
    void (*on_reconciled)(void *self, const struct reconciliation *done);   /* may be NULL */
};

struct plan_loop *plan_loop_new(const struct plan_loop_options *options);
/* Something changed, or time has passed: plans at the next turn of the loop, unless commands are still on their way. */
void plan_loop_wake(struct plan_loop *planner);
void plan_loop_stop(struct plan_loop *planner);            /* nothing is planned any more */
void plan_loop_free(struct plan_loop *planner);            /* after the loop and the log are closed; NULL allowed */
