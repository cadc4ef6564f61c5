/* Worker selection. Each decision is a linear scan of a dense array, which takes a few microseconds for a thousand
 * workers. */
#include "coordinator/control/plan/placement.h"

#include <stdlib.h>

#include "common/base/mem.h"
#include "coordinator/control/state/copies.h"
#include "coordinator/control/state/dependencies.h"
#include "coordinator/control/state/formats.h"

const char *placement_obstacle_text(enum placement_obstacle obstacle)
{
    switch (obstacle) {
    case PLACEMENT_FREE: return "";
    case PLACEMENT_REGISTERING: return "registering";
    case PLACEMENT_DRAINING: return "draining";
    case PLACEMENT_UNHEALTHY: return "unhealthy";
    case PLACEMENT_DEAD: return "dead";
    case PLACEMENT_LABELS: return "labels do not match";
    case PLACEMENT_FULL: return "full";
    case PLACEMENT_FLAPPING: return "flapping";
    case PLACEMENT_OLDER: return "its version of perun is too old to read the state";
    }
    UNREACHABLE();
}

static int compare_candidates(const void *a, const void *b)
{
    return strcmp(((const struct placement_candidate *)a)->worker->id,
                  ((const struct placement_candidate *)b)->worker->id);
}

static void hold_back_flapping(struct placement *p)
{
    bool has_stable = false;
    for (uint32_t i = 0; i < p->count; i++) {
        const struct placement_candidate *candidate = &p->candidates[i];
        has_stable |=
            worker_is_ready(candidate->worker) && !candidate->is_excluded && !worker_is_flapping(candidate->worker);
    }
    for (uint32_t i = 0; i < p->count; i++)
        p->candidates[i].is_held_back = has_stable && worker_is_flapping(p->candidates[i].worker);
}

bool placement_is_recent(const struct placement *p, uint64_t at_ms, uint64_t span_ms)
{
    return at_ms != 0 && p->wall_ms >= at_ms && p->wall_ms - at_ms < span_ms;
}

static void add_wait(struct placement *p, const struct instance *instance, const struct worker *worker,
                     const struct waiting *waiting)
{
    struct placement_candidate *candidate = waiting->connector == NULL ? NULL : placement_find(p, worker);
    if (candidate == NULL || !instance_uses(instance, waiting->connector)) return;
    for (uint32_t i = 0; i < candidate->waits.count; i++) {
        if (strcmp(candidate->waits.items[i]->connector, waiting->connector) != 0) continue;
        if (waiting->since_ms < candidate->waits.items[i]->since_ms) candidate->waits.items[i] = waiting;
        return;
    }
    candidate->waits.items =
        mem_realloc_array(candidate->waits.items, candidate->waits.count + 1, sizeof(struct waiting *));
    candidate->waits.items[candidate->waits.count++] = waiting;
}

static void find_waits(struct placement *p, const struct control *c)
{
    LIST_EACH (node, &c->attention) {
        const struct instance *instance = container_of(node, struct instance, attention);
        if (!instance_is_source_gone(instance))
            add_wait(p, instance, instance->current.worker, &instance->current.waiting);
        add_wait(p, instance, instance->target.worker, &instance->target.waiting);
    }
}

void placement_init(struct placement *p, const struct control *c, uint64_t wall_ms)
{
    *p = (struct placement){.candidates = mem_zalloc_array(c->workers.count, sizeof *p->candidates),
                            .control = c,
                            .wall_ms = wall_ms,
                            .unreachable_ms = PLACEMENT_UNREACHABLE_MS};
    MAP_EACH (entry, &c->workers) {
        const struct worker *worker = entry->value;
        bool has_just_recovered = worker->lost_at_ms != 0 && !worker->was_loss_planned &&
                                  placement_is_recent(p, worker->status_since_ms, PLACEMENT_STEADY_MS);
        p->candidates[p->count++] =
            (struct placement_candidate){.worker = worker,
                                         .standby_protocol = version_formats(worker->version).standby,
                                         .load = worker_load(worker),
                                         .standbys = worker->standbys_count,
                                         .is_unsteady = has_just_recovered};
    }
    for (uint32_t i = 1; i < p->count; i++)
        p->has_mixed_protocols |= p->candidates[i].standby_protocol != p->candidates[0].standby_protocol;
    if (p->count > 1) qsort(p->candidates, p->count, sizeof *p->candidates, compare_candidates);
    hold_back_flapping(p);
    find_waits(p, c);
}

