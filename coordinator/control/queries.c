/* Conditions on the replicated state that command handlers, the planner and the API share. */
#include <string.h>

#include "coordinator/control/copies.h"
#include "coordinator/control/state_internal.h"

bool is_at_limit(size_t count, uint32_t count_max)
{
    return count_max != 0 && count >= count_max;
}

bool status_needs_attention(enum instance_status status)
{
    return status != INSTANCE_RUNNING && status != INSTANCE_STOPPED && status != INSTANCE_QUARANTINED;
}

/* ---- Moves and updates ---- */

bool instance_is_source_gone(const struct instance *instance)
{
    return instance->handover == HANDOVER_RELEASED || instance->handover == HANDOVER_GONE;
}

bool handover_is_stop_requested(const struct instance *instance)
{
    return instance->handover == HANDOVER_STOPPING || instance->handover == HANDOVER_RELEASED;
}

bool handover_can_reverse(const struct instance *instance)
{
    return handover_is_stop_requested(instance) && instance->current.worker != NULL &&
           !worker_is_lost(instance->current.worker);
}

bool instance_must_update(const struct instance *instance, struct program_view next)
{
    bool has_old_contents = instance->program != NULL && instance->program->contents.count > 0;
    /* The subscriptions of an instance that is not running are unknown. */
    bool is_starting = instance->program != NULL && instance->status != INSTANCE_RUNNING;
    return instance_is_draining(instance) || has_old_contents || is_starting ||
           !program_views_equal(instance_program(instance), next);
}

bool instance_has_old_connector(const struct instance *instance, const char *connector)
{
    return instance->program != NULL && connector_list_find(&instance->program->contents, connector) != NULL;
}

/* ---- Standbys ---- */

bool instance_is_stateful(const struct instance *instance)
{
    return instance->is_stateful || instance->has_state;
}

bool instance_is_in_place(const struct instance *instance)
{
    bool is_preparing = instance->handover == HANDOVER_PREPARING &&
                        (migration_is_probe(instance->migration) || instance->target_sync != TARGET_SYNC_NONE);
    bool is_stable =
        (instance->target.worker == NULL || is_preparing) && instance->roll == ROLL_NONE && !instance->is_unsubscribed;
    return is_stable && instance->current.program == NULL && !worker_is_lost(instance->current.worker);
}

bool instance_runs_undisturbed(const struct instance *instance)
{
    return instance_is_processing(instance) && instance->target.worker == NULL && instance_is_in_place(instance);
}

bool instance_can_replicate(const struct instance *instance)
{
    bool is_disconnected = instance->status == INSTANCE_DEPLOYING && instance->current.waiting.error != NULL &&
                           instance->previous.count == 0;
    return instance_is_stateful(instance) && (instance_is_processing(instance) || is_disconnected) &&
           instance->target.worker == NULL && instance->retired.count == 0 && instance_is_in_place(instance) &&
           copy_role_is(&instance->copies.primary, instance->current.worker->id);
}

bool instance_is_target_copying(const struct instance *instance)
{
    return instance->target_sync == TARGET_SYNC_COPYING && instance_is_target_paused(instance);
}

bool instance_target_report_is_new(const struct instance *instance, const struct worker *worker, uint64_t epoch,
                                   uint64_t standby, uint64_t standby_lost)
{
    bool is_from_source = instance->current.worker == worker && instance->current.epoch == epoch;
    return is_from_source && instance_is_target_copying(instance) &&
           (standby_lost == instance->target.epoch ||
            (standby == instance->target.epoch && instance->handover == HANDOVER_PREPARING));
}

bool instance_standby_has_previous(const struct instance *instance)
{
    return instance->standby.worker != NULL && instance->standby.epoch < instance->current.epoch &&
           instance->previous.count > 0;
}

bool instance_can_fail_over(const struct instance *instance)
{
    return instance->standby.is_in_sync && instance_is_in_place(instance);
}

bool worker_is_in_standby_pair(const struct worker *worker)
{
    LIST_EACH (node, &worker->assigned)
        if (instance_can_fail_over(container_of(node, struct instance, current.node))) return true;
    LIST_EACH (node, &worker->standbys)
        if (instance_runs_undisturbed(container_of(node, struct instance, standby.node))) return true;
    return false;
}

bool instance_standby_report_is_new(const struct instance *instance, const struct worker *worker, uint64_t epoch,
                                    uint64_t standby, uint64_t standby_lost)
{
    if (instance_target_report_is_new(instance, worker, epoch, standby, standby_lost)) return true;
    if (instance->standby.worker == NULL)
        return standby_lost != 0 && standby_lost == instance->copies.standby.epoch &&
               copy_role_is(&instance->copies.primary, worker->id) && instance_desired_epoch(instance, worker) == epoch;
    bool is_from_primary = instance->current.worker == worker && instance->current.epoch == epoch;
    return is_from_primary && (standby_lost == instance->standby.epoch ||
                               (standby == instance->standby.epoch && !instance->standby.is_in_sync));
}

static bool has_another_worker(const struct control *c, const struct worker *excluded)
{
    MAP_EACH (entry, &c->workers)
        if (entry->value != excluded && worker_is_ready(entry->value)) return true;
    return false;
}

const char *instance_standby_obstacle(const struct control *c, const struct instance *instance)
{
    if (!instance_is_stateful(instance) || instance->standby.worker != NULL) return NULL;
    if (!instance_is_processing(instance))
        return instance->current.is_running ? "an update is pending" : "the pipeline is not running";
    if (!has_another_worker(c, instance->current.worker)) return "only one worker";
    return instance->standby.error != NULL ? instance->standby.error
                                           : "no other worker has free capacity and matching labels";
}

