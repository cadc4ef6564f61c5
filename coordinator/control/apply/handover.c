/* The state machine for a planned move of a running instance. Taking over the broker session directly would disconnect
 * the source with inputs in flight, and those would be processed twice. Instead, the target prepares without
 * connecting. The source then stops, acknowledges its inputs and reports back. Only then does the target connect.
 *
 * The phase is replicated, so a new leader can resume the move. If the source does not report in time, the planner
 * treats it as stopped. The broker's session takeover then fences it, as in a failover. */
#include "coordinator/control/apply/machine.h"

static const enum handover next_phases[][HANDOVER_EVENTS] = {
    /* Rows are phases. Columns are the events BEGINS, IS_PREPARED, SOURCE_GONE, ABORTED and OVER. */
    [HANDOVER_NONE] = {HANDOVER_PREPARING, HANDOVER_NONE, HANDOVER_GONE, HANDOVER_NONE, HANDOVER_NONE},
    [HANDOVER_PREPARING] = {HANDOVER_PREPARING, HANDOVER_STOPPING, HANDOVER_GONE, HANDOVER_NONE, HANDOVER_NONE},
    [HANDOVER_STOPPING] = {HANDOVER_STOPPING, HANDOVER_STOPPING, HANDOVER_RELEASED, HANDOVER_NONE, HANDOVER_NONE},
    [HANDOVER_RELEASED] = {HANDOVER_RELEASED, HANDOVER_RELEASED, HANDOVER_GONE, HANDOVER_GONE, HANDOVER_NONE},
    [HANDOVER_GONE] = {HANDOVER_GONE, HANDOVER_GONE, HANDOVER_GONE, HANDOVER_GONE, HANDOVER_NONE},
};

void handover_step(struct change *change, struct instance *instance, enum handover_event event)
{
    enum handover phase = next_phases[instance->handover][event];
    if (phase == instance->handover) return;
    instance->handover = phase;
    instance_touch(change, instance);
    instance->handover_at_ms = phase == HANDOVER_NONE || phase == HANDOVER_GONE ? 0 : change->cmd->at_ms;
    if (phase == HANDOVER_RELEASED && instance->target_was_standby) holders_promote_standby(instance);
    if (event >= HANDOVER_ABORTED) return; /* For these events, the caller notifies the workers. */
    holders_notify_primary(change, instance);
    if (instance->current.worker != NULL) instance->current.worker->desired_index = change->index;
    if (instance->target.worker != NULL) instance->target.worker->desired_index = change->index;
    if (phase == HANDOVER_STOPPING && instance->migration != NULL) instance->migration->status = MIGRATION_SWITCHING;
}