void placement_free(struct placement *p)
{
    for (uint32_t i = 0; i < p->count; i++) free((void *)p->candidates[i].waits.items);
    free(p->candidates);
    free(p->pairs.items);
    map_free(&p->reached);
    map_free(&p->feeds);
    *p = (struct placement){0};
}

struct placement_candidate *placement_find(const struct placement *p, const struct worker *worker)
{
    struct placement_candidate key = {.worker = worker};
    return p->count == 0 || worker == NULL ? NULL
                                           : bsearch(&key, p->candidates, p->count, sizeof key, compare_candidates);
}

void placement_exclude(struct placement *p, const struct worker *worker)
{
    struct placement_candidate *candidate = placement_find(p, worker);
    if (candidate == NULL) return;
    candidate->is_excluded = true;
    hold_back_flapping(p);
}

/* ---- Connector reachability ---- */

bool plan_use_has(const struct plan_use *use, const char *connector)
{
    for (uint32_t i = 0; i < use->count; i++)
        if (strcmp(use->connectors[i], connector) == 0) return true;
    return false;
}

static bool runs_somewhere(struct placement *p, const char *connector)
{
    static char yes, no;
    const char *known = map_get_cstr(&p->reached, connector);
    if (known != NULL) return known == &yes;
    bool is_reached = false;
    MAP_EACH (entry, &p->control->instances) {
        const struct instance *instance = entry->value;
        is_reached |= instance->status == INSTANCE_RUNNING && instance_uses(instance, connector);
    }
    (void)map_put_cstr(&p->reached, connector, is_reached ? &yes : &no);
    return is_reached;
}

static bool is_relevant(struct placement *p, const struct placement_request *request, const char *connector)
{
    bool uses = request->instance != NULL ? instance_uses(request->instance, connector)
                                          : plan_use_has(&request->use, connector);
    return uses && runs_somewhere(p, connector);
}

const char *placement_unreachable_connector(struct placement *p, const struct placement_candidate *candidate,
                                            const struct placement_request *request)
{
    const struct worker *worker = candidate->worker;
    for (uint32_t i = 0; i < candidate->waits.count; i++)
        if (is_relevant(p, request, candidate->waits.items[i]->connector)) return candidate->waits.items[i]->connector;
    for (uint32_t i = 0; i < worker->unreachable_connectors.count; i++) {
        const struct unreachable_connector *record = &worker->unreachable_connectors.items[i];
        bool is_recent = record->declared_by == NULL && placement_is_recent(p, record->at_ms, p->unreachable_ms);
        if (is_recent && is_relevant(p, request, record->connector)) return record->connector;
    }
    return NULL;
}

/* ---- out-of-memory suspects ---- */

static void mark_suspect(struct placement *p, const struct worker *worker, bool is_prime_suspect)
{
    struct placement_candidate *candidate = placement_find(p, worker);
    if (candidate == NULL) return;
    candidate->suspects++;
    candidate->prime_suspects += is_prime_suspect;
}

void placement_mark_suspects(struct placement *p, const struct control *c, uint64_t wall_ms)
{
    if (c->suspects == 0) return;
    MAP_EACH (entry, &c->instances) {
        const struct instance *instance = entry->value;
        if (!instance_is_suspect(instance, wall_ms)) continue;
        bool is_prime_suspect = instance_is_prime_suspect(instance, 0, wall_ms);
        if (instance->target.worker != NULL) mark_suspect(p, instance->target.worker, is_prime_suspect);
        if (instance->current.worker != NULL && !instance_is_source_gone(instance))
            mark_suspect(p, instance->current.worker, is_prime_suspect);
    }
}

bool placement_is_excluded(const struct placement *p, const struct worker *worker)
{
    const struct placement_candidate *candidate = placement_find(p, worker);
    return candidate != NULL && candidate->is_excluded;
}

enum placement_obstacle placement_obstacle(const struct placement_candidate *candidate,
                                           const struct spec_pipeline *pipeline)
{
    const struct worker *worker = candidate->worker;
    switch (worker->status) {
    case WORKER_REGISTERING: return PLACEMENT_REGISTERING;
    case WORKER_DRAINING: return PLACEMENT_DRAINING;
    case WORKER_UNHEALTHY: return PLACEMENT_UNHEALTHY;
    case WORKER_DEAD: return PLACEMENT_DEAD;
    case WORKER_READY: break;
    }
    if (candidate->is_excluded) return PLACEMENT_UNHEALTHY;
    if (candidate->is_held_back) return PLACEMENT_FLAPPING;
    if (!labels_match(&worker->labels, &pipeline->worker_selector)) return PLACEMENT_LABELS;
    return candidate->load - candidate->standbys >= worker->max_pipelines ? PLACEMENT_FULL : PLACEMENT_FREE;
}