/* ---- Rescaling ---- */

bool instances_are_siblings(const struct instance *a, const struct instance *b)
{
    return (a->shard == NULL) == (b->shard == NULL) && strcmp(instance_spec(a)->name, instance_spec(b)->name) == 0;
}

struct instance *instance_sibling(const struct instance *instance, uint32_t replica)
{
    const struct group *group = instance->group;
    for (uint32_t i = 0; i < group->instances.count; i++) {
        struct instance *other = group->instances.items[i];
        if (other->replica == replica && instances_are_siblings(other, instance)) return other;
    }
    return NULL;
}

struct instance *rescale_subscriber(const struct instance *first, uint32_t replica)
{
    struct instance *instance = instance_sibling(first, replica);
    return instance == NULL || instance_is_draining(instance) || instance->status == INSTANCE_STOPPED ? NULL : instance;
}

/* A replica that is being removed and cannot run is not awaited. The other replicas then report its state as lost. */
bool rescale_awaits(const struct control *c, const struct instance *instance, uint32_t staying)
{
    if (instance->status == INSTANCE_RUNNING) return instance->copies.is_before_barrier;
    bool is_returning =
        copies_are_needed(instance) && instance->status != INSTANCE_QUARANTINED &&
        (instance->failures == 0 || instance->copies.lacks_share || copies_are_unreachable(c, instance));
    return instance->replica < staying || is_returning ||
           (instance->status != INSTANCE_FAILED && instance->current.worker != NULL);
}

enum run_wait instance_awaits_predecessors(const struct instance *instance)
{
    const struct group *group = instance->group;
    enum run_wait wait = RUN_WAIT_NONE;
    if (instance->predecessors == NULL) return wait;
    if (instance->pipeline == UINT32_MAX)
        return RUN_WAIT_UNLIMITED; /* A rollback may have restored the predecessors. */
    for (uint32_t i = group->instances.count; i > 0 && group->instances.items[i - 1]->pipeline == UINT32_MAX; i--) {
        const struct instance *leaving = group->instances.items[i - 1];
        if (leaving->status == INSTANCE_QUARANTINED || strstr(instance->predecessors, leaving->pipeline_id) == NULL)
            continue;
        if (!instance_is_draining(leaving)) return RUN_WAIT_UNLIMITED;
        wait = RUN_WAIT_LIMITED;
    }
    return wait;
}

bool instance_must_pause(const struct instance *instance)
{
    if (instance->group->paused_at_ms == 0) return false;
    const struct instance *first =
        instance_spec(instance)->partition_key == NULL ? NULL : instance_sibling(instance, 0);
    return first == NULL || first->rescale.phase != RUN_BARRIER_REACHED;
}

/* A replica that is down still has its state and its broker session. The barrier waits until it runs again. */
static bool can_reach_barrier(const struct instance *instance)
{
    bool has_run = instance->has_run || instance->processing_epoch != 0;
    return instance->status == INSTANCE_RUNNING || (has_run && instance->status != INSTANCE_QUARANTINED);
}

bool rescale_preserves_state(const struct instance *first, const struct spec_pipeline *next)
{
    const struct spec_pipeline *now = instance_spec(first);
    if (now->partition_key == NULL || next->partition_key == NULL) return false;
    if (strcmp(now->partition_key, next->partition_key) != 0) return false;
    if (first->rescale.phase == RUN_BARRIER_PENDING || first->rescale.phase == RUN_BARRIER_REACHED) return true;
    for (uint32_t i = 0; i < now->replicas; i++) {
        const struct instance *instance = rescale_subscriber(first, i);
        if (instance == NULL || !can_reach_barrier(instance) || instance_spec(instance)->replicas != now->replicas)
            return false;
    }
    return instance_is_stateful(first);
}

/* ---- Quarantine and unreachable connectors ---- */

bool instance_is_suspect(const struct instance *instance, uint64_t now_ms)
{
    bool has_run = instance->status == INSTANCE_RUNNING && now_ms >= instance->since_ms &&
                   now_ms - instance->since_ms >= QUARANTINE_CLEAR_MS;
    return instance->oom_count > 0 && !has_run;
}

bool instance_is_prime_suspect(const struct instance *instance, uint32_t pending_ooms, uint64_t now_ms)
{
    return instance_is_suspect(instance, now_ms) && instance->oom_count + pending_ooms >= QUARANTINE_OOM_COUNT;
}

/* True if the record applies to the instance. A cluster connector's record applies to all its users. The record of a
 * connector declared in a program applies only to that pipeline. */
static bool applies_to(const struct unreachable_connector *record, const struct instance *instance,
                       const char *connector)
{
    if (strcmp(record->connector, connector) != 0) return false;
    if (record->declared_by == NULL) return instance_uses(instance, connector);
    size_t group_length = strlen(instance->group->name);
    return strncmp(record->declared_by, instance->group->name, group_length) == 0 &&
           record->declared_by[group_length] == '/' &&
           strcmp(record->declared_by + group_length + 1, instance_spec(instance)->name) == 0;
}

struct unreachable_connector *worker_find_unreachable(const struct worker *worker, const struct instance *instance,
                                                      const char *connector)
{
    for (uint32_t i = 0; i < worker->unreachable_connectors.count; i++)
        if (applies_to(&worker->unreachable_connectors.items[i], instance, connector))
            return &worker->unreachable_connectors.items[i];
    return NULL;
}

uint64_t worker_unreachable_at_ms(const struct worker *worker, const struct instance *instance, const char *connector)
{
    const struct unreachable_connector *record = worker_find_unreachable(worker, instance, connector);
    return record == NULL ? 0 : record->at_ms;
}
