/* A worker that does not reach a connector, while others may: its pipelines move to who does, as planned moves, so that nothing runs
 * twice. Nobody can ask the network, so one of them goes first. Its target says that it is prepared only if it reaches the connector
 * (instance_must_reach); until then the source stays what it is. Once the first one runs, the others follow at once. When a connector is
 * away for all, nothing moves: who waits for it himself is not tried, and who does not reach it never gets prepared. When it returns,
 * everybody gets the time to find that out. */
#include <stdlib.h>

#include "common/base/mem.h"
#include "coordinator/control/planner.h"

#define PROMPT_MS 1000u                /* who runs so soon after its assignment has not waited for a connector to return */
#define RETURN_MS 2000u                /* twice the pause that a worker makes between two attempts at most */

struct reach {                         /* of one candidate */
    bool is_unreached;                 /* a pipeline waits for it there */
    bool is_reached;                   /* a pipeline that uses it runs there */
    uint64_t proven_at_ms;             /* the last one that was assigned there then runs, and did at once; 0: none */
};
struct planner_reach {                 /* of one connector */
    uint64_t returned_at_ms;           /* a pipeline that had waited for it runs again; 0: none did */
    struct reach by[];                 /* candidate */
};

static bool waits_for(const struct waiting *waiting, const char *connector)
{
    return waiting->connector != NULL && strcmp(waiting->connector, connector) == 0;
}

static struct reach *reach_of(const struct planner *p, struct planner_reach *reach, const struct worker *worker)
{
    const struct placement_candidate *candidate = placement_find(&p->placement, worker);
    return candidate == NULL ? NULL : &reach->by[candidate - p->placement.candidates];
}

static void look_at(const struct planner *p, struct planner_reach *reach, const struct instance *other, const char *connector)
{
    struct reach *here = reach_of(p, reach, other->current.worker), *there = reach_of(p, reach, other->target.worker);
    if (there != NULL) there->is_unreached |= waits_for(&other->target.waiting, connector);
    if (here == NULL) return;
    here->is_unreached |= waits_for(&other->current.waiting, connector);
    if (other->status != INSTANCE_RUNNING) return;
    here->is_reached = true;
    bool is_prompt = other->since_ms - other->assigned_at_ms <= PROMPT_MS;
    if (is_prompt && other->assigned_at_ms > here->proven_at_ms) here->proven_at_ms = other->assigned_at_ms;
    if (!is_prompt && other->since_ms > reach->returned_at_ms) reach->returned_at_ms = other->since_ms;
}

/* By candidate. A connector of the cluster is the same for all that use it, and looked at once in a plan; one that a program declares
 * itself is it only for the replicas of its pipeline, and the caller frees *own. */
static struct planner_reach *look(struct planner *p, const struct instance *instance, const char *connector, struct planner_reach **own)
{
    bool is_shared = instance_uses(instance, connector);
    struct planner_reach *reach = is_shared ? map_get_cstr(&p->reached, connector) : NULL;
    *own = NULL;
    if (reach != NULL) return reach;
    reach = mem_zalloc(sizeof *reach + p->placement.count * sizeof reach->by[0]);
    if (is_shared) {
        (void)map_put_cstr(&p->reached, connector, reach);
        MAP_EACH(entry, &p->in->control->instances)
            if (instance_uses(entry->value, connector)) look_at(p, reach, entry->value, connector);
    } else {
        const struct group *group = instance->group;
        *own = reach;
        for (uint32_t i = 0; i < group->instances.count; i++)
            if (group->instances.items[i]->pipeline == instance->pipeline) look_at(p, reach, group->instances.items[i], connector);
    }
    return reach;
}

static void take_longer(const struct instance **longest, uint64_t *since_ms, const struct instance *instance, const struct waiting *waiting,
                        const char *connector)
{
    if (!waits_for(waiting, connector) || (*longest != NULL && waiting->since_ms >= *since_ms)) return;
    *longest = instance;
    *since_ms = waiting->since_ms;
}

static const struct instance *longest_waiting(const struct worker *here, const char *connector)
{
    const struct instance *longest = NULL;
    uint64_t since_ms = 0;
    LIST_EACH(node, &here->assigned) {
        const struct instance *other = container_of(node, struct instance, current.node);
        take_longer(&longest, &since_ms, other, &other->current.waiting, connector);
    }
    if (longest != NULL) return longest;
    LIST_EACH(node, &here->incoming) {
        const struct instance *other = container_of(node, struct instance, target.node);
        take_longer(&longest, &since_ms, other, &other->target.waiting, connector);
    }
    return longest;
}

