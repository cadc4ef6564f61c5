/* Changes the assignments and status of an instance. These functions keep the workers'
 * lists, the groups' status counts, control.attention and desired_index consistent. */
#include <stdlib.h>

#include "common/base/mem.h"
#include "coordinator/control/apply/machine.h"
#include "coordinator/control/state/snapshot_fields.h"

#define BACKOFF_MS_MIN 1000u
#define BACKOFF_MS_MAX 30000u
#define WORKERS_LISTED_MAX 16u /* The length of instance.workers. */

void instance_touch(struct change *change, const struct instance *instance)
{
    if (instance->sharing.feed_id != NULL) (void)map_put_cstr(&change->feeds, instance->sharing.feed_id, change);
    if (instance->sharing.feed_id != NULL || instance->group->rollout.state == ROLLOUT_ROLLING)
        (void)map_put_cstr(&change->groups, instance->group->id, change);
}

void instance_drop_prepared(struct change *change, struct instance *instance)
{
    struct worker *worker = control_worker(change->c, instance->sharing.prepared_worker);
    if (worker != NULL) worker_mark_desired_changed(change, worker);
    mem_free_at(&instance->sharing.prepared_worker);
    instance->sharing.prepared_epoch = 0;
}

struct instance *instance_new(struct change *change, struct group *group, uint32_t pipeline, uint32_t replica,
                              const char *pipeline_id)
{
    struct instance *instance = mem_zalloc(sizeof *instance);
    *instance = (struct instance){
        .pipeline_id = mem_strdup(pipeline_id),
        .group = group,
        .pipeline = pipeline,
        .replica = replica,
        .status = INSTANCE_DEPLOYING,
        .version = group->version,
        .since_ms = change->cmd->at_ms,
        .assigned_at_ms = change->cmd->at_ms,
    };
    list_init(&instance->current.node);
    list_init(&instance->target.node);
    list_init(&instance->standby.node);
    list_init(&instance->standby.wanted);
    list_init(&instance->missing_node);
    list_init(&instance->attention);
    list_append(&change->c->attention, &instance->attention);
    instance_rename(instance);
    group->status_counts[INSTANCE_DEPLOYING]++;
    map_put_cstr(&change->c->instances, pipeline_id, instance);
    return instance;
}

void instance_remove(struct change *change, struct instance *instance, const char *why)
{
    quarantine_reset(change, instance);
    instance_drop_prepared(change, instance);
    holders_notify_primary(change, instance);
    migration_end(change, instance, why);
    instance_set_target(change, instance, NULL, 0);
    instance_place(change, instance, NULL);
    instance->group->status_counts[instance->status]--;
    list_remove(&instance->attention);
    list_remove(&instance->standby.wanted);
    list_remove(&instance->missing_node);
    map_remove_cstr(&change->c->instances, instance->pipeline_id);
    instance_delete(instance);
}

void instance_set_status(struct change *change, struct instance *instance, enum instance_status status,
                         const char *error)
{
    mem_replace(&instance->error, error);
    instance_touch(change, instance);
    if (status == INSTANCE_RUNNING || status == INSTANCE_FAILED || status == INSTANCE_QUARANTINED)
        waiting_end(&instance->current.waiting);
    if (status == INSTANCE_QUARANTINED || status == INSTANCE_STOPPED) quarantine_clear(&instance->quarantine);
    if (instance->status != status) instance->since_ms = change->cmd->at_ms;
    instance->group->status_counts[instance->status]--;
    instance->group->status_counts[status]++;
    instance->status = status;
    bool needs_attention = status_needs_attention(status);
    bool has_attention = !list_is_empty(&instance->attention);
    if (needs_attention && !has_attention) list_append(&change->c->attention, &instance->attention);
    if (!needs_attention && has_attention) list_remove(&instance->attention);
    holders_notify_primary(change, instance);
    standby_update_wanted(change->c, instance);
}

void instance_clear_source_program(struct instance *instance)
{
    program_copy_free(instance->current.program);
    instance->current.program = NULL;
}

