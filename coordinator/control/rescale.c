/* Changes the replica count of a partitioned stateful pipeline without losing state (docs/internals/adr/0014).
 *
 * During the rollout, all old and new replicas still partition events by the old count and watch for the rescale
 * barrier, so a rollback loses nothing. Once all of them are running, they get new epochs together. Each replica stops
 * at the barrier and resumes with its share of the combined state. Only then may removed replicas drain.
 *
 * The rescale record is stored in replica 0, which always exists. */
#include <string.h>

#include "common/base/mem.h"
#include "coordinator/control/machine.h"

/* Returns the pipeline's highest replica number plus one. */
static uint32_t siblings_end(const struct instance *first)
{
    uint32_t end = 0;
    for (uint32_t i = 0; i < first->group->instances.count; i++) {
        const struct instance *other = first->group->instances.items[i];
        if (other->replica >= end && instances_are_siblings(other, first)) end = other->replica + 1;
    }
    return end;
}

bool rescale_is_pending(const struct instance *instance)
{
    const struct instance *first = instance_sibling(instance, 0);
    return first != NULL &&
           (first->rescale.phase == RUN_BARRIER_PENDING || first->rescale.phase == RUN_BARRIER_REACHED);
}

static void renew_from(struct change *change, const struct instance *first, uint32_t replica)
{
    for (uint32_t i = replica, end = siblings_end(first); i < end; i++) {
        struct instance *instance = rescale_subscriber(first, i);
        if (instance != NULL) instance_reassign(change, instance, NULL);
    }
}

static bool is_first(const struct group *group, const struct instance *instance)
{
    return instance->replica == 0 && instance->pipeline < group->spec->pipelines.count;
}

static void plan_pipeline(struct change *change, struct instance *first)
{
    const struct spec_pipeline *next = &first->group->spec->pipelines.items[first->pipeline];
    uint32_t now = instance_spec(first)->replicas;
    if (first->rescale.phase != RUN_BARRIER_PENDING && now != next->replicas) {
        struct rescale_record pending = {.phase = RUN_BARRIER_PENDING, .id = change->index, .from = now, .to = now};
        first->rescale = rescale_preserves_state(first, next) ? pending : (struct rescale_record){0};
    }
    /* The rollout skips replicas that are being removed, so reassign them here. */
    if (first->rescale.phase == RUN_BARRIER_PENDING) renew_from(change, first, next->replicas);
}

void rescale_plan(struct change *change, struct group *group)
{
    for (uint32_t i = 0; i < group->instances.count; i++) {
        struct instance *first = group->instances.items[i];
        if (is_first(group, first) && first->rescale.phase != RUN_BARRIER_REACHED) plan_pipeline(change, first);
    }
}

static bool are_all_running(const struct control *c, const struct instance *first, uint32_t staying)
{
    for (uint32_t i = 0, end = siblings_end(first); i < end; i++) {
        const struct instance *instance = rescale_subscriber(first, i);
        if (instance != NULL && rescale_awaits(c, instance, staying)) return false;
    }
    return true;
}

/* Each replica's primary stops at the barrier and keeps that copy until the rescale is complete. */
static void record_barrier_holders(const struct instance *first)
{
    for (uint32_t i = 0, end = siblings_end(first); i < end; i++) {
        struct instance *instance = instance_sibling(first, i);
        if (instance != NULL) mem_replace(&instance->copies.barrier_holder, instance->copies.primary.worker);
    }
}

static void pass_barrier(struct change *change, struct instance *first)
{
    first->rescale.phase = RUN_BARRIER_PASSED;
    if (instance_must_pause(first)) group_mark_desired_changed(change, first->group);
}

void rescale_advance(struct change *change, const struct group *group)
{
    for (uint32_t i = 0; i < group->instances.count; i++) {
        struct instance *first = group->instances.items[i];
        if (!is_first(group, first) || first->rescale.phase == RUN_BARRIER_NONE ||
            first->rescale.phase == RUN_BARRIER_PASSED)
            continue;
        const struct spec_pipeline *pipeline = &group->spec->pipelines.items[first->pipeline];
        if (!are_all_running(change->c, first, pipeline->replicas)) continue;
        if (first->rescale.phase == RUN_BARRIER_REACHED) {
            pass_barrier(change, first);
        } else if (pipeline->partition_key == NULL || pipeline->replicas == first->rescale.from) {
            first->rescale = (struct rescale_record){0};
        } else if (group->paused_at_ms == 0) { /* A paused replica would never receive the marker. */
            first->rescale.phase = RUN_BARRIER_REACHED;
            first->rescale.to = pipeline->replicas;
            record_barrier_holders(first);
            renew_from(change, first, 0);
        }
    }
}

void rescale_repeat_switch(struct change *change, struct instance *instance)
{
    if (!instance->copies.is_before_barrier || instance->status != INSTANCE_RUNNING) return;
    instance->copies.is_before_barrier = false;
    mem_replace(&instance->copies.barrier_holder, instance->copies.primary.worker);
    instance_reassign(change, instance, NULL);
    for (uint32_t i = 0; i < instance->group->instances.count; i++) {
        struct instance *other = instance->group->instances.items[i];
        if (other->copies.lacks_share && instances_are_siblings(other, instance)) other->retry_at_ms = 0;
    }
}

/* The rollout skips a surplus replica that is wanted again with the same program, but it must watch for the barrier. */
static void renew_reused(struct change *change, const struct instance *first)
{
    for (uint32_t i = 0, end = siblings_end(first); i < end; i++) {
        struct instance *instance = rescale_subscriber(first, i);
        if (instance != NULL && instance->roll == ROLL_NONE) instance_reassign(change, instance, NULL);
    }
}

bool rescale_finish_previous(struct change *change, const struct group *group)
{
    for (uint32_t i = 0; i < group->instances.count; i++) {
        struct instance *first = group->instances.items[i];
        if (!is_first(group, first) || first->rescale.phase != RUN_BARRIER_REACHED ||
            first->rescale.to == group->spec->pipelines.items[first->pipeline].replicas)
            continue;
        if (!are_all_running(change->c, first, first->rescale.to)) return false;
        pass_barrier(change, first);
        plan_pipeline(change, first);
        renew_reused(change, first);
    }
    return true;
}
