/* A planned move away from a worker that still runs the instance. Taking the broker session over would cut the old owner with
 * inputs in flight, and those would be handled twice. So the new owner first gets ready without connecting, then the old one is
 * told to stop; it finishes and acknowledges what it read and says so, and only then the new one may connect.
 *
 * All of it is state: who leads next goes on where the last one stopped. What the source does not say in time, the planner says for
 * it, and the takeover by the broker is the fence, as in a failover. */
#include "coordinator/control/machine.h"

static const enum handover next_phases[][HANDOVER_EVENTS] = {
    /*                        a target is assigned   it is ready          the source is gone   the move is given up  another assignment counts */
    [HANDOVER_NONE]      = { HANDOVER_PREPARING,    HANDOVER_NONE,       HANDOVER_GONE,       HANDOVER_NONE,        HANDOVER_NONE },
    [HANDOVER_PREPARING] = { HANDOVER_PREPARING,    HANDOVER_STOPPING,   HANDOVER_GONE,       HANDOVER_NONE,        HANDOVER_NONE },
    [HANDOVER_STOPPING]  = { HANDOVER_STOPPING,     HANDOVER_STOPPING,   HANDOVER_RELEASED,   HANDOVER_NONE,        HANDOVER_NONE },
    [HANDOVER_RELEASED]  = { HANDOVER_RELEASED,     HANDOVER_RELEASED,   HANDOVER_GONE,       HANDOVER_GONE,        HANDOVER_NONE },
    [HANDOVER_GONE]      = { HANDOVER_GONE,         HANDOVER_GONE,       HANDOVER_GONE,       HANDOVER_GONE,        HANDOVER_NONE },
};

void handover_step(struct change *change, struct instance *instance, enum handover_event event)
{
    enum handover phase = next_phases[instance->handover][event];
    if (phase == instance->handover) return;
    instance->handover = phase;
    instance->handover_at_ms = phase == HANDOVER_NONE || phase == HANDOVER_GONE ? 0 : change->cmd->at_ms;
    if (phase == HANDOVER_RELEASED && instance->target_follows)
        standby_has_taken_over(instance, instance->target.worker, instance->target.epoch);
    if (event >= HANDOVER_GIVEN_UP) return;                /* what follows tells the workers */
    if (instance->current.worker != NULL) instance->current.worker->desired_index = change->index;
    if (instance->target.worker != NULL) instance->target.worker->desired_index = change->index;
    if (phase == HANDOVER_STOPPING && instance->migration != NULL) instance->migration->status = MIGRATION_SWITCHING;
}

bool instance_is_gone(const struct instance *instance)
{
    return instance->handover == HANDOVER_RELEASED || instance->handover == HANDOVER_GONE;
}

bool handover_is_told_to_stop(const struct instance *instance)
{
    return instance->handover == HANDOVER_STOPPING || instance->handover == HANDOVER_RELEASED;
}

bool handover_can_reverse(const struct instance *instance)
{
    return handover_is_told_to_stop(instance) && instance->current.worker != NULL && !worker_is_lost(instance->current.worker);
}
