/* The state and helpers used while building one plan. Private to the plan*.c files. */
#pragma once

#include "coordinator/control/state/copies.h"
#include "coordinator/control/state/dependencies.h"
#include "coordinator/control/plan/plan.h"

struct planner {
    const struct plan_input *in;
    struct command_list *out;
    struct placement placement; /* Initialized on first use. */
    bool has_placement;
    uint32_t pending_ooms; /* Out-of-memory crashes not yet counted for the instances being moved. */
    struct command *moves; /* The ASSIGNED command that collects moves, or NULL. */
    struct command *waits; /* The STATE_AWAITED command of this plan, or NULL. */
    struct map reachability; /* Caches each connector's reachability per candidate. */
    struct map longest_waiting; /* Caches each connector's longest-waiting instance per candidate. */
};

/* Returns the plan's placement, initializing it on first use. */
struct placement *planner_placement(struct planner *p);
/* True if a wall-clock deadline has passed. A deadline more than `horizon_ms` ahead also counts as passed, because the
 * clock must have been set back. */
bool planner_is_past(const struct planner *p, uint64_t deadline_ms, uint64_t horizon_ms);
#define PLANNER_RETRY_MS_MAX 30000u /* Maximum retry backoff. */
/* Appends a new command to the plan. */
struct command *planner_command(struct planner *p, enum command_kind kind);
/* Returns the plan's ASSIGNED command. planner_finish appends it if it contains any moves. */
struct command *planner_moves(struct planner *p);
/* Adds a move to `cmd` (WORKER_LOST or ASSIGNED) if there is an eligible worker. Call planner_placement first. */
void planner_move(struct planner *p, struct command *cmd, const struct instance *instance, const struct worker *stay,
                  const struct worker *avoid, enum move_reason reason);
/* Adds a move to the best eligible candidate in `allowed`, for an instance that cannot reach `connector`. */
void planner_move_among(struct planner *p, struct command *cmd, const struct instance *instance, const bool *allowed,
                        const char *connector);
/* True if another move fits into `cmd`. */
bool planner_can_add_move(const struct planner *p, const struct command *cmd);
/* Adds a move to `target` without checking capacity. */
void planner_move_to(struct planner *p, struct command *cmd, const struct instance *instance,
                     const struct worker *target, enum move_reason reason);
/* Adds a status report on behalf of a worker that did not report in time. `error` may be NULL. */
void planner_report(struct planner *p, const struct instance *instance, const struct worker *worker, uint64_t epoch,
                    enum run_state state, const char *error);
/* Assigns a standby to the instance. Returns false if no worker is eligible or the command is full. */
bool planner_standby(struct planner *p, const struct instance *instance);
/* Makes the instance's standby give way to the best eligible candidate in `allowed`, if there is one. */
void planner_standby_among(struct planner *p, const struct instance *instance, const bool *allowed);
void planner_finish(struct planner *p);

/* ---- plan_balance.c ---- */
/* Moves a few pipelines to workers that have been underloaded for a long time. */
void plan_balance(struct planner *p);

/* ---- plan_copies.c ---- */
/* Starts, updates or ends the instance's wait for state. Returns true if no other rule should handle the instance. */
bool plan_state_wait(struct planner *p, const struct instance *instance);

/* ---- plan_dependencies.c ---- */
/* Moves standbys and feeds away from workers that lack a dependency. */
void plan_dependencies(struct planner *p);
/* True if a worker has become ready since the instance failed for lack of a dependency. */
bool plan_dependencies_have_new_worker(const struct planner *p, const struct instance *instance);

/* ---- plan_reshard.c ---- */
/* Restores a pipeline whose new shards or feed have not started in time. */
void plan_reshards(struct planner *p);

/* ---- plan_standby.c ---- */
/* Assigns standbys to the instances that have a feed and no standby. */
void plan_standbys(struct planner *p);

/* ---- plan_unreachable.c ---- */
/* Tries to move an instance that is waiting for a connector to a worker that can reach it. Unless `is_due` is set, the
 * instance moves only after another pipeline has left the same worker successfully. */
void plan_unreachable(struct planner *p, const struct instance *instance, bool is_due);