static double per_core(const struct placement_candidate *candidate, uint32_t count)
{
    return (double)count / (candidate->worker->cpu_cores == 0 ? 1 : candidate->worker->cpu_cores);
}

double placement_score(const struct placement_candidate *candidate)
{
    return per_core(candidate, candidate->load - candidate->standbys);
}

bool placement_is_crowded(const struct placement *p, const struct placement_candidate *candidate,
                          const struct spec_pipeline *pipeline)
{
    for (uint32_t i = 0; i < p->count; i++) {
        const struct placement_candidate *other = &p->candidates[i];
        if (other->is_unsteady || placement_obstacle(other, pipeline) != PLACEMENT_FREE) continue;
        if (per_core(other, other->load - other->standbys + 2) <= placement_score(candidate)) return true;
    }
    return false;
}

/* ---- Selection ---- */

static void count_siblings(struct placement *p, const struct placement_request *request)
{
    for (uint32_t i = 0; i < request->siblings_count; i++) {
        const struct instance *sibling = request->siblings[i];
        struct placement_candidate *candidate =
            placement_find(p, sibling->target.worker != NULL ? sibling->target.worker : sibling->current.worker);
        if (candidate != NULL) candidate->siblings++;
    }
    for (uint32_t i = 0; i < request->placed_count; i++) p->candidates[request->placed[i]].siblings++;
}

static void count_takeovers(struct placement *p, const struct worker *primary)
{
    for (uint32_t i = 0; i < p->count; i++) p->candidates[i].takeovers = 0;
    LIST_EACH (node, &primary->assigned) {
        const struct instance *instance = container_of(node, struct instance, current.node);
        struct placement_candidate *candidate = placement_find(p, instance->standby.worker);
        if (candidate != NULL) candidate->takeovers++;
    }
    for (uint32_t i = 0; i < p->pairs.count; i++)
        p->pairs.items[i].standby->takeovers += p->pairs.items[i].primary == primary;
}

/* True if the instance can stay on its current worker. Staying needs no spare capacity. */
static bool may_stay(const struct placement_candidate *candidate, const struct placement_request *request)
{
    enum placement_obstacle obstacle = placement_obstacle(candidate, request->pipeline);
    return obstacle == PLACEMENT_FREE || obstacle == PLACEMENT_FULL || obstacle == PLACEMENT_FLAPPING;
}

/* Ranking rules in priority order. The first rule that distinguishes two candidates decides. */
enum rule {
    RULE_VERSION,
    RULE_DEPENDENCIES,
    RULE_AVOID,
    RULE_SUSPECTS,
    RULE_STEADY,
    RULE_REACHES,
    RULE_ZONE,
    RULE_SIBLINGS,
    RULE_LOAD
};

/* Workers with the same `zone` label may fail together. */
static bool shares_zone(const struct worker *worker, const struct worker *other)
{
    const char *zone = other == NULL ? NULL : label_get(&other->labels, "zone"),
               *own = label_get(&worker->labels, "zone");
    return zone != NULL && own != NULL && strcmp(zone, own) == 0;
}

static uint32_t count_blocked(const struct placement *p, const struct placement_candidate *candidate,
                              const struct placement_request *request)
{
    if (request->instance == NULL || list_is_empty(&p->control->missing_dependencies)) return 0;
    return dependencies_count_blocked(request->instance, candidate->worker);
}

/* A negative result prefers `a`. Workers that all lack a dependency take turns, because any of them may get it. */
static int compare_dependencies(const struct placement *p, const struct placement_candidate *a,
                                const struct placement_candidate *b, const struct placement_request *request)
{
    uint32_t blocked_a = count_blocked(p, a, request), blocked_b = count_blocked(p, b, request);
    if (blocked_a != blocked_b || blocked_a == 0) return (int)blocked_a - (int)blocked_b;
    const struct missing_dependency *on_a = dependencies_missing(request->instance, a->worker);
    const struct missing_dependency *on_b = dependencies_missing(request->instance, b->worker);
    if (on_a == NULL || on_b == NULL) return 0;
    return (on_a->reported_ms > on_b->reported_ms) - (on_a->reported_ms < on_b->reported_ms);
}

