/* Tracks the standby of each instance with a feed (docs/internals/replication.md).
 *
 * The Raft log orders these decisions. After reporting its standby as in sync, the primary publishes no output that it
 * has not replicated, until it learns that the standby was dropped. If the primary's loss is logged first, the standby
 * therefore has the full state. If the standby's removal is logged first, it is never promoted.
 *
 * A new assignment drops the standby, with two exceptions:
 * - During a planned move, the standby stays in sync until the target replaces it.
 * - During an in-place update, the standby stays, unless the worker must restart the pipeline. */
#include "common/base/mem.h"
#include "coordinator/control/apply/machine.h"
#include "coordinator/control/state/dependencies.h"

#define FAILED_WORKERS_MAX 16u
#define STEADY_MS 10000u /* The consecutive failure count restarts if a standby was in sync for this long. */

void instance_notify_workers(const struct change *change, const struct instance *instance)
{
    if (instance->current.worker != NULL) instance->current.worker->desired_index = change->index;
    if (instance->target.worker != NULL) instance->target.worker->desired_index = change->index;
    if (instance->standby.worker != NULL) instance->standby.worker->desired_index = change->index;
}

/* True if the instance needs a standby and is not being moved, updated or removed. */
static bool may_get_standby(const struct instance *instance)
{
    bool is_settled =
        instance->target.worker == NULL && !instance->is_unsubscribed && instance->current.program == NULL;
    return is_settled && instance->standby.worker == NULL && instance->copies.standby.worker == NULL &&
           instance_wants_standby(instance);
}

static void standby_place(struct change *change, struct instance *instance, struct worker *worker)
{
    instance->standby.worker = worker;
    instance_note_worker(instance, worker);
    list_append(&worker->standbys, &instance->standby.node);
    worker->standbys_count++;
    instance_touch(change, instance);
    instance_notify_workers(change, instance);
    standby_update_wanted(change->c, instance);
}

bool standby_begin(struct change *change, struct instance *instance, struct worker *worker)
{
    struct standby *standby = &instance->standby;
    if (!may_get_standby(instance) || worker == NULL || worker == instance->current.worker) return false;
    if (!worker_is_ready(worker) || worker_load(worker) >= worker->max_pipelines) return false;
    standby->epoch = ++instance->last_epoch;
    standby->seq = 0;
    standby->since_ms = change->cmd->at_ms;
    (void)holders_add(instance, worker);
    standby_place(change, instance, worker);
    return true;
}

void standby_release(struct change *change, struct instance *instance)
{
    struct standby *standby = &instance->standby;
    instance_notify_workers(change, instance);
    instance_touch(change, instance);
    list_remove(&standby->node);
    standby->worker->standbys_count--;
    standby->worker = NULL;
    if (standby->epoch == instance->target.epoch) instance->target_sync = TARGET_SYNC_DROPPED;
    standby->epoch = standby->seq = 0;
    standby->since_ms = change->cmd->at_ms;
    if (standby->is_in_sync) standby->lost_at_ms = change->cmd->at_ms;
    standby->is_in_sync = false;
    standby_update_wanted(change->c, instance);
}

void standby_avoid_worker(struct standby *standby, const struct worker *worker)
{
    struct text_list *list = &standby->failed_workers;
    uint32_t kept = 0;
    for (uint32_t i = 0; i < list->count; i++) {
        if (list->count - i < FAILED_WORKERS_MAX && strcmp(list->items[i], worker->id) != 0)
            list->items[kept++] = list->items[i];
        else
            free(list->items[i]);
    }
    list->items = mem_realloc_array(list->items, kept + 1, sizeof *list->items);
    list->items[kept] = mem_strdup(worker->id);
    list->count = kept + 1;
}

static void count_failure(struct change *change, struct standby *standby)
{
    bool was_steady = standby->is_in_sync && change->cmd->at_ms >= standby->since_ms + STEADY_MS;
    if (was_steady) text_list_free(&standby->failed_workers);
    if (was_steady) standby->failures = 1;
    /* Cap the backoff if the standby had reached sync, because another sync is likely to succeed. */
    else if (!standby->is_in_sync || standby->failures < 2)
        standby->failures++;
    /* The first retry is immediate and prefers another worker. */
    standby->retry_at_ms = change->cmd->at_ms + instance_backoff_ms(standby->failures - 1);
    standby_avoid_worker(standby, standby->worker);
}

void standby_end(struct change *change, struct instance *instance, const char *why, bool is_failure)
{
    struct standby *standby = &instance->standby;
    if (standby->worker == NULL) return;
    bool is_logged = why == NULL || (standby->error != NULL && strcmp(standby->error, why) == 0);
    if (is_failure) count_failure(change, standby);
    if (is_failure && !is_logged) history_add_instance(change, HISTORY_STANDBY_FAILED, instance, why);
    mem_replace(&standby->error, why);
    /* The primary may have failed too. A copy on disk therefore stays in sync until the primary reports its loss. */
    bool has_primary = control_connected_worker(change->c, instance->copies.primary.worker) != NULL;
    if (has_primary && !instance_is_on_disk_of(instance, standby->worker)) holders_drop_standby(change, instance);
    standby_release(change, instance);
}

bool standby_give_way(struct change *change, struct instance *instance, const struct worker *worker)
{
    if (worker == NULL || !worker_is_ready(worker) || !instance_runs_undisturbed(instance)) return false;
    if (dependencies_count_blocked(instance, worker) >= dependencies_count_blocked(instance, instance->standby.worker))
        return false;
    text_list_remove(&instance->standby.failed_workers, worker->id);
    standby_end(change, instance, NULL, false);
    return true;
}