void worker_mark_desired_changed(struct change *change, struct worker *worker)
{
    worker->desired_index = change->index;
}

void group_mark_desired_changed(struct change *change, const struct group *group)
{
    for (uint32_t i = 0; i < group->instances.count; i++) {
        const struct instance *instance = group->instances.items[i];
        if (instance->current.worker != NULL) worker_mark_desired_changed(change, instance->current.worker);
        if (instance->target.worker != NULL) worker_mark_desired_changed(change, instance->target.worker);
    }
}

void instance_note_worker(struct instance *instance, const struct worker *worker)
{
    struct text_list *list = &instance->workers;
    if (worker == NULL) return;
    uint32_t kept = 0;
    bool is_full = list->count >= WORKERS_LISTED_MAX && !text_list_has(list, worker->id);
    for (uint32_t i = 0; i < list->count; i++)
        if ((is_full && i == 0) || strcmp(list->items[i], worker->id) == 0)
            free(list->items[i]);
        else
            list->items[kept++] = list->items[i];
    list->count = kept;
    text_list_add(list, worker->id);
}

void instance_place(struct change *change, struct instance *instance, struct worker *worker)
{
    struct worker *old = instance->current.worker;
    if (worker != NULL) worker_mark_desired_changed(change, worker);
    instance_touch(change, instance);
    if (old == worker) return;
    instance_note_worker(instance, worker);
    if (instance_is_member(instance)) {
        if (old != NULL) worker_mark_desired_changed(change, old);
        instance->current.worker = worker;
        instance_clear_source_program(instance);
        return;
    }
    standby_end(change, instance, NULL, false);
    if (old != NULL) {
        list_remove(&instance->current.node);
        old->assigned_count--;
        worker_mark_desired_changed(change, old);
    }
    instance->current.worker = worker;
    if (worker == NULL) instance_clear_source_program(instance);
    if (worker != NULL) {
        list_append(&worker->assigned, &instance->current.node);
        worker->assigned_count++;
        mem_replace(&instance->last_worker, worker->id);
    }
    if (old != NULL) worker_check_empty(change, old);
}

void instance_set_target(struct change *change, struct instance *instance, struct worker *target, uint64_t epoch)
{
    struct worker *old = instance->target.worker;
    if (instance->target_sync == TARGET_SYNC_COPYING) {
        /* The source closes its link to the previous target, whose copy a standby makes unnecessary. */
        if (instance->current.worker != NULL) worker_mark_desired_changed(change, instance->current.worker);
        if (instance->standby.is_in_sync && instance->copies.standby.worker != NULL)
            holders_release_spares(change, instance, instance->target.epoch + 1);
    }
    instance_touch(change, instance);
    instance->target_was_standby = false;
    instance->target_sync = TARGET_SYNC_NONE;
    instance->target.epoch = epoch;
    instance->target.seq = 0;
    waiting_end(&instance->target.waiting);
    if (target != NULL) worker_mark_desired_changed(change, target);
    if (old == target) return;
    instance_note_worker(instance, target);
    if (old != NULL) {
        list_remove(&instance->target.node);
        old->incoming_count--;
        worker_mark_desired_changed(change, old);
    }
    instance->target.worker = target;
    if (target != NULL) {
        list_append(&target->incoming, &instance->target.node);
        target->incoming_count++;
    }
    if (old != NULL) worker_check_empty(change, old);
}

/* ---- Assignments ---- */

static bool makes_record(enum move_reason reason)
{
    return reason != MOVE_RETRY && reason != MOVE_DEPLOY;
}

/* True if the instance can be assigned without a handover from another worker. */
static bool is_direct(const struct instance *instance, const struct worker *target, enum move_reason reason)
{
    if (instance->current.worker == target) return true;
    if (instance->migration != NULL) return false;
    return instance->current.worker == NULL || (reason == MOVE_RETRY && !worker_is_lost(instance->current.worker));
}

