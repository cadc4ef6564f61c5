/* Moves standbys and feeds away from workers that lack a secret, a file or a library.
 *
 * Only a worker with an assignment checks the dependencies, so the planner must try the other workers in turn. A
 * standby gives way only to a worker on which fewer pipelines are known to be blocked. Each process is therefore tried
 * once, and the standby ends up on one of the best workers. */
#include <stdlib.h>

#include "common/base/mem.h"
#include "coordinator/control/plan/planner.h"
#include "coordinator/control/state/sharing.h"

bool plan_dependencies_have_new_worker(const struct planner *p, const struct instance *instance)
{
    if (instance->missing.count == 0) return false;
    MAP_EACH (entry, &p->in->control->workers) {
        const struct worker *worker = entry->value;
        if (worker_is_ready(worker) && worker->status_since_ms > instance->since_ms &&
            worker->status_since_ms <= p->in->wall_ms)
            return true;
    }
    return false;
}

/* True if the member cannot run on the worker of its feed, but the standby has confirmed that it can run there. */
static bool is_better_off_on_standby(const struct instance *member)
{
    const struct instance *carrier = instance_host(member);
    return instance_is_member(member) && instance_error(member) != NULL &&
           dependencies_missing(member, carrier->current.worker) != NULL && carrier->standby.is_in_sync &&
           member->standby.seq != 0 && dependencies_standby_obstacle(member) == NULL;
}

/* Moves a feed to its standby, unless that would stop another member or lose inputs. */
static bool move_to_standby(struct planner *p, const struct instance *carrier)
{
    const struct worker *worker = carrier->standby.worker;
    if (sharing_has_volatile_inputs(carrier)) return false;
    if (!worker_is_ready(worker) || dependencies_move_obstacle(carrier, worker) != NULL) return false;
    if (planner_is_past(p, carrier->retry_at_ms, 2 * PLANNER_RETRY_MS_MAX) && planner_can_add_move(p, planner_moves(p)))
        planner_move_to(p, planner_moves(p), carrier, worker, MOVE_REBALANCE);
    return true;
}

/* A working standby must not give way to a worker that has just joined, or that has failed as a standby since. */
static bool is_worth_trying(const struct planner *p, const struct standby *standby, const struct worker *worker)
{
    bool has_failed =
        text_list_has(&standby->failed_workers, worker->id) && worker->joined_at_ms <= standby->retry_at_ms;
    return !has_failed && planner_is_past(p, worker->joined_at_ms + WORKER_STABLE_MS, 2 * WORKER_STABLE_MS);
}

static void replace_standby(struct planner *p, const struct instance *host)
{
    uint32_t blocked = dependencies_count_blocked(host, host->standby.worker);
    bool *allowed = mem_zalloc_array(p->placement.count + 1, sizeof *allowed);
    for (uint32_t i = 0; i < p->placement.count; i++) {
        const struct worker *worker = p->placement.candidates[i].worker;
        allowed[i] = is_worth_trying(p, &host->standby, worker) && dependencies_count_blocked(host, worker) < blocked;
    }
    planner_standby_among(p, host, allowed);
    free(allowed);
}

/* True if the standby has checked all pipelines, and no move, update or loss is in progress. */
static bool is_settled(struct planner *p, const struct instance *host)
{
    if (host->standby.worker == NULL || host->standby.seq == 0 || !instance_runs_undisturbed(host)) return false;
    const struct placement *placement = planner_placement(p);
    return worker_is_ready(host->current.worker) && !placement_is_excluded(placement, host->current.worker) &&
           !placement_is_excluded(placement, host->standby.worker);
}

void plan_dependencies(struct planner *p)
{
    OWNED(map) planned = {0}; /* Contains the ids of hosts. */
    LIST_EACH (node, &p->in->control->missing_dependencies) {
        const struct instance *instance = container_of(node, struct instance, missing_node);
        const struct instance *host = instance_host(instance);
        /* A pipeline that has never run probably has a mistyped reference, which no other worker can resolve. */
        bool needs_other_standby = instance->has_run && dependencies_standby_obstacle(instance) != NULL;
        if (!needs_other_standby && !is_better_off_on_standby(instance)) continue;
        if (map_get_cstr(&planned, host->pipeline_id) != NULL || !is_settled(p, host)) continue;
        if (needs_other_standby)
            replace_standby(p, host);
        else if (!move_to_standby(p, host))
            continue;
        (void)map_put_cstr(&planned, host->pipeline_id, p);
    }
}
