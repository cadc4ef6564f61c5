/* Replaces the program of one instance. rollout.c decides when each instance of a group is updated. */
#include "common/base/mem.h"
#include "coordinator/control/apply/machine.h"

void update_pin_program(struct instance *instance)
{
    if (instance->program == NULL) instance->program = program_copy_of(instance_program(instance));
}

void update_add_previous(const struct control *c, struct instance *instance)
{
    if (instance->last_epoch == 0 || instance->previous.count > 0) return;
    program_list_add(&instance->previous, program_copy_of(instance_program(instance)), c->retention.previous_programs);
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

/* True if the instance is down because of its program or connectors. Lack of a worker does not count. */
static bool is_failing(const struct instance *instance)
{
    return instance->current.waiting.error != NULL || (instance->status == INSTANCE_FAILED && instance->failures > 0);
}

void update_assign(struct change *change, struct instance *instance)
{
    if (instance->program != NULL) {
        instance->was_down |= instance->previous.count == 0 && is_failing(instance);
        instance->was_buffering |= instance_is_buffering(instance);
        update_add_previous(change->c, instance);
    }
    update_pin_current_program(instance);
    update_unpin_program(instance);
    instance->is_unsubscribed = false;
    instance_rename(instance);
    struct worker *preferred = control_worker(change->c, instance->preferred_worker);
    mem_replace(&instance->preferred_worker, NULL);
    instance_reassign(change, instance, preferred);
}

/* True if the instance is about to start again after a failover, worker restart or move. */
static bool is_restarting(const struct instance *instance)
{
    const struct assignment *next = instance_next(instance);
    bool is_starting = next->worker != NULL && next->waiting.error == NULL && instance->status != INSTANCE_FAILED;
    bool is_idle = handover_is_stop_requested(instance) || (instance->has_run && !instance_is_running(instance));
    return instance->program != NULL && !instance->is_unsubscribed && is_starting && is_idle;
}

/* True if the target of a move is getting the state while the standby stays in sync. An update would drop the standby,
 * and the source may exit before it has served its copy. A probe is excluded, because the update may end the outage. */
static bool is_moving_with_standby(const struct instance *instance)
{
    return instance->program != NULL && !instance->is_unsubscribed && instance->target_sync != TARGET_SYNC_NONE &&
           instance->standby.is_in_sync && !migration_is_probe(instance->migration);
}

void update_start(struct change *change, struct instance *instance)
{
    instance->roll = ROLL_STARTED;
    instance->rolled_at_ms = change->cmd->at_ms;
    if (!is_restarting(instance) && !is_moving_with_standby(instance)) update_assign(change, instance);
}

bool update_is_postponed(const struct instance *instance)
{
    return instance->roll == ROLL_STARTED && instance->program != NULL && !instance->is_unsubscribed;
}

void rollout_postpone(struct change *change, struct instance *instance)
{
    /* A member starts with its desired program. If that fails, the feed keeps its inputs until the rollback. */
    if (instance_previous_program(instance) == NULL || instance_is_member(instance)) return;
    update_add_previous(change->c, instance);
    if (instance->current.program == NULL) standby_end(change, instance, NULL, false);
    update_pin_current_program(instance);
    update_unpin_program(instance);
    instance->program = program_copy_of(program_view_of(&instance->previous.items[0]));
    instance->version = instance->program->version;
    instance_rename(instance);
    instance_drop_update(change, instance);
}

void rollout_resume(struct change *change, struct instance *instance)
{
    if (!update_is_postponed(instance)) return;
    const struct waiting *waiting = &instance_next(instance)->waiting;
    bool cannot_connect = waiting->error != NULL && !instance_is_running(instance);
    if (instance->status == INSTANCE_RUNNING || cannot_connect) update_assign(change, instance);
}