static bool is_better(struct placement *p, const struct placement_candidate *a, const struct placement_candidate *b,
                      const struct placement_request *request, enum rule *rule)
{
    *rule = RULE_VERSION;
    if (request->instance == NULL && a->standby_protocol != b->standby_protocol)
        return a->standby_protocol > b->standby_protocol;
    int dependencies = compare_dependencies(p, a, b, request);
    *rule = RULE_DEPENDENCIES;
    if (dependencies != 0) return dependencies < 0;
    bool avoid_a = a->worker == request->avoid, avoid_b = b->worker == request->avoid;
    *rule = RULE_AVOID;
    if (avoid_a != avoid_b) return avoid_b;
    *rule = RULE_SUSPECTS;
    if (request->is_suspect && a->suspects != b->suspects) return a->suspects < b->suspects;
    *rule = RULE_STEADY;
    if (a->is_unsteady != b->is_unsteady) return b->is_unsteady;
    *rule = RULE_REACHES;
    if (request->failed_connector != NULL) {
        uint64_t tried_a = worker_unreachable_at_ms(a->worker, request->instance, request->failed_connector);
        uint64_t tried_b = worker_unreachable_at_ms(b->worker, request->instance, request->failed_connector);
        if (tried_a != tried_b) return tried_a < tried_b;
    }
    bool is_unreachable_a = placement_unreachable_connector(p, a, request) != NULL,
         is_unreachable_b = placement_unreachable_connector(p, b, request) != NULL;
    if (is_unreachable_a != is_unreachable_b) return is_unreachable_b;
    bool is_near_a = shares_zone(a->worker, request->primary), is_near_b = shares_zone(b->worker, request->primary);
    *rule = RULE_ZONE;
    if (is_near_a != is_near_b) return is_near_b;
    *rule = RULE_SIBLINGS;
    if (a->siblings != b->siblings) return a->siblings < b->siblings;
    *rule = RULE_LOAD;
    double score_a = request->primary != NULL ? per_core(a, a->takeovers) : placement_score(a);
    double score_b = request->primary != NULL ? per_core(b, b->takeovers) : placement_score(b);
    if (score_a < score_b || score_b < score_a) return score_a < score_b;
    return per_core(a, a->load) < per_core(b, b->load);
}

static bool can_host_standby(const struct placement_candidate *candidate, const struct worker *source)
{
    return candidate->worker != source && candidate->load < candidate->worker->max_pipelines &&
           candidate->syncs_to < PLACEMENT_SYNCS_MAX;
}

/* Returns the worker that would send the instance's state, or NULL if there is none or all workers can read it. */
static const struct placement_candidate *find_source(const struct placement *p, const struct placement_request *request)
{
    const struct instance *instance = request->instance != NULL ? request->instance : request->updated;
    if (instance == NULL || !p->has_mixed_protocols) return NULL;
    const struct worker *source = copies_source(p->control, instance_host(instance));
    if (source == NULL && instance->reshard == RESHARD_SUCCESSOR)
        source = group_newest_source(p->control, instance->group, instance_spec(instance)->name);
    return placement_find(p, source);
}

static bool reads_state_of(const struct placement_candidate *candidate, const struct placement_candidate *source)
{
    return source == NULL || candidate->standby_protocol >= source->standby_protocol;
}

static struct placement_candidate *choose(struct placement *p, const struct placement_request *request)
{
    enum rule rule;
    struct placement_candidate *best = NULL;
    const char *affinity = request->pipeline->worker_affinity;
    const struct placement_candidate *source = find_source(p, request);
    for (uint32_t i = 0; i < p->count; i++) {
        struct placement_candidate *candidate = &p->candidates[i];
        if (!reads_state_of(candidate, source)) continue;
        if (placement_obstacle(candidate, request->pipeline) != PLACEMENT_FREE ||
            (request->is_prime_suspect && candidate->prime_suspects > 0))
            continue;
        if (request->allowed != NULL && !request->allowed[i]) continue;
        if (request->primary != NULL && !can_host_standby(candidate, request->primary)) continue;
        if (affinity != NULL && candidate->worker != request->avoid && strcmp(affinity, candidate->worker->id) == 0 &&
            count_blocked(p, candidate, request) == 0)
            return candidate;
        if (best == NULL || is_better(p, candidate, best, request, &rule)) best = candidate;
    }
    return best;
}

/* Writes the reason for choosing `chosen`. If it is not the least loaded worker, explains why that worker was passed
 * over. */