void standby_end_all(struct change *change, struct worker *worker, const char *why, uint64_t pause_ms)
{
    LIST_EACH (node, &worker->standbys) {
        struct instance *instance = container_of(node, struct instance, standby.node);
        standby_end(change, instance, why, false);
        instance->standby.retry_at_ms = change->cmd->at_ms + pause_ms;
    }
}

void standby_evict_excess(struct change *change, struct worker *worker)
{
    while (worker_load(worker) > worker->max_pipelines && !list_is_empty(&worker->standbys))
        standby_end(change, container_of(worker->standbys.previous, struct instance, standby.node),
                    "the standby was evicted because its worker is full", false);
}

bool standby_stays(const struct instance *instance, const struct worker *target, enum move_reason reason)
{
    bool is_planned = reason == MOVE_MANUAL || reason == MOVE_DRAIN || reason == MOVE_REBALANCE;
    bool has_other_standby = instance->standby.is_in_sync && instance->standby.worker != target;
    if (reason == MOVE_CONNECTOR_FAILURE) return has_other_standby && instance_is_in_place(instance);
    return is_planned && has_other_standby && instance_runs_undisturbed(instance);
}

/* ---- Moves ----
 *
 * The target checks its connectors and then replicates the state as a second standby. When it is in sync, the source
 * stops. The entry that records the stop replaces the standby with the target and promotes it. Until that entry, the
 * previous standby takes over if the source fails. A target that already is the standby only checks its connectors.
 *
 * A source that cannot replicate to the target, for example because it runs another program, stops first. The worker
 * with a stopped copy serves it as a primary that takes no input. The entry that records the sync then replaces the
 * standby with the target and promotes it. */

bool standby_moves_state(const struct instance *instance, enum move_reason reason)
{
    bool is_planned =
        reason == MOVE_MANUAL || reason == MOVE_DRAIN || reason == MOVE_REBALANCE || reason == MOVE_CONNECTOR_FAILURE;
    return is_planned && instance_can_replicate(instance);
}

void standby_target_prepared(struct change *change, struct instance *instance)
{
    if (instance->standby.worker == instance->target.worker) {
        standby_release(change, instance);
        instance->target_sync = TARGET_SYNC_NONE;
        instance->target_was_standby = true;
        handover_step(change, instance, HANDOVER_IS_PREPARED);
        return;
    }
    instance->target_sync = TARGET_SYNC_COPYING;
    (void)holders_add(instance, instance->target.worker);
    instance_notify_workers(change, instance);
}

void standby_target_in_sync(struct change *change, struct instance *instance)
{
    handover_step(change, instance, HANDOVER_IS_PREPARED);
    if (instance->standby.worker == NULL) standby_replace_with_target(change, instance);
}

void standby_replace_with_target(struct change *change, struct instance *instance)
{
    if (!instance_is_target_copying(instance) || instance->handover != HANDOVER_STOPPING) return;
    standby_end(change, instance, NULL, false);
    holders_confirm_standby(change, instance, instance->target.worker, instance->target.epoch);
    instance->target_was_standby = true;
}

void standby_promote_served(struct change *change, struct instance *instance)
{
    const struct assignment *next = instance_next(instance);
    standby_end(change, instance, NULL, false);
    if (instance->copies.generation == 0) instance->copies.generation = next->epoch;
    holders_confirm_standby(change, instance, next->worker, next->epoch);
    holders_promote_standby(instance);
    worker_mark_desired_changed(change, next->worker);
}

/* ---- Updates ----
 *
 * The standby keeps replicating while its primary prepares the update. When the primary is ready to edit its feed, the
 * standby gets an epoch with the new program. From that entry on, no worker runs the previous program again. */

bool standby_stays_for_edit(const struct instance *instance, const struct worker *target, enum move_reason reason)
{
    bool is_in_place = reason == MOVE_DEPLOY && target == instance->current.worker && instance->target.worker == NULL &&
                       !instance_is_source_gone(instance) && !instance->is_unsubscribed;
    return is_in_place && instance->standby.is_in_sync;
}

void standby_renew(struct change *change, struct instance *instance)
{
    instance->standby.epoch = ++instance->last_epoch;
    instance->standby.seq = 0;
    instance_touch(change, instance);
    instance_notify_workers(change, instance);
}

/* ---- Reports ---- */

void standby_reported(struct change *change, struct instance *instance, const struct command_report *report)
{
    if (standby_has_ended(report->state))
        standby_end(change, instance, report->error != NULL ? report->error : "stopped by its worker", true);
}

void standby_primary_reported(struct change *change, struct instance *instance, const struct worker *worker,
                              const struct command_report *report)
{
    struct standby *standby = &instance->standby;
    if (!instance_standby_report_is_new(instance, worker, report->epoch, report->standby, report->standby_lost)) return;
    if (standby->worker == NULL || report->standby_lost == instance_standby_link(instance)) {
        holders_drop_standby(change, instance);
        /* During an update, a report without an error means that the worker is ready to restart the pipeline. */
        if (instance_standby_is_outdated(instance) && report->error == NULL)
            standby_end(change, instance, NULL, false);
        else
            standby_end(change, instance, "the standby did not respond to the primary", true);
        return;
    }
    if (instance_standby_is_outdated(instance)) {
        instance->current.is_running = false;
        standby_renew(change, instance);
        return;
    }
    standby->is_in_sync = true;
    standby->since_ms = change->cmd->at_ms;
    mem_replace(&standby->error, NULL);
    holders_confirm_standby(change, instance, standby->worker, standby->epoch);
    history_add_instance(change, HISTORY_STANDBY_IN_SYNC, instance, "");
    standby_update_wanted(change->c, instance);
}
