/* Continues from the log of release 0.2, whose format is 8.
 *
 * That release changed the number of keyed replicas in place, at a marker message that it called the barrier. Its log
 * refers to the epochs that this assigned, so a replay must assign them again. The functions do nothing once
 * release_0_2_upgrade has run. Delete this file when CONTROL_FORMAT_MIN exceeds 8. */
#include <string.h>

#include "common/base/mem.h"
#include "coordinator/control/state/instance_index.h"
#include "coordinator/control/apply/machine.h"

enum { BARRIER_NONE, BARRIER_PENDING, BARRIER_REACHED, BARRIER_PASSED }; /* Values of rescale.phase. */
#define CLAIM_BEFORE_BARRIER 5u

/* ---- Replaying a rescale ---- */

static struct instance *rescale_subscriber(const struct instance *first, uint32_t replica)
{
    struct instance *instance = instance_sibling(first, replica);
    return instance == NULL || instance_is_draining(instance) || instance->status == INSTANCE_STOPPED ? NULL : instance;
}

/* A replica that is being removed and cannot run is not awaited. The other replicas then report its state as lost. */
static bool rescale_awaits(const struct control *c, const struct instance *instance, uint32_t staying)
{
    if (instance->status == INSTANCE_RUNNING) return instance->rescale.must_repeat;
    bool is_returning =
        copies_are_needed(instance) && instance->status != INSTANCE_QUARANTINED &&
        (instance->failures == 0 || instance->copies.lacks_share || copies_are_unreachable(c, instance));
    return instance->replica < staying || is_returning ||
           (instance->status != INSTANCE_FAILED && instance->current.worker != NULL);
}

/* A replica that is down still has its state and its broker session. The barrier waits until it runs again. */
static bool can_reach_barrier(const struct instance *instance)
{
    bool has_run = instance->has_run || instance->processing_epoch != 0;
    return instance->status == INSTANCE_RUNNING || (has_run && instance->status != INSTANCE_QUARANTINED);
}

static bool rescale_preserves_state(const struct instance *first, const struct spec_pipeline *next)
{
    const struct spec_pipeline *now = instance_spec(first);
    if (now->partition_key == NULL || next->partition_key == NULL) return false;
    if (strcmp(now->partition_key, next->partition_key) != 0) return false;
    if (first->rescale.phase == BARRIER_PENDING || first->rescale.phase == BARRIER_REACHED) return true;
    for (uint32_t i = 0; i < now->replicas; i++) {
        const struct instance *instance = rescale_subscriber(first, i);
        if (instance == NULL || !can_reach_barrier(instance) || instance_spec(instance)->replicas != now->replicas)
            return false;
    }
    return instance_is_stateful(first);
}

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
    if (!instance->group->has_keyed_replicas) return false;
    const struct instance *first = instance_sibling(instance, 0);
    return first != NULL && (first->rescale.phase == BARRIER_PENDING || first->rescale.phase == BARRIER_REACHED);
}

bool rescale_is_switching(const struct instance *instance)
{
    return instance->rescale.phase == BARRIER_REACHED;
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
    return group->has_keyed_replicas && instance->replica == 0 && instance->pipeline < group->spec->pipelines.count;
}

static void plan_pipeline(struct change *change, struct instance *first)
{
    const struct spec_pipeline *next = &first->group->spec->pipelines.items[first->pipeline];
    uint32_t now = instance_spec(first)->replicas;
    if (first->rescale.phase != BARRIER_PENDING && now != next->replicas) {
        first->rescale.phase = rescale_preserves_state(first, next) ? BARRIER_PENDING : BARRIER_NONE;
        first->rescale.from = first->rescale.to = now;
    }
    /* The rollout skips replicas that are being removed, so reassign them here. */
    if (first->rescale.phase == BARRIER_PENDING) renew_from(change, first, next->replicas);
}

void rescale_plan(struct change *change, struct group *group)
{
    for (uint32_t i = 0; i < group->instances.count; i++) {
        struct instance *first = group->instances.items[i];
        if (is_first(group, first) && first->rescale.phase != BARRIER_REACHED) plan_pipeline(change, first);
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
        if (instance != NULL) mem_replace(&instance->rescale.holder, instance->copies.primary.worker);
    }
}

void rescale_advance(struct change *change, const struct group *group)
{
    for (uint32_t i = 0; i < group->instances.count; i++) {
        struct instance *first = group->instances.items[i];
        if (!is_first(group, first) || first->rescale.phase == BARRIER_NONE || first->rescale.phase == BARRIER_PASSED)
            continue;
        const struct spec_pipeline *pipeline = &group->spec->pipelines.items[first->pipeline];
        if (!are_all_running(change->c, first, pipeline->replicas)) continue;
        if (first->rescale.phase == BARRIER_REACHED) {
            first->rescale.phase = BARRIER_PASSED;
        } else if (pipeline->partition_key == NULL || pipeline->replicas == first->rescale.from) {
            first->rescale.phase = BARRIER_NONE;
        } else if (group->paused_at_ms == 0) { /* A paused replica would never receive the marker. */
            first->rescale.phase = BARRIER_REACHED;
            first->rescale.to = pipeline->replicas;
            record_barrier_holders(first);
            renew_from(change, first, 0);
        }
    }
}