static void explain_choice(struct placement *p, const struct placement_request *request,
                           const struct placement_candidate *chosen)
{
    enum rule rule = RULE_LOAD;
    uint32_t eligible = 0;
    const struct placement_candidate *idlest = chosen;
    const char *affinity = request->pipeline->worker_affinity;
    for (uint32_t i = 0; i < p->count; i++) {
        if (placement_obstacle(&p->candidates[i], request->pipeline) != PLACEMENT_FREE) continue;
        eligible++;
        if (idlest != NULL && placement_score(&p->candidates[i]) < placement_score(idlest)) idlest = &p->candidates[i];
    }
    if (idlest != chosen) (void)is_better(p, chosen, idlest, request, &rule);
    if (chosen == NULL)
        text_append_cstr(request->reason, "no worker is eligible");
    else if (affinity != NULL && strcmp(chosen->worker->id, affinity) == 0)
        text_append_cstr(request->reason, "worker_affinity");
    else if (rule == RULE_LOAD)
        text_append_format(request->reason, "least loaded of %u eligible", eligible);
    else
        text_append_format(request->reason, "%s is less loaded, but ", idlest->worker->id);
    if (rule == RULE_VERSION) text_append_cstr(request->reason, "runs an older version of perun");
    if (rule == RULE_DEPENDENCIES) text_append_cstr(request->reason, "lacks a secret, file or library");
    if (rule == RULE_STEADY) text_append_cstr(request->reason, "has only just reconnected");
    if (rule == RULE_REACHES)
        text_append_format(request->reason, "recently failed to reach connector %s",
                           placement_unreachable_connector(p, idlest, request));
    if (rule == RULE_SIBLINGS) text_append_cstr(request->reason, "already runs a replica of this pipeline");
}

static void reserve(struct placement *p, struct placement_candidate *candidate, const struct placement_request *request)
{
    candidate->load++;
    candidate->suspects += request->is_suspect;
    candidate->prime_suspects += request->is_prime_suspect;
    if (request->primary == NULL) return;
    candidate->standbys++;
    candidate->syncs_to++;
    p->pairs.items = mem_realloc_array(p->pairs.items, p->pairs.count + 1, sizeof *p->pairs.items);
    p->pairs.items[p->pairs.count++] = (struct placement_pair){request->primary, candidate};
}

/* Only a changed affinity causes a move. An instance that was migrated off its affinity worker stays where it is. */
const struct worker *placement_stay(const struct placement *p, const struct spec_pipeline *pipeline,
                                    const struct instance *existing)
{
    const struct control *c = p->control;
    if (pipeline->reads.feed_id != NULL) existing = control_instance(c, pipeline->reads.feed_id);
    if (existing == NULL) return NULL;
    const char *before = instance_spec(existing)->worker_affinity, *now = pipeline->worker_affinity;
    bool is_new = now != NULL && (before == NULL || strcmp(before, now) != 0);
    const struct placement_candidate *named = is_new ? placement_find(p, control_worker(c, now)) : NULL;
    bool should_move = named != NULL && named->worker != existing->current.worker &&
                       placement_obstacle(named, pipeline) == PLACEMENT_FREE;
    return should_move ? NULL : existing->current.worker;
}

static int choose_and_reserve(struct placement *p, const struct placement_request *request)
{
    struct placement_candidate *chosen = placement_find(p, request->stay);
    const struct placement_candidate *source = find_source(p, request);
    if (chosen != NULL && may_stay(chosen, request) && reads_state_of(chosen, source)) {
        if (request->reason != NULL) text_append_cstr(request->reason, "stays on its current worker");
        return (int)(chosen - p->candidates);
    }
    if (p->is_exhausted && request->reason == NULL) return -1;
    bool is_replicated = spec_pipeline_instances(request->pipeline) > 1;
    if (is_replicated) count_siblings(p, request);
    if (request->primary != NULL) count_takeovers(p, request->primary);
    chosen = choose(p, request);
    if (request->reason != NULL) explain_choice(p, request, chosen);
    if (chosen != NULL)
        reserve(p, chosen, request);
    else if (request->pipeline->worker_selector.count == 0 && request->allowed == NULL && request->primary == NULL &&
             !request->is_prime_suspect && source == NULL)
        p->is_exhausted = true; /* Skip the scan for the remaining instances in this plan. */
    for (uint32_t i = 0; is_replicated && i < p->count; i++) p->candidates[i].siblings = 0;
    return chosen == NULL ? -1 : (int)(chosen - p->candidates);
}

int placement_choose(struct placement *p, const struct placement_request *request)
{
    const char *feed_id = request->pipeline->reads.feed_id;
    const struct placement_candidate *shared = feed_id == NULL ? NULL : map_get_cstr(&p->feeds, feed_id);
    if (shared != NULL) {
        if (request->reason != NULL) text_append_cstr(request->reason, "shares a subscription with other pipelines");
        return (int)(shared - p->candidates);
    }
    int chosen = choose_and_reserve(p, request);
    if (feed_id != NULL && chosen >= 0) (void)map_put_cstr(&p->feeds, feed_id, &p->candidates[chosen]);
    return chosen;
}
