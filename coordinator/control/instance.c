/* Changes the assignments and status of an instance. All such changes go through this file, which keeps the workers'
 * lists, the groups' status counts, control.attention and desired_index consistent. */
#include <stdlib.h>

#include "common/base/mem.h"
#include "coordinator/control/machine.h"
#include "coordinator/control/snapshot_fields.h"

#define BACKOFF_MS_MIN 1000u
#define BACKOFF_MS_MAX 30000u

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
    list_init(&instance->attention);
    list_append(&change->c->attention, &instance->attention);
    instance_rename(instance);
    group->status_counts[INSTANCE_DEPLOYING]++;
    map_put_cstr(&change->c->instances, pipeline_id, instance);
    return instance;
}

void instance_rename(struct instance *instance)
{
    struct text_builder name = {0};
    spec_instance_name(&name, instance_spec(instance), instance->replica);
    free(instance->name);
    instance->name = text_builder_take(&name);
}

void instance_delete(struct instance *instance)
{
    fields_free(instance_fields(), instance);
    free(instance->name);
    program_copy_free(instance->program);
    program_copy_free(instance->current.program);
    free(instance);
}

void instance_remove(struct change *change, struct instance *instance, const char *why)
{
    quarantine_reset(change, instance);
    migration_end(change, instance, why);
    instance_set_target(change, instance, NULL, 0);
    instance_place(change, instance, NULL);
    instance->group->status_counts[instance->status]--;
    list_remove(&instance->attention);
    list_remove(&instance->standby.wanted);
    map_remove_cstr(&change->c->instances, instance->pipeline_id);
    instance_delete(instance);
}

bool status_needs_attention(enum instance_status status)
{
    return status != INSTANCE_RUNNING && status != INSTANCE_STOPPED && status != INSTANCE_QUARANTINED;
}

void instance_set_status(struct change *change, struct instance *instance, enum instance_status status,
                         const char *error)
{
    mem_replace(&instance->error, error);
    if (status == INSTANCE_RUNNING || status == INSTANCE_FAILED || status == INSTANCE_QUARANTINED)
        waiting_end(&instance->current.waiting);
    if (instance->status != status) instance->since_ms = change->cmd->at_ms;
    instance->group->status_counts[instance->status]--;
    instance->group->status_counts[status]++;
    instance->status = status;
    bool needs_attention = status_needs_attention(status);
    bool has_attention = !list_is_empty(&instance->attention);
    if (needs_attention && !has_attention) list_append(&change->c->attention, &instance->attention);
    if (!needs_attention && has_attention) list_remove(&instance->attention);
    standby_update_wanted(change->c, instance);
}

static void clear_source_program(struct instance *instance)
{
    program_copy_free(instance->current.program);
    instance->current.program = NULL;
}

static void mark_desired_changed(struct change *change, struct worker *worker)
{
    worker->desired_index = change->index;
}

void instance_place(struct change *change, struct instance *instance, struct worker *worker)
{
    struct worker *old = instance->current.worker;
    if (worker != NULL) mark_desired_changed(change, worker);
    if (old == worker) return;
    standby_end(change, instance, NULL, false);
    if (old != NULL) {
        list_remove(&instance->current.node);
        old->assigned_count--;
        mark_desired_changed(change, old);
    }
    instance->current.worker = worker;
    if (worker == NULL) clear_source_program(instance);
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
    instance->target_was_standby = false;
    instance->target.epoch = epoch;
    instance->target.seq = 0;
    waiting_end(&instance->target.waiting);
    if (target != NULL) mark_desired_changed(change, target);
    if (old == target) return;
    if (old != NULL) {
        list_remove(&instance->target.node);
        old->incoming_count--;
        mark_desired_changed(change, old);
    }
    instance->target.worker = target;
    if (target != NULL) {
        list_append(&target->incoming, &instance->target.node);
        target->incoming_count++;
    }
    if (old != NULL) worker_check_empty(change, old);
}

/* ---- assignments ---- */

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
    bool keeps_running =
        instance->current.is_running && instance->current.worker == target && !instance_is_source_gone(instance);
    /* In place, the previous program keeps running until the worker replaces it. */
    instance->current.is_running = keeps_running;
    instance_end_move(change, instance, "replaced by a new assignment");
    instance->current.epoch = epoch;
    instance->current.seq = 0;
    waiting_end(&instance->current.waiting);
    clear_source_program(instance);
    handover_step(change, instance, HANDOVER_OVER);
    instance_place(change, instance, target);
    instance_set_status(change, instance, INSTANCE_DEPLOYING, NULL);
    if (instance->failures == 0) history_add_instance(change, HISTORY_PLACEMENT_ASSIGNED, instance, "");
}