void rescale_repeat_switch(struct change *change, struct instance *instance)
{
    if (!instance->rescale.must_repeat || instance->status != INSTANCE_RUNNING) return;
    instance->rescale.must_repeat = false;
    mem_replace(&instance->rescale.holder, instance->copies.primary.worker);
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
        if (!is_first(group, first) || first->rescale.phase != BARRIER_REACHED ||
            first->rescale.to == group->spec->pipelines.items[first->pipeline].replicas)
            continue;
        if (!are_all_running(change->c, first, first->rescale.to)) return false;
        first->rescale.phase = BARRIER_PASSED;
        plan_pipeline(change, first);
        renew_reused(change, first);
    }
    return true;
}

void rescale_abandon_holders(const struct control *c, const struct instance *instance)
{
    for (uint32_t i = 0; i < instance->group->instances.count; i++) {
        struct instance *other = instance->group->instances.items[i];
        if (control_connected_worker(c, other->rescale.holder) == NULL && instances_are_siblings(other, instance))
            mem_free_at(&other->rescale.holder);
    }
}

bool rescale_declined(struct change *change, struct instance *instance, const struct command_report *report)
{
    if (report->claim != CLAIM_BEFORE_BARRIER) return false;
    instance->rescale.must_repeat = true;
    rollout_postpone(change, instance);
    instance_unplace(change, instance, INSTANCE_DEPLOYING, report->error == NULL ? "declined" : report->error);
    return true;
}

/* ---- Raising the format ---- */

static bool is_unfinished(const struct instance *instance)
{
    for (uint32_t i = 0; i < instance->group->instances.count; i++) {
        const struct instance *other = instance->group->instances.items[i];
        if (other->shard != NULL || !instances_are_siblings(other, instance)) continue;
        const struct spec_pipeline *own = instance_spec(other),
                                   *next = spec_pipeline_find(instance->group->spec, text_of(own->name));
        if (next != NULL && next->shards.count == 0 && (spec_has_hash_shards(own) || spec_has_hash_shards(next)) &&
            (!spec_has_same_division(own, next) || other->pipeline == UINT32_MAX))
            return true;
    }
    return rescale_is_pending(instance);
}

static void quarantine_unfinished(struct change *change, struct instance *instance)
{
    static const char why[] = "release 0.2 stopped while it changed the number of replicas, so the state cannot be "
                              "divided; release each replica from quarantine to accept a reset";
    instance_unplace(change, instance, INSTANCE_DEPLOYING, why);
    instance_set_status(change, instance, INSTANCE_QUARANTINED, why);
    history_add_instance(change, HISTORY_PLACEMENT_QUARANTINED, instance, why);
}

/* A rollback needs the instances of its spec, and replicas no longer match a spec with another count. */
static void drop_rollback_spec(struct group *group)
{
    if (group->base == NULL || group->base->spec == NULL) return;
    uses_free(group->base->connectors, group->base->spec->pipelines.count);
    spec_free(group->base->spec);
    *group->base = (struct rollout_base){.version = group->version, .contents = group->base->contents};
}

/* A new shard of a log that still waits for its predecessors has no state yet. */
static void adopt_waiting_shard(struct instance *instance)
{
    if (instance->pipeline == UINT32_MAX || instance->has_state) return;
    uint32_t at = 0;
    for (const struct instance *old; (old = instance_next_predecessor(instance, &at)) != NULL;)
        if (instance->rescale.predecessors != NULL && strstr(instance->rescale.predecessors, old->pipeline_id) != NULL)
            instance->reshard = RESHARD_SUCCESSOR;
}

static void upgrade_group(struct change *change, struct group *group)
{
    for (uint32_t i = 0; i < group->instances.count; i++) {
        struct instance *instance = group->instances.items[i];
        release_0_2_record_programs(change->c, instance);
        adopt_waiting_shard(instance);
        if (instance->shard != NULL || !is_unfinished(instance)) continue;
        quarantine_unfinished(change, instance);
        drop_rollback_spec(group);
    }
    group->has_keyed_replicas = false;
    for (uint32_t i = 0; i < group->instances.count; i++) {
        OWNED(text_builder) name = {0};
        struct instance *instance = group->instances.items[i];
        const struct spec_pipeline *pipeline = instance->pipeline == UINT32_MAX
                                                   ? instance_spec(instance)
                                                   : &group->spec->pipelines.items[instance->pipeline];
        if (instance->shard == NULL && spec_has_hash_shards(pipeline))
            mem_replace(&instance->shard, instance_shard_name(pipeline, instance->replica, &name));
        shard_history_add_readers(instance, instance->rescale.predecessors);
        free(instance->rescale.holder);
        free(instance->rescale.predecessors);
        instance->rescale = (struct release_0_2_rescale){0};
    }
}

void release_0_2_note_predecessors(struct instance *instance)
{
    struct text_builder ids = {0};
    uint32_t at = 0;
    for (const struct instance *old; (old = instance_next_predecessor(instance, &at)) != NULL;)
        if (old->has_run) text_append_format(&ids, "%s%s", ids.length == 0 ? "" : " ", old->pipeline_id);
    free(instance->rescale.predecessors);
    instance->rescale.predecessors = ids.data;
}

void release_0_2_upgrade(struct change *change)
{
    MAP_EACH (entry, &change->c->groups) upgrade_group(change, entry->value);
    /* This includes the workers that must now serve a copy to complete a move. */
    MAP_EACH (entry, &change->c->workers) worker_mark_desired_changed(change, entry->value);
}
