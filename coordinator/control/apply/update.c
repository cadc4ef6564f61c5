/* Replaces the program of one instance. rollout.c decides when each instance of a group is updated. */
#include "common/base/mem.h"
#include "coordinator/control/apply/machine.h"

void update_pin_program(struct instance *instance)
{
    if (instance->program == NULL) instance->program = program_copy_of(instance_program(instance));
}

void update_pin_current_program(struct instance *instance)
{
    if (instance->current.program != NULL || instance->current.worker == NULL) return;
    instance->current.program = program_copy_of(instance_program(instance));
}

void update_unpin_program(struct instance *instance)
{
    program_copy_free(instance->program);
    instance->program = NULL;
}

void update_assign(struct change *change, struct instance *instance)
{
    update_pin_current_program(instance);
    update_unpin_program(instance);
    instance->is_unsubscribed = false;
    instance_rename(instance);
    struct worker *preferred = control_worker(change->c, instance->preferred_worker);
    mem_replace(&instance->preferred_worker, NULL);
    instance_reassign(change, instance, preferred);
}

/* True if the instance is about to start again after a failover, worker restart, move or earlier update. */
static bool is_restarting(const struct instance *instance)
{
    const struct assignment *next = instance_next(instance);
    bool is_starting = (instance->status == INSTANCE_DEPLOYING || instance->status == INSTANCE_MIGRATING) &&
                       next->worker != NULL && instance_error(instance) == NULL;
    bool is_idle = handover_is_stop_requested(instance) || (instance->has_run && !instance_is_running(instance));
    return is_starting && is_idle;
}

/* True if the target of a move is getting the state while the standby stays in sync. An update would drop the standby,
 * and the source may exit before it has served its copy. A probe is excluded, because the update may end the outage. */
static bool is_moving_with_standby(const struct instance *instance)
{
    return instance->target_sync != TARGET_SYNC_NONE && instance->standby.is_in_sync &&
           !migration_is_probe(instance->migration);
}

static bool must_wait(const struct instance *instance)
{
    return update_is_postponed(instance) && (is_restarting(instance) || is_moving_with_standby(instance));
}

void update_start(struct change *change, struct instance *instance)
{
    instance->roll = ROLL_STARTED;
    instance->rolled_at_ms = change->cmd->at_ms;
    if (!must_wait(instance)) update_assign(change, instance);
}

void update_resume(struct change *change, struct instance *instance)
{
    if (update_is_postponed(instance) && !must_wait(instance)) update_assign(change, instance);
}