static void start_move(struct change *change, struct instance *instance, struct worker *target, uint64_t epoch,
                       enum move_reason reason, const char *migration_id)
{
    if (instance->current.worker == NULL || worker_is_lost(instance->current.worker) ||
        instance->status == INSTANCE_FAILED)
        handover_step(change, instance, HANDOVER_SOURCE_GONE);
    if (reason == MOVE_CONNECTOR_FAILURE && instance->target.worker != NULL)
        waiting_record_unreachable(change, instance, instance->target.worker, &instance->target.waiting);
    instance_set_target(change, instance, target, epoch);
    handover_step(change, instance, HANDOVER_BEGINS);
    if (instance->current.worker != NULL) mark_desired_changed(change, instance->current.worker);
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

/* Allocates a new epoch. This drops any standby, whose epoch would no longer be the highest. */
static uint64_t next_epoch(struct change *change, struct instance *instance)
{
    standby_end(change, instance, NULL, false);
    return ++instance->last_epoch;
}

void instance_assign(struct change *change, struct instance *instance, struct worker *target, enum move_reason reason,
                     const char *migration_id)
{
    uint64_t epoch = standby_stays(instance, target, reason) ? ++instance->last_epoch : next_epoch(change, instance);
    const struct worker *source = copies_source(change->c, instance);
    if (source != NULL && !copy_role_is(&instance->copies.primary, source->id)) holders_promote_standby(instance);
    holders_forget_listings(instance);
    instance->assigned_at_ms = change->cmd->at_ms;
    if (instance->program == NULL) instance->version = instance->group->version;
    if (is_direct(instance, target, reason))
        assign_directly(change, instance, target, epoch);
    else
        start_move(change, instance, target, epoch, reason, migration_id);
    standby_evict_excess(change, target);
}

void instance_fail_over(struct change *change, struct instance *instance, struct worker *target, uint64_t epoch,
                        const char *migration_id)
{
    instance->assigned_at_ms = change->cmd->at_ms;
    handover_step(change, instance, HANDOVER_SOURCE_GONE);
    start_move(change, instance, target, epoch, MOVE_FAILOVER, migration_id);
}

void instance_switch(struct change *change, struct instance *instance, struct worker *target, uint64_t epoch,
                     enum move_reason reason, const char *migration_id)
{
    instance->assigned_at_ms = change->cmd->at_ms;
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

static bool fits_its_worker(const struct instance *instance)
{
    return labels_match(&instance->current.worker->labels, &instance_spec(instance)->worker_selector);
}

/* Handles an aborted move that was part of an update. The update is retried on the current worker if its labels match.
 * Otherwise that worker runs the previous program until another target is found, at a new epoch if it had been
 * stopped. */
static void return_from_update(struct change *change, struct instance *instance, bool was_stopped)
{
    if (fits_its_worker(instance)) {
        instance_assign(change, instance, instance->current.worker, MOVE_RETRY, NULL);
        return;
    }
    if (was_stopped) {
        instance->current.epoch = next_epoch(change, instance);
        instance->current.seq = 0;
        handover_step(change, instance, HANDOVER_OVER);
        instance->current.is_running = false;
        mark_desired_changed(change, instance->current.worker);
    }
    instance_set_status(change, instance, INSTANCE_DEPLOYING, NULL);
}

void instance_abort(struct change *change, struct instance *instance, const char *error, bool is_failure)
{
    bool was_move = instance->target.worker != NULL, can_reverse = handover_can_reverse(instance);
    bool can_return = was_move && instance->current.worker != NULL && !instance_is_source_gone(instance);
    bool keeps_running = can_return && !can_reverse && !worker_is_lost(instance->current.worker);
    if (!keeps_running && standby_take_over(change, instance, NULL)) {
        if (is_failure) history_add_error(change, HISTORY_PLACEMENT_FAILED, instance, error);
        return;
    }
    if (!keeps_running) standby_end(change, instance, NULL, false);
    instance->failures += is_failure;
    instance->retry_at_ms = is_failure ? change->cmd->at_ms + instance_backoff_ms(instance->failures) : 0;
    handover_step(change, instance, HANDOVER_ABORTED);
    instance_end_move(change, instance, error);
    if (can_reverse) rollout_postpone(change, instance);
    if (instance->current.program != NULL && (can_reverse || can_return)) {
        return_from_update(change, instance, can_reverse);
        return;
    }
    if (can_reverse) {
        /* Preserve the wait record, so that other instances waiting for this connector do not repeat the probe. */
        struct waiting waiting = instance->current.waiting;
        instance->current.waiting = (struct waiting){0};
        instance_assign(change, instance, instance->current.worker, MOVE_RETRY, NULL);
        instance->current.waiting = waiting;
        return;
    }
    if (can_return) {
        instance_set_status(change, instance, instance_source_status(instance), NULL);
        rollout_resume(change, instance);
        return;
    }
    /* Keep the flag set if the retry must start with the previous program. */
    instance->current.is_running = instance_previous_program(instance) != NULL;
    instance_set_status(change, instance, INSTANCE_FAILED, error);
    history_add_error(change, HISTORY_PLACEMENT_FAILED, instance, error);
}

bool instance_has_usable_target(const struct instance *instance)
{
    return instance->target.worker != NULL && !instance_is_update_preparing(instance);
}

void instance_lose_source(struct change *change, struct instance *instance, const char *why)
{
    if (standby_take_over(change, instance, NULL)) return;
    bool has_usable_target = instance_has_usable_target(instance);
    handover_step(change, instance, HANDOVER_SOURCE_GONE);
    if (!has_usable_target) instance_abort(change, instance, why, false);
}

void instance_take_over(struct change *change, struct instance *instance, const char *error)
{
    instance->current.epoch = instance->target.epoch;
    instance->current.seq = instance->target.seq;
    instance->current.is_running = false; /* The caller sets this if the target is running. */
    clear_source_program(instance);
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

/* True if the older program assigned to the current worker has become the desired program again. */
static bool has_desired_program(const struct instance *instance)
{
    return instance->current.program != NULL && !worker_is_lost(instance->current.worker) &&
           program_views_same(program_view_of(instance->current.program), instance_program(instance));
}

/* True if a rollback restored the program that the source of a move is still running or starting, so no restart is
 * needed. */
static bool can_keep_assignment(const struct instance *instance)
{
    bool is_active = instance->current.is_running || instance->current.waiting.error != NULL;
    return is_active && instance->roll == ROLL_NONE && !instance_is_source_gone(instance) &&
           !handover_is_stop_requested(instance) && has_desired_program(instance);
}
static void keep_assignment(struct change *change, struct instance *instance)
{
    instance->version = instance->current.program->version;
    clear_source_program(instance);
    handover_step(change, instance, HANDOVER_ABORTED);
    instance_end_move(change, instance, "the group was rolled back to the running version");
    /* No other program has subscribed in the meantime. */
    if (instance->current.is_running) program_list_free(&instance->previous);
    instance_set_status(change, instance, instance_source_status(instance), NULL);
}

void instance_drop_update(struct change *change, struct instance *instance)
{
    bool is_at_worker = instance->current.worker != NULL && !worker_is_lost(instance->current.worker) &&
                        !instance_is_source_gone(instance);
    waiting_end(&instance->current.waiting);
    if (has_desired_program(instance)) clear_source_program(instance);
    if (handover_is_stop_requested(instance)) return;
    handover_step(change, instance, HANDOVER_ABORTED);
    instance_end_move(change, instance, "the update is waiting for a connector; the previous version keeps running");
    if (!is_at_worker) return;
    instance_set_status(change, instance,
                        instance->current.program == NULL ? instance_source_status(instance) : INSTANCE_DEPLOYING,
                        NULL);
}

/* Handles an update for which no worker is available. A live worker keeps running the previous program. A lost worker
 * must not resume that program if it returns. */
static void await_target(struct change *change, struct instance *instance)
{
    static const char why[] = "the new version cannot run on the selected worker";
    if (instance->current.worker != NULL && worker_is_lost(instance->current.worker))
        handover_step(change, instance, HANDOVER_SOURCE_GONE);
    if (instance->target.worker != NULL)
        instance_abort(change, instance, why, false);
    else if (instance_awaits_target(instance))
        instance_set_status(change, instance, INSTANCE_DEPLOYING, NULL);
    else if (instance->current.worker == NULL || !worker_is_lost(instance->current.worker))
        instance_unplace(change, instance, INSTANCE_DEPLOYING, why);
}

/* True if the pipeline's worker_affinity names `preferred`. */
static bool has_affinity_for(const struct instance *instance, const struct worker *preferred)
{
    const char *affinity = instance_spec(instance)->worker_affinity;
    return affinity != NULL && strcmp(affinity, preferred->id) == 0;
}

void instance_reassign(struct change *change, struct instance *instance, struct worker *preferred)
{
    quarantine_reset(change, instance);
    mem_replace(&instance->logged_error, NULL);
    instance->failures = 0;
    instance->retry_at_ms = 0;
    const struct label_list *selector = &instance_spec(instance)->worker_selector;
    struct worker *worker = instance->current.worker;
    bool may_stay =
        worker != NULL && !worker_is_lost(worker) && !instance_is_source_gone(instance) && fits_its_worker(instance);
    bool may_move =
        preferred != NULL && worker_is_ready(preferred) && (preferred == worker || worker_has_capacity(preferred));
    if (can_keep_assignment(instance)) {
        keep_assignment(change, instance);
        return;
    }
    if (instance->target.worker != NULL && worker_is_ready(instance->target.worker) &&
        labels_match(&instance->target.worker->labels, selector))
        instance_assign(change, instance, instance->target.worker, MOVE_DEPLOY, NULL);
    else if (may_stay && !(may_move && has_affinity_for(instance, preferred)))
        instance_assign(change, instance, worker, MOVE_DEPLOY, NULL);
    else if (may_move)
        instance_assign(change, instance, preferred, MOVE_DEPLOY, NULL);
    else
        await_target(change, instance);
}
