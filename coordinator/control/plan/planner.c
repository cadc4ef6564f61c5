/* Helpers that add commands and moves to a plan. */
#include "coordinator/control/plan/planner.h"

#include "common/base/mem.h"

#include <stdlib.h>

struct placement *planner_placement(struct planner *p)
{
    if (p->has_placement) return &p->placement;
    placement_init(&p->placement, p->in->control, p->in->wall_ms);
    placement_mark_suspects(&p->placement, p->in->control, p->in->wall_ms);
    p->has_placement = true;
    return &p->placement;
}

struct command *planner_command(struct planner *p, enum command_kind kind)
{
    struct command *cmd = command_new(kind, p->in->wall_ms, p->in->node);
    command_list_add(p->out, cmd);
    return cmd;
}

bool planner_is_past(const struct planner *p, uint64_t deadline_ms, uint64_t horizon_ms)
{
    uint64_t wall_ms = p->in->wall_ms;
    return wall_ms >= deadline_ms || deadline_ms - wall_ms > horizon_ms;
}

void planner_report(struct planner *p, const struct instance *instance, const struct worker *worker, uint64_t epoch,
                    enum run_state state, const char *error)
{
    struct command *cmd = planner_command(p, COMMAND_REPORTED);
    struct command_report *report = command_items(cmd, 1, sizeof *report);
    *report = (struct command_report){.worker_id = command_text(cmd, text_of(worker->id)),
                                      .pipeline_id = command_text(cmd, text_of(instance->pipeline_id)),
                                      .epoch = epoch,
                                      .state = state,
                                      .error = command_text(cmd, text_of(error))};
    cmd->reported.reports.items = report;
    cmd->reported.reports.count = 1;
}

struct command *planner_moves(struct planner *p)
{
    if (p->moves == NULL) p->moves = command_new(COMMAND_ASSIGNED, p->in->wall_ms, p->in->node);
    return p->moves;
}

void planner_finish(struct planner *p)
{
    if (p->moves != NULL && p->moves->assigned.moves.count > 0)
        command_list_add(p->out, p->moves);
    else
        command_free(p->moves);
    p->moves = NULL;
    MAP_EACH (entry, &p->reachability) free(entry->value);
    MAP_EACH (entry, &p->longest_waiting) free(entry->value);
    map_free(&p->reachability);
    map_free(&p->longest_waiting);
    placement_free(&p->placement);
}

/* Appends a slot for a move. The array is in the command's arena and doubles when full. */
static struct command_move *add_move(struct command *cmd)
{
    bool is_loss = cmd->kind == COMMAND_WORKER_LOST;
    struct command_move **items = is_loss ? &cmd->worker_lost.moves.items : &cmd->assigned.moves.items;
    uint32_t *count = is_loss ? &cmd->worker_lost.moves.count : &cmd->assigned.moves.count;
    if ((*count & (*count - 1)) == 0) { /* The array is full when the count is 0 or a power of two. */
        struct command_move *grown = command_items(cmd, *count == 0 ? 1 : *count * 2, sizeof *grown);
        if (*count > 0) memcpy(grown, *items, *count * sizeof *grown);
        *items = grown;
    }
    return &(*items)[(*count)++];
}

static uint32_t moves_count(const struct command *cmd)
{
    return cmd->kind == COMMAND_WORKER_LOST ? cmd->worker_lost.moves.count : cmd->assigned.moves.count;
}

bool planner_can_add_move(const struct planner *p, const struct command *cmd)
{
    return moves_count(cmd) < p->in->policy->moves_max;
}

void planner_move_to(struct planner *p, struct command *cmd, const struct instance *instance,
                     const struct worker *target, enum move_reason reason)
{
    char id[RNG_UUID_BYTES] = "";
    if (reason != MOVE_RETRY && reason != MOVE_DEPLOY && reason != MOVE_STANDBY) rng_uuid(p->in->ids, id);
    *add_move(cmd) = (struct command_move){
        .pipeline_id = command_text(cmd, text_of(instance->pipeline_id)),
        .after_epoch = instance->last_epoch,
        .worker_id = command_text(cmd, text_of(target->id)),
        .reason = reason,
        .migration_id = command_text(cmd, text_of(id)),
    };
}

