/* Removes replicas after a scale-down. A removed replica's broker session may hold inputs that no other replica
 * receives. Once the update completes, the replica therefore unsubscribes (ROLL_DRAINING) and processes those inputs.
 * It is deleted when its worker reports that it has drained. Until then it can move and fail over, and it counts
 * against the worker's capacity.
 *
 * A predecessor then stays in its group, stopped and unassigned, because its successors need its state (reshard.c). */
#include "coordinator/control/apply/machine.h"

#define FAILURES_MAX 5u /* The broker session is abandoned after this many consecutive failures. */

static bool has_successors(const struct instance *instance)
{
    for (uint32_t i = 0; i < instance->group->instances.count; i++) {
        const struct instance *other = instance->group->instances.items[i];
        if (other->pipeline != UINT32_MAX && instance_awaits_predecessors(other, UINT64_MAX) &&
            strcmp(instance_spec(other)->name, instance_spec(instance)->name) == 0)
            return true;
    }
    return false;
}

static void retire(struct change *change, struct instance *instance, const char *why)
{
    struct group *group = instance->group;
    uint32_t count = 0;
    health_keep_losses(instance);
    if (instance->reshard == RESHARD_PREDECESSOR) {
        /* The state no longer changes, so the standby's copy stays in sync even if it is only in memory. */
        if (instance->standby.worker != NULL) standby_release(change, instance);
        instance_unplace(change, instance, INSTANCE_STOPPED, why);
        return;
    }
    for (uint32_t i = 0; i < group->instances.count; i++)
        if (group->instances.items[i] != instance) group->instances.items[count++] = group->instances.items[i];
    group->instances.count = count;
    instance_remove(change, instance, why);
}

/* Lets the successors continue from the last copy of a predecessor that cannot run. */
static void abandon_inputs(struct change *change, struct instance *instance)
{
    if (instance->reshard != RESHARD_PREDECESSOR) return;
    health_count(instance, CONDITION_STATE_LOST, 1,
                 "a replaced shard could not run, so its queued inputs and undelivered outputs were not passed on",
                 change->cmd->at_ms);
}

void draining_begin(struct change *change, struct instance *instance)
{
    instance->reshard = has_successors(instance) ? RESHARD_PREDECESSOR : RESHARD_NONE;
    instance->first_epoch = 0;
    if (instance->reshard == RESHARD_NONE) standby_end(change, instance, NULL, false);
    instance->roll = ROLL_DRAINING;
    instance->is_unsubscribed = true;
    instance->pipeline = UINT32_MAX;
    if (instance->current.worker != NULL) instance->current.worker->desired_index = change->index;
    if (instance->target.worker != NULL) instance->target.worker->desired_index = change->index;
    if (instance->reshard != RESHARD_PREDECESSOR) return;
    if (instance->last_epoch == 0)
        retire(change, instance, "never started");
    else if (instance_is_quarantined(instance))
        draining_quarantined(change, instance);
}

void draining_quarantined(struct change *change, struct instance *instance)
{
    if (instance->reshard != RESHARD_PREDECESSOR) return;
    abandon_inputs(change, instance);
    retire(change, instance, "quarantined");
}

bool draining_ended(struct change *change, struct instance *instance)
{
    /* The report that would have completed this rollout step was missed. */
    if (instance->is_unsubscribed && instance->roll == ROLL_STARTED) instance->roll = ROLL_DRAINING;
    if (instance->roll != ROLL_DRAINING) return false;
    if (instance_is_member(instance) && instance->reshard == RESHARD_PREDECESSOR) {
        /* The worker has exported the state, which the successors download from its memory. */
        holders_name_primary(change, instance, instance->current.worker, instance->current.epoch);
        copies_holder(instance, instance->current.worker->id)->is_on_disk = false;
    }
    retire(change, instance, "no longer part of its group");
    return true;
}

bool draining_failed(struct change *change, struct instance *instance, const char *error)
{
    if (instance->roll != ROLL_DRAINING || instance->failures + 1 < FAILURES_MAX) return false;
    history_add_instance(change, HISTORY_PLACEMENT_FAILED, instance, error);
    abandon_inputs(change, instance);
    retire(change, instance, error);
    return true;
}