/* Who has waited here for the connector longest goes first; its back-off is that of all. Looked for once in a plan. */
static bool goes_first(struct planner *p, const struct instance *instance, const struct worker *here, const char *connector)
{
    const struct instance **first = map_get_cstr(&p->first, connector);
    if (first == NULL) {
        first = mem_zalloc_array(p->placement.count, sizeof *first);
        (void)map_put_cstr(&p->first, connector, first);
    }
    ptrdiff_t at = placement_find(&p->placement, here) - p->placement.candidates;
    if (first[at] == NULL) first[at] = longest_waiting(here, connector);
    return first[at] == instance;
}

struct search {                        /* for a worker that reaches what `instance` waits for */
    struct planner *planner;
    const struct instance *instance;
    const struct waiting *waiting;
    const struct worker *here;         /* where it waits */
    const struct planner_reach *reach;
};

/* Another pipeline was assigned there after this one began to wait, and ran at once. */
static bool is_proven(const struct search *s, uint32_t candidate)
{
    return s->reach->by[candidate].proven_at_ms >= s->waiting->since_ms;
}

/* A try on the worker of its standby ends that. Not so soon: the trouble may be the beginning of the end of its own worker. */
static bool is_spared(const struct search *s, const struct worker *worker)
{
    uint64_t outage_ms = s->planner->in->policy->outage_ms;
    bool is_standby = s->instance->standby.is_in_sync && s->instance->standby.worker == worker;
    return is_standby && !planner_is_past(s->planner, s->instance->current.waiting.since_ms + outage_ms, 2 * outage_ms);
}

/* Nobody knows. A pipeline that still is at `here` asks before it moves; one that has nowhere to go back to is not sent where it was tried in
 * vain lately. */
static bool is_worth_a_try(const struct search *s, uint32_t candidate)
{
    const struct placement *placement = &s->planner->placement;
    const struct placement_candidate *there = &placement->candidates[candidate];
    bool is_hopeless = s->reach->by[candidate].is_unreached && !s->reach->by[candidate].is_reached;
    bool can_ask = s->instance->current.worker == s->here;
    uint64_t tried_at_ms = worker_unreached_at_ms(there->worker, s->instance, s->waiting->connector);
    bool is_doubtful = there->is_unsteady || placement_is_recent(placement, tried_at_ms, PLACEMENT_REACHED_MS);
    return !is_hopeless && !is_spared(s, there->worker) && (can_ask || !is_doubtful);
}

/* Marks the candidates of which it is true, but for `here`. Returns whether there are any. */
static bool mark(const struct search *s, bool *may_go, bool (*is_true)(const struct search *s, uint32_t candidate))
{
    bool is_any = false;
    for (uint32_t i = 0; i < s->planner->placement.count; i++) {
        may_go[i] = s->planner->placement.candidates[i].worker != s->here && is_true(s, i);
        is_any |= may_go[i];
    }
    return is_any;
}

/* Others reach the connector from `here`, or it has just returned and everybody is finding that out. */
static bool is_no_matter_of_the_worker(const struct search *s)
{
    bool has_returned = s->reach->returned_at_ms != 0 && s->planner->in->wall_ms < s->reach->returned_at_ms + RETURN_MS;
    return has_returned || s->reach->by[placement_find(&s->planner->placement, s->here) - s->planner->placement.candidates].is_reached;
}

/* Another pipeline already left this worker for the same connector: do not wait for the full delay again. */
static bool has_forerunner(const struct search *s)
{
    return worker_unreached_at_ms(s->here, s->instance, s->waiting->connector) >= s->waiting->since_ms;
}

/* A try ends the standby of what runs before an update, and as a rule the broker is away for all: that is left to the last third of its time. */
static bool may_try(const struct search *s)
{
    uint64_t stuck_ms = s->planner->in->policy->stuck_ms;
    return !instance_is_former_followed(s->instance) || planner_is_past(s->planner, s->instance->rolled_at_ms + stuck_ms * 2 / 3, 2 * stuck_ms);
}

static void move(const struct search *s, bool is_due)
{
    struct planner *p = s->planner;
    if (is_no_matter_of_the_worker(s)) return;
    bool *may_go = mem_zalloc_array(p->placement.count, sizeof *may_go);
    if (mark(s, may_go, is_proven)) {
        is_due |= has_forerunner(s);
    } else {
        (void)mark(s, may_go, is_worth_a_try);
        is_due = is_due && may_try(s) && goes_first(p, s->instance, s->here, s->waiting->connector);
    }
    if (is_due) planner_move_among(p, planner_moves(p), s->instance, may_go, s->waiting->connector);
    free(may_go);
}

void plan_unreached(struct planner *p, const struct instance *instance, bool is_due)
{
    bool is_target = instance->target.worker != NULL;
    const struct assignment *assignment = is_target ? &instance->target : &instance->current;
    const char *connector = assignment->waiting.connector;
    struct planner_reach *own;
    if (connector == NULL) return;
    move(&(struct search){ .planner = p, .instance = instance, .waiting = &assignment->waiting, .here = assignment->worker,
                           .reach = look(p, instance, connector, &own) }, is_due);
    free(own);
}
