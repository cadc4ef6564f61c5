/* What should happen next, derived from state and liveness alone: commands to propose. No memory: whoever leads plans again, and a
 * plan that came too late is refused or skipped by apply. Propose the whole list, wait for it, plan again: after each apply batch,
 * on each change of liveness, and on a tick of 100 ms. */
#pragma once

#include "common/base/rng.h"
#include "coordinator/control/command.h"
#include "coordinator/control/liveness.h"
#include "coordinator/control/placement.h"

struct plan_policy {
    uint64_t settle_ms;                /* after a loss, the word "unhealthy" waits at most this long */
    uint64_t forget_after_ms;          /* unhealthy -> dead */
    uint64_t remove_after_ms;          /* a worker that is lost for so long is deleted; 0: never */
    uint64_t stuck_ms;                 /* an assignment that reports nothing for so long is given up */
    uint64_t outage_ms;                /* an update that has replaced what ran and waits for its connectors so long is taken back */
    uint64_t handover_ms;              /* a source that is told to stop has so long; above the 3 s that a worker takes at most */
    uint64_t waiting_ms;               /* a pipeline that waits for a connector so long is moved to who reaches it */
    uint64_t state_wait_ms;            /* what a lost worker has on its disk is waited for so long; 0: it begins anew elsewhere at once */
    uint64_t balance_after_ms;         /* an uneven load that lasts so long is evened out (plan_balance.c); 0: on request only */
    uint32_t moves_max;                /* in one command */
};
#define PLAN_POLICY_DEFAULT ((struct plan_policy){ .settle_ms = 5000, .forget_after_ms = 3600000, .stuck_ms = 30000, .outage_ms = 5000, \
                                                   .handover_ms = 3500, .waiting_ms = 300, .state_wait_ms = 5000, .balance_after_ms = 300000, \
                                                   .moves_max = 2000 })

struct plan_input {                    /* all borrowed */
    const struct control *control;
    const struct liveness *seen;       /* control_plan only */
    const struct plan_policy *policy;
    uint64_t now_ms;                   /* monotonic, as in liveness */
    uint64_t wall_ms;
    uint32_t node;                     /* this one */
    struct rng *ids;                   /* for the ids that it mints */
};

/* Appends commands, in the order to propose them. */
void control_plan(const struct plan_input *in, struct command_list *out);

/* ---- plans on request; the caller adds actor and request_id and owns *out ---- */
/* GROUP_PUT: `group` NULL creates (id minted), else the next version of it. *unplaced: instances that nobody can take now.
 * `diagnostics`: text of a JSON array, may be NULL. `uses`: one per pipeline. */
struct command *plan_group_put(const struct plan_input *in, const struct spec *spec, const struct plan_use *uses, const char *diagnostics,
                               const struct group *group, enum version_action action, uint32_t *unplaced);
/* The instances of `group` (NULL: none) as apply matches them with a new spec, and the one that stays this replica; NULL: it is new. */
void plan_collect_existing(struct map *existing, const struct group *group);
const struct instance *plan_find_existing(const struct map *existing, const struct spec_pipeline *pipeline, uint32_t replica);
/* ASSIGNED with one manual move; its migration id is moves.items[0].migration_id. ERR_EXISTS already there, ERR_BUSY a move is
 * running, ERR_NOT_FOUND unplaced; *obstacle says why the target cannot take it (ERR_REFUSED). */
MUST_CHECK int plan_migrate(const struct plan_input *in, const struct instance *instance, const struct worker *target,
                            enum placement_obstacle *obstacle, struct command **out);
/* ASSIGNED with as few moves as level the workers; NULL if they are level. */
struct command *plan_rebalance(const struct plan_input *in);
/* NULL: the state keeps as much as this version wants. */
struct command *plan_retention(const struct control *c, uint64_t wall_ms, uint32_t node);
/* Returns the command that raises the format to the newest that all members support, or NULL if none is needed. */
struct command *plan_format(const struct control *c, uint64_t wall_ms, uint32_t node);