void instance_end_move(struct change *change, struct instance *instance, const char *why)
{
    migration_end(change, instance, why);
    instance_set_target(change, instance, NULL, 0);
}

static void assign_directly(struct change *change, struct instance *instance, struct worker *target, uint64_t epoch)
{
    instance->current.is_running = false;
    instance_end_move(change, instance, "replaced by a new assignment");
    instance->current.epoch = epoch;
    instance->current.seq = 0;
    waiting_end(&instance->current.waiting);
    instance_clear_source_program(instance);
    handover_step(change, instance, HANDOVER_OVER);
    instance_place(change, instance, target);
    instance_set_status(change, instance, INSTANCE_DEPLOYING, NULL);
    if (instance->failures == 0) history_add_instance(change, HISTORY_PLACEMENT_ASSIGNED, instance, "");
}

/* True if the current worker has yet to receive or claim the state, so it has nothing to hand over. */
static bool is_source_waiting(const struct instance *instance)
{
    bool is_reset = copies_are_needed(instance) && instance->copies.generation == 0;
    return !instance_is_source_gone(instance) && !instance->current.is_running &&
           (is_reset || instance_lacks_copy_on(instance, instance->current.worker));
}

static void start_move(struct change *change, struct instance *instance, struct worker *target, uint64_t epoch,
                       enum move_reason reason, const char *migration_id)
{
    if (instance->current.worker == NULL || worker_is_lost(instance->current.worker) ||
        instance->status == INSTANCE_FAILED || is_source_waiting(instance))
        handover_step(change, instance, HANDOVER_SOURCE_GONE);
    if (reason == MOVE_CONNECTOR_FAILURE && instance->target.worker != NULL)
        waiting_record_unreachable(change, instance, instance->target.worker, &instance->target.waiting);
    instance_set_target(change, instance, target, epoch);
    handover_step(change, instance, HANDOVER_BEGINS);
    if (instance->current.worker != NULL) worker_mark_desired_changed(change, instance->current.worker);
    /* A probe is not shown as migrating, because the instance moves only if the target can connect. */
    bool is_probe = reason == MOVE_CONNECTOR_FAILURE && !instance_is_source_gone(instance);
    instance_set_status(change, instance, is_probe ? INSTANCE_DEPLOYING : INSTANCE_MIGRATING, NULL);
    if (instance->migration != NULL)
        migration_retarget(change, instance);
    else if (makes_record(reason))
        migration_open(change, instance, migration_id, reason);
    else if (instance->failures == 0)
        history_add_instance(change, HISTORY_PLACEMENT_ASSIGNED, instance, move_reason_name(reason));
}

uint64_t instance_next_epoch(struct change *change, struct instance *instance)
{
    standby_end(change, instance, NULL, false);
    return ++instance->last_epoch;
}

void instance_assign(struct change *change, struct instance *instance, struct worker *target, enum move_reason reason,
                     const char *migration_id)
{
    bool moves_state = target != instance->current.worker && standby_moves_state(instance, reason);
    bool is_standby = moves_state && instance->standby.is_in_sync && instance->standby.worker == target;
    bool keeps_standby = moves_state ? instance->standby.is_in_sync : standby_stays(instance, target, reason);
    keeps_standby |= standby_stays_for_edit(instance, target, reason);
    if (!keeps_standby) standby_end(change, instance, NULL, false);
    uint64_t epoch = is_standby ? instance->standby.epoch : ++instance->last_epoch;
    const struct worker *source = copies_source(change->c, instance);
    if (source != NULL && !copy_role_is(&instance->copies.primary, source->id)) {
        holders_promote_standby(instance);
        instance->copies.promoted_epoch = epoch;
    }
    holders_forget_listings(instance);
    instance->assigned_at_ms = change->cmd->at_ms;
    health_on_assigned(instance, instance->program != NULL || instance->version == instance->group->version,
                       change->cmd->at_ms);
    if (instance->program == NULL) instance->version = instance->group->version;
    if (is_direct(instance, target, reason))
        assign_directly(change, instance, target, epoch);
    else
        start_move(change, instance, target, epoch, reason, migration_id);
    if (moves_state) instance->target_sync = TARGET_SYNC_CHECKING;
    if (is_standby)
        instance->target.seq = instance->standby.seq; /* Its earlier reports precede the check. */
    else
        standby_evict_excess(change, target);
}

