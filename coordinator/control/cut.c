/* Another number of replicas for a pipeline that remembers by its partition key (docs/adr/0014). Its rollout changes nothing of how events are shared out:
 * all replicas, old and new, go by the number of before and look out for a marker. So it can be taken back at no cost. When it is over and all of them
 * run, they get new epochs at once: each stops at the marker, and goes on with its share of what all remembered there. Only then those that leave may drain.
 *
 * The first replica, which is always there, keeps the record for all. */
#include <string.h>

#include "coordinator/control/machine.h"

static bool are_siblings(const struct instance *a, const struct instance *b) { return strcmp(instance_spec(a)->name, instance_spec(b)->name) == 0; }

struct instance *instance_sibling(const struct instance *instance, uint32_t replica)
{
    const struct group *group = instance->group;
    for (uint32_t i = 0; i < group->instances.count; i++) {
        struct instance *other = group->instances.items[i];
        if (other->replica == replica && are_siblings(other, instance)) return other;
    }
    return NULL;
}

/* Behind the highest of their numbers. */
static uint32_t siblings_end(const struct instance *first)
{
    uint32_t end = 0;
    for (uint32_t i = 0; i < first->group->instances.count; i++) {
        const struct instance *other = first->group->instances.items[i];
        if (other->replica >= end && are_siblings(other, first)) end = other->replica + 1;
    }
    return end;
}

/* NULL: there is none, or it has given up its subscriptions. */
static struct instance *subscriber(const struct instance *first, uint32_t replica)
{
    struct instance *instance = instance_sibling(first, replica);
    return instance == NULL || instance_is_draining(instance) || instance->status == INSTANCE_STOPPED ? NULL : instance;
}

bool cut_is_pending(const struct instance *instance)
{
    const struct instance *first = instance_sibling(instance, 0);
    return first != NULL && (first->cut.phase == RUN_CUT_AHEAD || first->cut.phase == RUN_CUT_NOW);
}

bool cut_can_lead_to(const struct instance *first, const struct spec_pipeline *next)
{
    const struct spec_pipeline *now = instance_spec(first);
    if (now->partition_key == NULL || next->partition_key == NULL) return false;
    if (strcmp(now->partition_key, next->partition_key) != 0) return false;
    if (first->cut.phase == RUN_CUT_AHEAD) return true;
    for (uint32_t i = 0; i < now->replicas; i++) {
        const struct instance *instance = subscriber(first, i);
        if (instance == NULL || instance->status != INSTANCE_RUNNING || instance_spec(instance)->replicas != now->replicas) return false;
    }
    return first->cut.phase != RUN_CUT_NOW && instance_can_remember(first);
}

static void renew_from(struct change *change, const struct instance *first, uint32_t replica)
{
    for (uint32_t i = replica, end = siblings_end(first); i < end; i++) {
        struct instance *instance = subscriber(first, i);
        if (instance != NULL) instance_renew(change, instance, NULL);
    }
}

static bool is_first(const struct group *group, const struct instance *instance)
{
    return instance->replica == 0 && instance->pipeline < group->spec->pipelines.count;
}

void cut_plan(struct change *change, struct group *group)
{
    for (uint32_t i = 0; i < group->instances.count; i++) {
        struct instance *first = group->instances.items[i];
        if (!is_first(group, first)) continue;
        const struct spec_pipeline *next = &group->spec->pipelines.items[first->pipeline];
        uint32_t now = instance_spec(first)->replicas;
        if (first->cut.phase != RUN_CUT_AHEAD && now != next->replicas) {
            bool is_cut = cut_can_lead_to(first, next);
            first->cut = is_cut ? (struct cut_record){ .phase = RUN_CUT_AHEAD, .id = change->index, .from = now, .to = now } : (struct cut_record){ 0 };
        }
        if (first->cut.phase == RUN_CUT_AHEAD) renew_from(change, first, next->replicas);          /* those that leave have no turn in the rollout */
    }
}

/* One that leaves and cannot run is not waited for: the others say that its state is lost. */
static bool all_run(const struct instance *first, uint32_t staying)
{
    for (uint32_t i = 0, end = siblings_end(first); i < end; i++) {
        const struct instance *instance = subscriber(first, i);
        if (instance == NULL || instance->status == INSTANCE_RUNNING) continue;
        if (i < staying || (instance->status != INSTANCE_FAILED && instance->current.worker != NULL)) return false;
    }
    return true;
}

void cut_go_on(struct change *change, const struct group *group)
{
    for (uint32_t i = 0; i < group->instances.count; i++) {
        struct instance *first = group->instances.items[i];
        if (!is_first(group, first) || first->cut.phase == RUN_CUT_NONE || first->cut.phase == RUN_CUT_OVER) continue;
        const struct spec_pipeline *pipeline = &group->spec->pipelines.items[first->pipeline];
        if (!all_run(first, pipeline->replicas)) continue;
        if (first->cut.phase == RUN_CUT_NOW) {
            first->cut.phase = RUN_CUT_OVER;
        } else if (pipeline->partition_key == NULL || pipeline->replicas == first->cut.from) {
            first->cut = (struct cut_record){ 0 };
        } else {
            first->cut.phase = RUN_CUT_NOW;
            first->cut.to = pipeline->replicas;
            renew_from(change, first, 0);
        }
    }
}
