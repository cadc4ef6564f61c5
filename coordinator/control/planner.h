/* Inside of planning: one plan in the making. Only plan*.c include this. */
#pragma once

#include "coordinator/control/plan.h"

struct planner {
    const struct plan_input *in;
    struct command_list *out;
    struct placement placement;        /* made when the first rule needs it */
    bool has_placement;
    bool is_starting_up;               /* no leader or no ready worker has been up for state_wait_ms (plan.c) */
    uint32_t deaths;                   /* to be added to what is moved now (quarantine.c) */
    struct command *moves;             /* the ASSIGNED that collects moves; NULL before the first */
    struct map reached;                /* connector -> who reaches it, by candidate (plan_unreached.c) */
    struct map first;                  /* connector -> who has waited for it longest, by candidate (plan_unreached.c) */
};

/* The placement of this plan, made when it is needed first. */
struct placement *planner_placement(struct planner *p);
/* A deadline further away than it can have been set means that the wall clock was set back: it does not hold anything up. */
bool planner_is_past(const struct planner *p, uint64_t deadline_ms, uint64_t horizon_ms);
#define PLANNER_RETRY_MS_MAX 30000u    /* what failed again and again waits so long at most */
/* A new command at the end of the plan. */
struct command *planner_command(struct planner *p, enum command_kind kind);
/* The ASSIGNED of this plan. It is added when it has moves, by planner_finish. */
struct command *planner_moves(struct planner *p);
/* Adds a move to `cmd` (WORKER_LOST or ASSIGNED) if somebody can take the instance. The placement must exist. */
void planner_move(struct planner *p, struct command *cmd, const struct instance *instance, const struct worker *stay,
                  const struct worker *avoid, enum move_reason reason);
/* Adds a move, for a connector that the instance does not reach, to the best of these candidates, if one of them can take it. */
void planner_move_among(struct planner *p, struct command *cmd, const struct instance *instance, const bool *may_go, const char *connector);
bool planner_has_room(const struct planner *p, const struct command *cmd);         /* for one more move, in this plan */
/* Adds it with a given target, room or not, and what it takes along (instance_former). */
void planner_move_to(struct planner *p, struct command *cmd, const struct instance *instance, const struct worker *target,
                     enum move_reason reason);
/* Says for a worker what that should have said by now. `error` may be NULL. */
void planner_say(struct planner *p, const struct instance *instance, const struct worker *worker, uint64_t epoch, enum run_state state, const char *error);
/* Adds a standby of it, if one of the other workers can be that. */
bool planner_standby(struct planner *p, const struct instance *instance);
void planner_finish(struct planner *p);

/* ---- plan_balance.c ---- */
/* Moves some pipelines to a worker that has had much less to do than others for long. */
void plan_balance(struct planner *p);

/* ---- plan_standby.c ---- */
/* A second worker for what remembers something. */
void plan_standbys(struct planner *p);

/* ---- plan_unreached.c ---- */
/* Its worker, or the target of its move, says that it waits for a connector: moves it to one that reaches it, if there is one. Not due:
 * only after one that has left that worker since then, and runs. */
void plan_unreached(struct planner *p, const struct instance *instance, bool is_due);
