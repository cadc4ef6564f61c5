/* Moves pipelines off a worker that cannot reach a connector. These are planned moves, so no input is processed twice.
 *
 * One pipeline goes first as a probe. Its source is stopped only after the target has reached the connector
 * (instance_must_reach). Once the probe is running, the other pipelines follow immediately.
 *
 * If the connector is down for all workers, no probe succeeds and nothing moves. After the connector recovers, probing
 * pauses so that all workers have time to reconnect. */
#include <stdlib.h>

#include "common/base/mem.h"
#include "coordinator/control/plan/planner.h"

/* An instance that started within this time of its assignment did not wait for a connector. */
#define PROMPT_MS 1000u
#define RECOVERY_MS 2000u /* Pause after a connector recovers. Twice the workers' maximum reconnect delay. */

struct reach { /* Reachability of a connector from one worker. */
    bool is_unreachable; /* A pipeline on this worker is waiting for the connector. */
    bool is_reachable; /* A running pipeline on this worker uses the connector. */
    uint64_t proven_at_ms; /* Latest assignment time of a pipeline that started promptly on this worker, or 0. */
};
struct planner_reach { /* Reachability of a connector from all workers. */
    uint64_t recovered_at_ms; /* Latest time at which a waiting pipeline started running, or 0. */
    struct reach by_candidate[]; /* Indexed by candidate. */
};

static bool waits_for(const struct waiting *waiting, const char *connector)
{
    return waiting->connector != NULL && strcmp(waiting->connector, connector) == 0;
}

static struct reach *reach_of(const struct planner *p, struct planner_reach *reach, const struct worker *worker)
{
    const struct placement_candidate *candidate = placement_find(&p->placement, worker);
    return candidate == NULL ? NULL : &reach->by_candidate[candidate - p->placement.candidates];
}

static void add_observation(const struct planner *p, struct planner_reach *reach, const struct instance *other,
                            const char *connector)
{
    struct reach *here = reach_of(p, reach, other->current.worker), *there = reach_of(p, reach, other->target.worker);
    if (there != NULL) there->is_unreachable |= waits_for(&other->target.waiting, connector);
    if (here == NULL) return;
    here->is_unreachable |= waits_for(&other->current.waiting, connector);
    if (other->status != INSTANCE_RUNNING) return;
    here->is_reachable = true;
    bool is_prompt = other->since_ms - other->assigned_at_ms <= PROMPT_MS;
    if (is_prompt && other->assigned_at_ms > here->proven_at_ms) here->proven_at_ms = other->assigned_at_ms;
    if (!is_prompt && other->since_ms > reach->recovered_at_ms) reach->recovered_at_ms = other->since_ms;
}

/* Computes the reachability of a connector. The result for a cluster connector is cached for the plan. For a connector
 * declared in the program, only that pipeline's replicas are considered, and the caller must free *own. */
static struct planner_reach *get_reachability(struct planner *p, const struct instance *instance, const char *connector,
                                              struct planner_reach **own)
{
    bool is_shared = instance_uses(instance, connector);
    struct planner_reach *reach = is_shared ? map_get_cstr(&p->reachability, connector) : NULL;
    *own = NULL;
    if (reach != NULL) return reach;
    reach = mem_zalloc(sizeof *reach + p->placement.count * sizeof reach->by_candidate[0]);
    if (is_shared) {
        (void)map_put_cstr(&p->reachability, connector, reach);
        MAP_EACH (entry, &p->in->control->instances)
            if (instance_uses(entry->value, connector)) add_observation(p, reach, entry->value, connector);
    } else {
        const struct group *group = instance->group;
        *own = reach;
        if (instance_is_carrier(instance)) add_observation(p, reach, instance, connector);
        for (uint32_t i = 0; !instance_is_carrier(instance) && i < group->instances.count; i++)
            if (group->instances.items[i]->pipeline == instance->pipeline)
                add_observation(p, reach, group->instances.items[i], connector);
    }
    return reach;
}

static void update_longest(const struct instance **longest, uint64_t *since_ms, const struct instance *instance,
                           const struct waiting *waiting, const char *connector)
{
    if (!waits_for(waiting, connector) || (*longest != NULL && waiting->since_ms >= *since_ms)) return;
    *longest = instance;
    *since_ms = waiting->since_ms;
}

static const struct instance *longest_waiting(const struct worker *here, const char *connector)
{
    const struct instance *longest = NULL;
    uint64_t since_ms = 0;
    LIST_EACH (node, &here->assigned) {
        const struct instance *other = container_of(node, struct instance, current.node);
        update_longest(&longest, &since_ms, other, &other->current.waiting, connector);
    }
    if (longest != NULL) return longest;
    LIST_EACH (node, &here->incoming) {
        const struct instance *other = container_of(node, struct instance, target.node);
        update_longest(&longest, &since_ms, other, &other->target.waiting, connector);
    }
    return longest;
}

/* True if the instance has waited longest for the connector on this worker. Only that instance probes, so its backoff
 * applies to all. The result is cached for the plan. */
