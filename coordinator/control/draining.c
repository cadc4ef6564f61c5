/* Removes replicas after a scale-down. A removed replica's broker session may hold inputs that no other replica
 * receives. Once the update completes, the replica therefore unsubscribes (ROLL_DRAINING) and processes those inputs.
 * It is deleted when its worker reports that it has drained. Until then it can move and fail over, and it counts
 * against the worker's capacity.
 *
 * A replica that drains during a rollout stays in its group, stopped and unassigned, because a rollback would need
 * it. */
#include <stdlib.h>

#include "coordinator/control/machine.h"

#define FAILURES_MAX 5u /* The broker session is abandoned after this many consecutive failures. */

void draining_notify_successors(struct change *change, const struct group *group)
{
    bool has_successors = false;
    for (uint32_t i = 0; i < group->instances.count; i++)
        has_successors |= group->instances.items[i]->predecessors != NULL;
    if (has_successors) group_mark_desired_changed(change, group);
}

static void retire(struct change *change, struct instance *instance, const char *why)
{
    struct group *group = instance->group;
    uint32_t count = 0;
    health_keep_losses(instance);
    if (group->rollout.state == ROLLOUT_ROLLING) {
        instance_unplace(change, instance, INSTANCE_STOPPED, why);
        instance->has_run = false; /* The replica's broker sessions no longer exist. */
        holders_release_all(change, instance, instance->last_epoch + 1);
        return;
    }
    for (uint32_t i = 0; i < group->instances.count; i++)
        if (group->instances.items[i] != instance) group->instances.items[count++] = group->instances.items[i];
    group->instances.count = count;
    instance_remove(change, instance, why);
    draining_notify_successors(change, group);
}

void draining_begin(struct change *change, struct instance *instance)
{
    standby_end(change, instance, NULL, false);
    instance->roll = ROLL_DRAINING;
    instance->is_unsubscribed = true;
    instance->pipeline = UINT32_MAX;
    if (instance->current.worker != NULL) instance->current.worker->desired_index = change->index;
    if (instance->target.worker != NULL) instance->target.worker->desired_index = change->index;
    draining_notify_successors(change, instance->group);
}

bool draining_ended(struct change *change, struct instance *instance)
{
    /* The report that would have completed this rollout step was missed. */
    if (instance->is_unsubscribed && instance->roll == ROLL_STARTED) rollout_running(change, instance);
    if (instance->roll != ROLL_DRAINING) return false;
    retire(change, instance, "no longer part of its group");
    return true;
}

bool draining_failed(struct change *change, struct instance *instance, const char *error)
{
    if (instance->roll != ROLL_DRAINING || instance->failures + 1 < FAILURES_MAX) return false;
    history_add_instance(change, HISTORY_PLACEMENT_FAILED, instance, error);
    retire(change, instance, error);
    return true;
}