void instance_fail_over(struct change *change, struct instance *instance, struct worker *target, uint64_t epoch,
                        const char *migration_id)
{
    instance->assigned_at_ms = change->cmd->at_ms;
    health_on_assigned(instance, true, change->cmd->at_ms);
    handover_step(change, instance, HANDOVER_SOURCE_GONE);
    start_move(change, instance, target, epoch, MOVE_FAILOVER, migration_id);
}

void instance_switch(struct change *change, struct instance *instance, struct worker *target, uint64_t epoch,
                     enum move_reason reason, const char *migration_id)
{
    instance->assigned_at_ms = change->cmd->at_ms;
    health_on_assigned(instance, true, change->cmd->at_ms);
    start_move(change, instance, target, epoch, reason, migration_id);
    instance->target_was_standby = true;
    handover_step(change, instance, HANDOVER_IS_PREPARED);
}

uint64_t instance_backoff_ms(uint32_t failures)
{
    uint32_t doublings = failures > 6 ? 6 : failures;
    uint64_t wait_ms = doublings == 0 ? 0 : (uint64_t)BACKOFF_MS_MIN << (doublings - 1);
    return wait_ms > BACKOFF_MS_MAX ? BACKOFF_MS_MAX : wait_ms;
}

bool instance_has_usable_target(const struct instance *instance)
{
    bool lacks_state = instance->target_sync != TARGET_SYNC_NONE && !instance->target_was_standby;
    return instance->target.worker != NULL && !lacks_state;
}

void instance_take_over(struct change *change, struct instance *instance, const char *error)
{
    instance->current.epoch = instance->target.epoch;
    instance->current.seq = instance->target.seq;
    instance->current.is_running = false; /* The caller sets this if the target is running. */
    instance_clear_source_program(instance);
    handover_step(change, instance, HANDOVER_OVER);
    migration_end(change, instance, error);
}

void instance_settle_on_target(struct change *change, struct instance *instance)
{
    struct worker *target = instance->target.worker;
    struct waiting waiting = instance->target.waiting;
    instance->target.waiting = (struct waiting){0};
    instance_take_over(change, instance, instance->current.is_running ? waiting.error : NULL);
    waiting_end(&instance->current.waiting);
    instance->current.waiting = waiting;
    instance_set_status(change, instance, INSTANCE_DEPLOYING, NULL);
    /* Place the instance before clearing the target, so that a draining worker never appears empty. */
    instance_place(change, instance, target);
    instance_set_target(change, instance, NULL, 0);
    standby_update_wanted(change->c, instance);
}

void instance_unplace(struct change *change, struct instance *instance, enum instance_status status, const char *why)
{
    handover_step(change, instance, HANDOVER_ABORTED);
    instance_end_move(change, instance, why);
    instance_place(change, instance, NULL);
    instance->current.is_running = false;
    waiting_end(&instance->current.waiting);
    instance_set_status(change, instance, status, NULL);
}

/* ---- Quarantine ---- */

void instance_set_oom_count(struct change *change, struct instance *instance, uint32_t count)
{
    change->c->suspects += count > 0;
    change->c->suspects -= instance->oom_count > 0;
    instance->oom_count = count;
}

void quarantine_reset(struct change *change, struct instance *instance)
{
    instance_set_oom_count(change, instance, 0);
    instance->crashed_epoch = 0;
    instance->cleared_epoch = instance->last_epoch;
}

void quarantine_clear(struct quarantine *quarantine)
{
    mem_free_at(&quarantine->reason);
    program_list_free(&quarantine->programs);
    quarantine->since_ms = 0;
}
