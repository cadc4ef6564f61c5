/* Promotes a standby after a failure or for a planned move. standby.c explains why it has the full state. */
#include "common/base/mem.h"
#include "common/base/rng.h"
#include "coordinator/control/apply/machine.h"
#include "coordinator/control/state/dependencies.h"

void standby_force_takeover(struct change *change, struct instance *instance, const char *migration_id)
{
    struct worker *worker = instance->standby.worker;
    uint64_t epoch = instance->standby.epoch;
    bool is_outdated = instance_standby_is_outdated(instance);
    standby_release(change, instance);
    /* The worker builds the program that is now desired, and continues from the standby's state. */
    if (is_outdated) epoch = ++instance->last_epoch;
    holders_promote_standby(instance);
    instance_fail_over(change, instance, worker, epoch, migration_id);
}

/* The standby cannot take over after the source of a move has stopped, because the target may already be running. */
bool standby_take_over(struct change *change, struct instance *instance, const char *migration_id)
{
    if (!instance->standby.is_in_sync || instance_is_source_gone(instance)) return false;
    standby_force_takeover(change, instance, migration_id);
    return true;
}

/* True if a move may switch to the standby without a check of its connectors. A drain must empty its worker, and a
 * pipeline that is not running risks no outage. */
static bool may_switch(const struct instance *instance, enum move_reason reason)
{
    if (standby_moves_state(instance, reason))
        return reason == MOVE_DRAIN ||
               (reason == MOVE_MANUAL && (!instance->current.is_running || instance->current.worker->is_leaving));
    return (reason == MOVE_MANUAL || reason == MOVE_DRAIN) && instance_runs_undisturbed(instance);
}

bool standby_switch(struct change *change, struct instance *instance, struct worker *target, enum move_reason reason,
                    const char *migration_id)
{
    uint64_t epoch = instance->standby.epoch;
    if (target == NULL || instance->standby.worker != target || !instance->standby.is_in_sync ||
        !worker_is_ready(target))
        return false;
    if (instance_standby_is_outdated(instance)) return false;
    if (instance->current.is_running && !instance->current.worker->is_leaving &&
        dependencies_move_obstacle(instance, target) != NULL)
        return false;
    if (!may_switch(instance, reason)) return false;
    standby_release(change, instance);
    instance_switch(change, instance, target, epoch, reason, migration_id);
    return true;
}

/* Acts before the worker is declared lost. A false alarm costs only a takeover or a resync, and loses no state. */
void standby_exclude_worker(struct change *change, struct worker *worker, uint64_t seed)
{
    struct rng ids;
    rng_init(&ids, seed);
    LIST_EACH (node, &worker->standbys) {
        struct instance *instance = container_of(node, struct instance, standby.node);
        if (instance_runs_undisturbed(instance))
            standby_end(change, instance, "the standby's worker stopped responding", true);
    }
    LIST_EACH (node, &worker->assigned) {
        struct instance *instance = container_of(node, struct instance, current.node);
        char migration_id[RNG_UUID_BYTES];
        if (!instance_can_fail_over(instance)) continue;
        rng_uuid(&ids, migration_id);
        standby_force_takeover(change, instance, migration_id);
        standby_avoid_worker(&instance->standby, worker);
    }
}
