/* Load balancing. A manual rebalance immediately evens out the workers to within one primary. Standbys do not count.
 *
 * Automatic rebalancing corrects only lasting imbalances, such as a new or recovered worker. A move loses no
 * acknowledged messages, but it transfers state and drops QoS 0 messages for a few milliseconds. Moves are therefore
 * limited:
 * - A pipeline or feed with a clean session or any QoS 0 input so far stays where it is.
 * - The target worker and the pipeline must have been stable for `balance_after_ms`.
 * - The source's load must exceed the target's resulting load by 25%. This margin prevents moves after small changes.
 * - Moves run in small batches, and each batch waits for the previous one.
 * - The target must reach the pipeline's connectors before the source is stopped (instance_must_reach). */
#include <stdlib.h>

#include "common/base/mem.h"
#include "coordinator/control/plan/planner.h"
#include "coordinator/control/state/sharing.h"

#define MIN_LOAD_RATIO 1.25
#define MOVES_AT_A_TIME 10u
#define CHECK_INTERVAL_MS 10000u
#define CHECK_WINDOW_MS 1000u
/* After a worker fails to reach a connector, automatic rebalancing gives it no pipelines with that connector for this
 * long. */
#define UNREACHABLE_MS 3600000u

struct balance {
    struct planner *p;
    struct list **cursors; /* The next instance to consider on each candidate, or NULL when done. */
    double min_load_ratio; /* A move requires the source's load to exceed the target's resulting load by this factor. */
    uint64_t steady_ms; /* Skip workers and instances that changed within this time. 0 disables the check. */
    uint32_t moves_max;
    bool may_lose_inputs; /* The user has requested the moves. */
};

static bool is_steady(const struct balance *b, uint64_t since_ms)
{
    uint64_t wall_ms = b->p->in->wall_ms;
    return b->steady_ms == 0 || (wall_ms >= since_ms && wall_ms - since_ms >= b->steady_ms);
}

static bool is_eligible_target(const struct balance *b, const struct worker *worker)
{
    return worker_is_ready(worker) && is_steady(b, worker->joined_at_ms) && is_steady(b, worker->status_since_ms);
}

static struct placement_candidate *heaviest(const struct balance *b)
{
    struct placement_candidate *best = NULL;
    for (uint32_t i = 0; i < b->p->placement.count; i++) {
        struct placement_candidate *candidate = &b->p->placement.candidates[i];
        if (b->cursors[i] == NULL) continue;
        if (best == NULL || placement_score(candidate) > placement_score(best)) best = candidate;
    }
    return best;
}

static bool is_movable(const struct balance *b, const struct instance *instance)
{
    const char *affinity = instance_spec(instance)->worker_affinity;
    bool is_pinned = affinity != NULL && strcmp(affinity, instance->current.worker->id) == 0;
    bool is_stable =
        instance->status == INSTANCE_RUNNING && instance->target.worker == NULL && instance->roll == ROLL_NONE;
    return is_stable && !is_pinned && is_steady(b, instance->since_ms) &&
           (b->may_lose_inputs || !sharing_has_volatile_inputs(instance));
}

static const struct instance *next_movable(struct balance *b, const struct placement_candidate *from)
{
    struct list **cursor = &b->cursors[from - b->p->placement.candidates];
    while (*cursor != NULL && *cursor != &from->worker->assigned) {
        const struct instance *instance = container_of(*cursor, struct instance, current.node);
        *cursor = (*cursor)->next;
        if (is_movable(b, instance)) return instance;
    }
    *cursor = NULL;
    return NULL;
}

static bool has_replica(const struct worker *worker, const struct instance *instance)
{
    const struct group *group = instance->group;
    for (uint32_t i = 0; spec_pipeline_instances(instance_spec(instance)) > 1 && i < group->instances.count; i++) {
        const struct instance *other = group->instances.items[i];
        if (other->pipeline == instance->pipeline && other != instance &&
            (other->current.worker == worker || other->target.worker == worker))
            return true;
    }
    return false;
}

