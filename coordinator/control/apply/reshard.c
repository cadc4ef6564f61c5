/* Changes the shards of a pipeline (docs/internals/adr/0014-changing-shards.md).
 *
 * 1. The rollout starts the successors, which subscribe and wait. If they cannot, see plan/plan_reshard.c.
 * 2. When all of them run, the predecessors drain (draining.c). Each then stops, and keeps its copies.
 * 3. The successors get new epochs and import their keys. When all of them run again, the predecessors are removed. */
#include "coordinator/control/apply/machine.h"

void reshard_add(struct instance *instance)
{
    const struct instance *old;
    for (uint32_t at = 0; (old = instance_next_predecessor(instance, &at)) != NULL;)
        instance->has_volatile_inputs |= instance_host(old)->has_volatile_inputs;
    if (instance_next_predecessor(instance, &(uint32_t){0}) != NULL) instance->reshard = RESHARD_SUCCESSOR;
}

/* True if an earlier update removed the instance, and it may never be able to drain. */
static bool is_stranded(const struct instance *old)
{
    return old->roll == ROLL_DRAINING && old->reshard == RESHARD_NONE && old->current.worker == NULL &&
           (!old->has_run || old->status == INSTANCE_QUARANTINED);
}

static bool have_predecessors_stopped(const struct instance *successor)
{
    uint32_t at = 0;
    for (const struct instance *old; (old = instance_next_predecessor(successor, &at)) != NULL;)
        if (old->status != INSTANCE_STOPPED && !is_stranded(old)) return false;
    return true;
}

/* A successor continues the epochs of its predecessors, so a restored backup can tell which copy is later. */
static uint64_t latest_epoch(const struct instance *successor)
{
    uint64_t epoch = successor->last_epoch;
    uint32_t at = 0;
    for (const struct instance *old; (old = instance_next_predecessor(successor, &at)) != NULL;)
        if (old->last_epoch > epoch) epoch = old->last_epoch;
    return epoch;
}

static void start_successor(struct change *change, struct instance *instance)
{
    bool is_due = instance->first_epoch == 0 && have_predecessors_stopped(instance);
    if (is_due) {
        instance->last_epoch = latest_epoch(instance);
        instance->first_epoch = instance->last_epoch + 1;
    }
    /* An aborted move can return the instance to an epoch in which it waits. */
    bool has_returned = instance->status == INSTANCE_RUNNING && instance->current.epoch < instance->first_epoch;
    if ((is_due || has_returned) && instance_next(instance)->worker != NULL) instance_reassign(change, instance, NULL);
}

static bool is_of(const struct instance *instance, const char *pipeline)
{
    return instance->reshard != RESHARD_NONE && strcmp(instance_spec(instance)->name, pipeline) == 0;
}

/* A successor runs only after the coordinators have recorded its copy. */
static bool is_finished(const struct group *group, const char *pipeline)
{
    for (uint32_t i = 0; i < group->instances.count; i++) {
        const struct instance *instance = group->instances.items[i];
        if (!is_of(instance, pipeline)) continue;
        if (instance->reshard == RESHARD_PREDECESSOR
                ? instance->status != INSTANCE_STOPPED
                : instance->status != INSTANCE_RUNNING ||
                      instance_awaits_predecessors(instance, instance->current.epoch))
            return false;
    }
    return true;
}

static void finish(struct change *change, struct group *group, const char *pipeline)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < group->instances.count; i++) {
        struct instance *instance = group->instances.items[i];
        if (is_of(instance, pipeline) && instance->reshard == RESHARD_PREDECESSOR) {
            instance_remove(change, instance, "replaced by other shards");
            continue;
        }
        if (is_of(instance, pipeline)) {
            instance->reshard = RESHARD_NONE;
            instance->first_epoch = 0;
        }
        group->instances.items[count++] = instance;
    }
    group->instances.count = count;
}

void reshard_advance(struct change *change, struct group *group)
{
    for (uint32_t i = 0; i < group->instances.count; i++) {
        struct instance *instance = group->instances.items[i];
        if (instance->reshard == RESHARD_SUCCESSOR && instance->pipeline != UINT32_MAX && instance->last_epoch > 0)
            start_successor(change, instance);
    }
    for (uint32_t i = 0; i < group->instances.count;) {
        const struct instance *instance = group->instances.items[i];
        if (instance->reshard == RESHARD_NONE || !is_finished(group, instance_spec(instance)->name)) {
            i++;
            continue;
        }
        OWNED(text_builder) pipeline = {0};
        text_append_cstr(&pipeline, instance_spec(instance)->name);
        finish(change, group, text_builder_cstr(&pipeline));
    }
}