static bool is_probe_instance(struct planner *p, const struct instance *instance, const struct worker *here,
                              const char *connector)
{
    const struct instance **first = map_get_cstr(&p->longest_waiting, connector);
    if (first == NULL) {
        first = mem_zalloc_array(p->placement.count, sizeof *first);
        (void)map_put_cstr(&p->longest_waiting, connector, first);
    }
    ptrdiff_t at = placement_find(&p->placement, here) - p->placement.candidates;
    if (first[at] == NULL) first[at] = longest_waiting(here, connector);
    return first[at] == instance;
}

struct search { /* A search for a worker that can reach the connector that `instance` is waiting for. */
    struct planner *planner;
    const struct instance *instance;
    const struct waiting *waiting;
    const struct worker *here; /* The worker on which the instance is waiting. */
    const struct planner_reach *reach;
};

/* True if another pipeline connected promptly from the candidate after this instance began to wait. */
static bool is_proven(const struct search *s, uint32_t candidate)
{
    return s->reach->by_candidate[candidate].proven_at_ms >= s->waiting->since_ms;
}

/* A move to the standby's worker leaves the pipeline without a standby for a while. Avoid that early in an outage,
 * because the broker may only be restarting. */
static bool is_protected_standby(const struct search *s, const struct worker *worker)
{
    uint64_t outage_ms = s->planner->in->policy->outage_ms;
    bool is_standby = s->instance->standby.is_in_sync && s->instance->standby.worker == worker;
    return is_standby && !planner_is_past(s->planner, s->instance->current.waiting.since_ms + outage_ms, 2 * outage_ms);
}

/* True if a candidate with unproven reachability should be tried. An instance that has no source to return to skips
 * unstable workers and those that recently failed to connect. So does one whose state would lose its standby. */
static bool is_probe_candidate(const struct search *s, uint32_t candidate)
{
    const struct placement *placement = &s->planner->placement;
    const struct placement_candidate *there = &placement->candidates[candidate];
    bool is_known_unreachable =
        s->reach->by_candidate[candidate].is_unreachable && !s->reach->by_candidate[candidate].is_reachable;
    bool costs_standby = instance_is_processing(s->instance) && s->instance->standby.worker == there->worker;
    bool can_probe = s->instance->current.worker == s->here && !costs_standby;
    uint64_t tried_at_ms = worker_unreachable_at_ms(there->worker, s->instance, s->waiting->connector);
    bool is_doubtful = there->is_unsteady || placement_is_recent(placement, tried_at_ms, PLACEMENT_UNREACHABLE_MS);
    return !is_known_unreachable && !is_protected_standby(s, there->worker) && (can_probe || !is_doubtful);
}

/* Marks the candidates, other than the waiting worker, that satisfy `predicate`. Returns true if there are any. */
static bool mark_candidates(const struct search *s, bool *allowed,
                            bool (*predicate)(const struct search *s, uint32_t candidate))
{
    bool is_any = false;
    for (uint32_t i = 0; i < s->planner->placement.count; i++) {
        allowed[i] = s->planner->placement.candidates[i].worker != s->here && predicate(s, i);
        is_any |= allowed[i];
    }
    return is_any;
}

/* True if a move is unlikely to help, because other pipelines reach the connector from this worker or it has just
 * recovered. */
static bool is_unrelated_to_worker(const struct search *s)
{
    bool has_recovered =
        s->reach->recovered_at_ms != 0 && s->planner->in->wall_ms < s->reach->recovered_at_ms + RECOVERY_MS;
    return has_recovered ||
           s->reach->by_candidate[placement_find(&s->planner->placement, s->here) - s->planner->placement.candidates]
               .is_reachable;
}

/* True if another pipeline already left this worker because of the same connector. The initial delay is then
 * skipped. */
static bool has_earlier_move(const struct search *s)
{
    return worker_unreachable_at_ms(s->here, s->instance, s->waiting->connector) >= s->waiting->since_ms;
}

/* A probe would cancel the initial sync of a standby, and would drop a standby that awaits its renewal. */
static bool may_probe(const struct instance *instance)
{
    const struct standby *standby = &instance->standby;
    return standby->worker == NULL || (standby->is_in_sync && !instance_standby_is_outdated(instance));
}

static void move(const struct search *s, bool is_due)
{
    struct planner *p = s->planner;
    if (is_unrelated_to_worker(s)) return;
    bool *allowed = mem_zalloc_array(p->placement.count, sizeof *allowed);
    if (mark_candidates(s, allowed, is_proven)) {
        is_due |= has_earlier_move(s);
    } else {
        (void)mark_candidates(s, allowed, is_probe_candidate);
        is_due = is_due && may_probe(s->instance) && is_probe_instance(p, s->instance, s->here, s->waiting->connector);
    }
    if (is_due) planner_move_among(p, planner_moves(p), s->instance, allowed, s->waiting->connector);
    free(allowed);
}

void plan_unreachable(struct planner *p, const struct instance *instance, bool is_due)
{
    bool is_target = instance->target.worker != NULL;
    const struct assignment *assignment = is_target ? &instance->target : &instance->current;
    const char *connector = assignment->waiting.connector;
    struct planner_reach *own;
    if (connector == NULL) return;
    move(&(struct search){.planner = p,
                          .instance = instance,
                          .waiting = &assignment->waiting,
                          .here = assignment->worker,
                          .reach = get_reachability(p, instance, connector, &own)},
         is_due);
    free(own);
}