/* Finds the replicas of the instance's pipeline, which are adjacent in group->instances. */
static void find_siblings(struct placement_request *request, const struct instance *instance)
{
    const struct group *group = instance->group;
    bool is_leaving = instance->pipeline >= group->instances.count;
    /* Each earlier pipeline has at least one instance, so the search can start at the pipeline's index. */
    uint32_t at = is_leaving ? 0 : instance->pipeline, count = 0;
    while (group->instances.items[at]->pipeline != instance->pipeline) at++;
    while (at + count < group->instances.count && group->instances.items[at + count]->pipeline == instance->pipeline)
        count++;
    request->siblings = (const struct instance *const *)(const void *)&group->instances.items[at];
    request->siblings_count = count;
}

/* Chooses a worker and adds the move. Returns false if no worker is eligible. */
static bool place_and_move(struct planner *p, struct command *cmd, const struct instance *instance,
                           struct placement_request request, enum move_reason reason)
{
    if (!planner_can_add_move(p, cmd)) return false; /* The next plan handles the remaining moves. */
    request.pipeline = instance_spec(instance);
    request.instance = instance;
    request.is_suspect = p->pending_ooms > 0 || instance_is_suspect(instance, p->in->wall_ms);
    request.is_prime_suspect = instance_is_prime_suspect(instance, p->pending_ooms, p->in->wall_ms);
    if (spec_pipeline_instances(request.pipeline) > 1) find_siblings(&request, instance);
    int at = placement_choose(&p->placement, &request);
    request.pipeline = instance_fallback_spec(instance);
    if (at < 0 && request.pipeline != NULL) at = placement_choose(&p->placement, &request);
    if (at >= 0) planner_move_to(p, cmd, instance, p->placement.candidates[at].worker, reason);
    return at >= 0;
}

void planner_move(struct planner *p, struct command *cmd, const struct instance *instance, const struct worker *stay,
                  const struct worker *avoid, enum move_reason reason)
{
    bool should_leave = dependencies_missing(instance, stay) != NULL;
    if (should_leave && place_and_move(p, cmd, instance, (struct placement_request){.avoid = avoid}, reason)) return;
    (void)place_and_move(p, cmd, instance, (struct placement_request){.stay = stay, .avoid = avoid}, reason);
}

/* Prefers workers that have not failed as this instance's standby, and then the worker that failed longest ago. */
bool planner_standby(struct planner *p, const struct instance *instance)
{
    const struct text_list *failed = &instance->standby.failed_workers;
    bool *allowed = mem_zalloc_array(p->placement.count + 1, sizeof *allowed), is_placed = false;
    struct placement_request request = {.allowed = allowed, .primary = instance->current.worker};
    for (uint32_t retried = 0; retried <= failed->count && !is_placed; retried++) {
        for (uint32_t i = 0; i < p->placement.count; i++) {
            allowed[i] = true;
            for (uint32_t k = retried; k < failed->count; k++)
                allowed[i] &= strcmp(failed->items[k], p->placement.candidates[i].worker->id) != 0;
        }
        is_placed = place_and_move(p, planner_moves(p), instance, request, MOVE_STANDBY);
    }
    free(allowed);
    return is_placed;
}

void planner_standby_among(struct planner *p, const struct instance *instance, const bool *allowed)
{
    struct placement_request request = {.allowed = allowed, .primary = instance->current.worker};
    (void)place_and_move(p, planner_moves(p), instance, request, MOVE_STANDBY);
}

void planner_move_among(struct planner *p, struct command *cmd, const struct instance *instance, const bool *allowed,
                        const char *connector)
{
    (void)place_and_move(p, cmd, instance,
                         (struct placement_request){.allowed = allowed, .failed_connector = connector},
                         MOVE_CONNECTOR_FAILURE);
}
