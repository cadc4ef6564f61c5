/* Delays the deletion of a pipeline until its sinks have received the `removed` outputs of its alarms. The instance
 * stays in its group meanwhile and is paused, so those outputs survive an outage and a failover like any others. A
 * deleted group stays until all of its pipelines have finished. */
#include "coordinator/control/apply/machine.h"

static bool must_remove_alarms(const struct instance *instance)
{
    return instance->has_run && instance_has_alarms(instance) && !instance_is_draining(instance);
}

static void start(struct change *change, struct instance *instance, enum deletion phase)
{
    instance->deletion = phase;
    if (phase == DELETION_STARTED) quarantine_on_state_discarded(change, instance);
    instance_notify_workers(change, instance);
}

void deletion_plan(struct group *group, const struct spec *next, bool discards_backlog)
{
    for (uint32_t i = 0; i < group->instances.count; i++) {
        struct instance *instance = group->instances.items[i];
        bool is_deleted = spec_pipeline_find(next, text_of(instance_spec(instance)->name)) == NULL;
        if (!is_deleted || discards_backlog)
            instance->deletion = instance_is_being_deleted(instance) ? DELETION_DONE : DELETION_NONE;
        else if (instance->deletion == DELETION_NONE && must_remove_alarms(instance))
            instance->deletion = DELETION_PLANNED;
    }
}

bool deletion_start(struct change *change, struct instance *instance)
{
    if (instance->deletion == DELETION_PLANNED) start(change, instance, DELETION_STARTED);
    return instance->deletion == DELETION_STARTED;
}

void deletion_start_group(struct change *change, struct group *group, bool discards_backlog)
{
    for (uint32_t i = 0; i < group->instances.count; i++) {
        struct instance *instance = group->instances.items[i];
        bool is_pending =
            instance->deletion == DELETION_NONE ? must_remove_alarms(instance) : instance->deletion != DELETION_DONE;
        if (is_pending && !discards_backlog)
            start(change, instance, DELETION_STARTED);
        else if (is_pending || instance->pipeline != UINT32_MAX)
            start(change, instance, DELETION_DONE);
    }
    deletion_advance(change, group);
}

static void remove_group(struct change *change, struct group *group)
{
    for (uint32_t i = 0; i < group->instances.count; i++)
        instance_remove(change, group->instances.items[i], "its group was deleted");
    group->instances.count = 0; /* The end of a carrier's migration searches this list for members. */
    for (uint32_t i = 0; i < group->carriers.count; i++)
        instance_remove(change, group->carriers.items[i], "its group was deleted");
    map_remove_cstr(&change->c->groups_by_name, group->name);
    map_remove_cstr(&change->c->groups, group->id);
    group_free(group);
}

void deletion_advance(struct change *change, struct group *group)
{
    uint32_t kept = 0;
    for (uint32_t i = 0; i < group->instances.count; i++) {
        struct instance *instance = group->instances.items[i];
        if (instance->deletion == DELETION_DONE && instance->pipeline == UINT32_MAX)
            instance_remove(change, instance, "no longer part of its group");
        else
            group->instances.items[kept++] = instance;
    }
    group->instances.count = kept;
    if (group_is_being_deleted(group) && group_pending_deletion(group, NULL) == NULL) remove_group(change, group);
}
