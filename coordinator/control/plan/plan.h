/* Derives the commands that the leader should propose from the replicated state and liveness. The planner keeps no
 * state, so a new leader simply plans again. Apply rejects or skips outdated plans. Loop thread only.
 *
 * Propose the whole list and wait for it to be applied before planning again. Plan after each apply batch, on each
 * liveness change, and every 100 ms. */
#pragma once

#include "common/base/rng.h"
#include "coordinator/control/state/command.h"
#include "coordinator/control/plan/liveness.h"
#include "coordinator/control/plan/placement.h"

struct plan_policy {
    uint64_t settle_ms; /* A lost worker is marked unhealthy after at most this long. */
    uint64_t forget_after_ms; /* A worker is marked dead this long after its loss. */
    uint64_t remove_after_ms; /* A worker is deleted this long after its loss. 0 disables deletion. */
    uint64_t stuck_ms; /* An assignment that makes no progress for this long is aborted. */
    uint64_t outage_ms; /* A connection failure that lasts this long is more than a restart of the server. */
    /* Time allowed for the source of a move to stop. Must exceed the worker's own limit of 3 s. */
    uint64_t handover_ms;
    uint64_t waiting_ms; /* A pipeline that cannot reach a connector for this long is tried on another worker. */
    /* How long to wait for lost workers that may have a pipeline's state, unless the pipeline sets state.wait. */
    uint64_t state_wait_ms;
    uint64_t balance_after_ms; /* Rebalance automatically after this long without changes. 0 disables it. */
    uint32_t moves_max; /* Maximum moves per command. */
};
#define PLAN_POLICY_DEFAULT \
    ((struct plan_policy){.settle_ms = 5000, \
                          .forget_after_ms = 3600000, \
                          .stuck_ms = 30000, \
                          .outage_ms = 5000, \
                          .handover_ms = 3500, \
                          .waiting_ms = 300, \
                          .state_wait_ms = 120000, \
                          .balance_after_ms = 300000, \
                          .moves_max = 2000})

struct plan_input { /* All pointers are borrowed. */
    const struct control *control;
    const struct liveness *liveness; /* Required only by control_plan. */
    const struct plan_policy *policy;
    uint64_t now_ms; /* Monotonic time, on the same clock as liveness. */
    uint64_t wall_ms;
    uint32_t node; /* This coordinator's node id. */
    struct rng *ids; /* Generates new ids. */
};

/* Appends commands to *out in the order in which they must be proposed. */
void control_plan(const struct plan_input *in, struct command_list *out);

/* ---- Individual commands (the caller owns the result and sets actor and request_id) ---- */
/* Builds a GROUP_PUT for the next version of `group`, or for a new group if it is NULL. `uses` has one element per
 * pipeline. `diagnostics` is a serialized JSON array, or NULL. Sets *unplaced to the number of instances without an
 * eligible worker. */
struct command *plan_group_put(const struct plan_input *in, const struct spec *spec, const struct plan_use *uses,
                               const char *diagnostics, const struct group *group, enum version_action action,
                               uint32_t *unplaced);
/* Builds an ASSIGNED command for a manual migration. The migration id is moves.items[0].migration_id. A member
 * of a shared feed moves together with the others. Errors:
 * - ERR_EXISTS: the instance is already on the target.
 * - ERR_BUSY: another move is in progress.
 * - ERR_NOT_FOUND: the instance has no worker.
 * - ERR_REFUSED: the target is not eligible, for the reason in *obstacle. */
MUST_CHECK int plan_migrate(const struct plan_input *in, const struct instance *instance, const struct worker *target,
                            enum placement_obstacle *obstacle, struct command **out);
/* Builds an ASSIGNED command that balances the load with as few moves as possible. Returns NULL if no move is
 * needed. */
struct command *plan_rebalance(const struct plan_input *in);
/* Builds a RETENTION_SET with this version's limits. Returns NULL if they are already in effect. */
struct command *plan_retention(const struct control *c, uint64_t wall_ms, uint32_t node);