/* Returns the best target for the instance, or NULL if a move would not improve the balance enough. */
static struct placement_candidate *find_target(const struct balance *b, const struct placement_candidate *from,
                                               const struct instance *instance)
{
    struct placement_candidate *best = NULL;
    for (uint32_t i = 0; i < b->p->placement.count; i++) {
        struct placement_candidate *candidate = &b->p->placement.candidates[i];
        if (candidate == from || placement_obstacle(candidate, instance_spec(instance)) != PLACEMENT_FREE) continue;
        /* An older worker cannot read the state, and a newer one may have no worker for its standby. */
        if (candidate->standby_protocol != from->standby_protocol) continue;
        if (best != NULL && placement_score(candidate) >= placement_score(best)) continue;
        if (!is_eligible_target(b, candidate->worker) || has_replica(candidate->worker, instance)) continue;
        if (dependencies_move_obstacle(instance, candidate->worker) != NULL) continue;
        if (placement_unreachable_connector(&b->p->placement, candidate,
                                            &(struct placement_request){.instance = instance}) == NULL)
            best = candidate;
    }
    if (best == NULL) return NULL;
    struct placement_candidate after = *best;
    after.load++;
    return placement_score(from) > b->min_load_ratio * placement_score(&after) ? best : NULL;
}

static void add_balancing_moves(struct balance *b)
{
    struct placement_candidate *from;
    struct command *cmd = planner_moves(b->p);
    uint32_t moves = 0;
    while (moves < b->moves_max && (from = heaviest(b)) != NULL) {
        const struct instance *instance = next_movable(b, from);
        if (instance == NULL) continue; /* next_movable cleared the cursor, so this worker is not chosen again. */
        struct placement_candidate *to = find_target(b, from, instance);
        if (to == NULL) {
            /* If an instance without placement constraints has no better target, skip the rest of this worker's
             * instances. */
            const struct spec_pipeline *pipeline = instance_spec(instance);
            if (pipeline->worker_selector.count == 0 && spec_pipeline_instances(pipeline) <= 1 &&
                list_is_empty(&b->p->in->control->missing_dependencies))
                b->cursors[from - b->p->placement.candidates] = NULL;
            continue;
        }
        planner_move_to(b->p, cmd, instance, to->worker, MOVE_REBALANCE);
        from->load--;
        to->load++;
        moves++;
    }
}

static void balance(struct balance *b)
{
    const struct placement *placement = &b->p->placement;
    b->cursors = mem_zalloc_array(placement->count, sizeof(struct list *));
    for (uint32_t i = 0; i < placement->count; i++)
        if (worker_is_ready(placement->candidates[i].worker))
            b->cursors[i] = placement->candidates[i].worker->assigned.next;
    add_balancing_moves(b);
    free(b->cursors);
}

struct command *plan_rebalance(const struct plan_input *in)
{
    struct command_list list = {0};
    struct planner p = {.in = in, .out = &list};
    placement_init(&p.placement, in->control, in->wall_ms);
    /* Past connection failures do not count, because each target must reach the connectors before it takes over. */
    p.placement.unreachable_ms = 0;
    balance(
        &(struct balance){.p = &p, .min_load_ratio = 1, .moves_max = in->policy->moves_max, .may_lose_inputs = true});
    planner_finish(&p);
    struct command *cmd = list.count == 0 ? NULL : list.items[0];
    free(list.items);
    return cmd;
}

/* Cheap precheck. True if a move from the most loaded to the least loaded worker would be worthwhile. */
static bool is_uneven(const struct balance *b)
{
    double most = 0, least = -1;
    MAP_EACH (entry, &b->p->in->control->workers) {
        const struct worker *worker = entry->value;
        double cores = worker->cpu_cores == 0 ? 1 : worker->cpu_cores;
        if (!worker_is_ready(worker)) continue;
        uint32_t primaries = worker_pipelines(worker);
        if (primaries / cores > most) most = primaries / cores;
        if (is_eligible_target(b, worker) && (least < 0 || (primaries + 1) / cores < least))
            least = (primaries + 1) / cores;
    }
    return least >= 0 && most > b->min_load_ratio * least;
}

void plan_balance(struct planner *p)
{
    const struct plan_input *in = p->in;
    struct balance b = {.p = p,
                        .min_load_ratio = MIN_LOAD_RATIO,
                        .steady_ms = in->policy->balance_after_ms,
                        .moves_max = MOVES_AT_A_TIME};
    /* Check only periodically, to limit the cost of an imbalance that cannot be fixed. */
    bool is_time = b.steady_ms != 0 && in->wall_ms % CHECK_INTERVAL_MS < CHECK_WINDOW_MS;
    if (is_time && p->out->count == 0 && p->moves == NULL && in->control->migrations_open == 0 && is_uneven(&b)) {
        planner_placement(p)->unreachable_ms = UNREACHABLE_MS;
        balance(&b);
    }
}
