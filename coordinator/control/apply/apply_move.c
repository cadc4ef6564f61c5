/* Applies moves from the planner and status reports from workers. */
#include "common/base/mem.h"
#include "coordinator/control/apply/machine.h"
#include "coordinator/control/state/dependencies.h"

/* ---- Moves ---- */

static bool target_fits(const struct instance *instance, const struct worker *target)
{
    if (target == NULL || !worker_is_ready(target)) return false;
    return target == instance->current.worker || target == instance->target.worker || worker_has_capacity(target);
}

/* True if a move should be skipped because the instance is quarantined or is already running on the target. */
static bool is_unnecessary(const struct instance *instance, const struct worker *target)
{
    return instance->status == INSTANCE_QUARANTINED ||
           (target == instance->current.worker && instance->status == INSTANCE_RUNNING);
}

/* True if a planned move to the standby is in progress. The standby has the full state, so an older failover plan must
 * not replace it. */
static bool is_switching_to_standby(const struct instance *instance)
{
    return instance->target_was_standby && !worker_is_lost(instance->target.worker);
}

/* True if the standby took over after this move was planned. A new epoch would only delay the takeover. */
static bool has_been_taken_over(const struct instance *instance, enum move_reason reason)
{
    bool predates_takeover =
        reason == MOVE_MANUAL || reason == MOVE_DRAIN || reason == MOVE_REBALANCE || reason == MOVE_FAILOVER;
    /* If the target has reported no error, the connector failure occurred on the lost worker. */
    bool has_not_tried = instance->target.waiting.error == NULL;
    predates_takeover |= reason == MOVE_CONNECTOR_FAILURE && has_not_tried;
    if (!predates_takeover || instance->target.worker == NULL || !instance_is_source_gone(instance)) return false;
    bool is_promoted = copy_role_is(&instance->copies.primary, instance->target.worker->id);
    return is_promoted && !worker_is_lost(instance->target.worker);
}

/* members.c gives the member its new epoch, on whichever worker the carrier has by now. */
static bool retry_member(struct change *change, struct instance *member)
{
    if (member->status != INSTANCE_FAILED) return false;
    instance_unplace(change, member, INSTANCE_DEPLOYING, NULL);
    return true;
}

/* Applies one move and returns false if it was skipped. In a failover, an in-sync standby overrides the planned target
 * because it may have caught up since planning. */
static bool move_apply(struct change *change, struct instance *instance, const struct command_move *move)
{
    struct worker *target = control_worker(change->c, move->worker_id);
    if (instance_is_member(instance)) return retry_member(change, instance);
    if (move->reason == MOVE_STANDBY && instance->standby.worker != NULL)
        return standby_give_way(change, instance, target);
    if (move->reason == MOVE_STANDBY) return standby_begin(change, instance, target);
    if (move->reason == MOVE_FAILOVER && is_switching_to_standby(instance)) return false;
    if (has_been_taken_over(instance, move->reason)) return false;
    if (move->reason == MOVE_FAILOVER && standby_take_over(change, instance, move->migration_id)) return true;
    if (standby_switch(change, instance, target, move->reason, move->migration_id)) return true;
    if (!target_fits(instance, target) || is_unnecessary(instance, target)) return false;
    instance_assign(change, instance, target, move->reason, move->migration_id);
    return true;
}

uint32_t moves_apply(struct change *change, const struct command_move *moves, uint32_t count)
{
    uint32_t applied = 0;
    for (uint32_t i = 0; i < count; i++) {
        struct instance *instance = control_instance(change->c, moves[i].pipeline_id);
        if (instance != NULL && instance->last_epoch == moves[i].after_epoch)
            applied += move_apply(change, instance, &moves[i]);
    }
    return applied;
}

int apply_assigned(struct change *change, const struct command_assigned *cmd)
{
    return moves_apply(change, cmd->moves.items, cmd->moves.count) > 0 ? 0 : ERR_STALE;
}

int apply_migration_finished(struct change *change, const struct command_migration_finished *cmd)
{
    struct migration *migration = control_migration(change->c, cmd->id);
    if (migration == NULL) return ERR_NOT_FOUND;
    if (migration->finished_at_ms != 0 || migration->epoch != cmd->epoch) return ERR_STALE;
    struct instance *instance = control_instance(change->c, migration->pipeline_id);
    INVARIANT(instance != NULL && instance->migration == migration);
    waiting_record_unreachable(change, instance, instance->target.worker, &instance->target.waiting);
    instance_abort(change, instance, cmd->error == NULL ? "aborted" : cmd->error, true);
    return 0;
}

/* ---- Reports ---- */

/* Records that the instance runs its desired program. Its broker session no longer has old subscriptions. */
static void mark_subscribed(struct change *change, struct instance *instance)
{
    if (instance_standby_is_outdated(instance)) standby_end(change, instance, NULL, false);
    instance->has_run = true;
    rollout_running(change, instance);
}

static void mark_running(struct change *change, struct instance *instance)
{
    instance->failures = 0;
    instance->retry_at_ms = 0;
    mem_replace(&instance->logged_error, NULL);
    instance->current.is_running = true;
    instance_set_status(change, instance, INSTANCE_RUNNING, NULL);
    mark_subscribed(change, instance);
}

/* Completes a move whose target is running by making the target the current assignment. */
static void switch_over(struct change *change, struct instance *instance)
{
    struct worker *target = instance->target.worker;
    bool is_probe_success = migration_is_probe(instance->migration) && instance->current.worker != NULL;
    if (is_probe_success)
        waiting_record_unreachable(change, instance, instance->current.worker, &instance->current.waiting);
    bool has_record = instance->migration != NULL;
    instance_take_over(change, instance, NULL);
    mark_running(change, instance);
    /* Place the instance before clearing the target, so that a draining worker never appears empty. */
    instance_place(change, instance, target);
    instance_set_target(change, instance, NULL, 0);
    if (!has_record) history_add_instance(change, HISTORY_PLACEMENT_RUNNING, instance, "");
}

static const char *report_text(const struct command_report *report)
{
    if (report->error != NULL) return report->error;
    if (report->state == RUN_FENCED) return "another client took over its broker session";
    return report->state == RUN_STOPPED ? "stopped by the worker" : "failed on the worker";
}

static void handle_failure(struct change *change, struct instance *instance, const struct command_report *report)
{
    if (draining_failed(change, instance, report_text(report))) return;
    instance_abort(change, instance, report_text(report), true);
}

/* True if a move should complete even though its target is still waiting for a connector. This requires that the
 * instance was not running on the source either. Otherwise the planner tries other workers first (plan_unreachable.c).
 * A failed probe returns to its source. A target that already owns or changes the state and cannot return stays,
 * because it needs a standby. */
static bool should_stay_on_target(const struct instance *instance)
{
    bool is_probe = migration_is_probe(instance->migration) && handover_can_reverse(instance);
    bool has_state = instance->processing_epoch == instance->target.epoch ||
                     copy_role_is(&instance->copies.primary, instance->target.worker->id);
    bool needs_standby = has_state && !handover_can_reverse(instance);
    return instance_is_source_gone(instance) && !is_probe && (!instance->current.is_running || needs_standby);
}

static void handle_target_waiting(struct change *change, struct instance *instance, const struct command_report *report)
{
    waiting_begin(change, instance, &instance->target.waiting, report);
    if (instance->current.worker == NULL || should_stay_on_target(instance))
        instance_settle_on_target(change, instance);
}

/* Fails a move that would stop a pipeline because the target lacks a dependency. A feed that must leave its worker
 * moves anyway, so that its other members continue. */
static bool refuse_target(struct change *change, struct instance *instance)
{
    const struct worker *source = instance->current.worker, *target = instance->target.worker;
    bool is_forced = instance->migration == NULL || source == NULL || source->is_leaving;
    const struct missing_dependency *obstacle =
        is_forced ? dependencies_missing(instance, target) : dependencies_move_obstacle(instance, target);
    if (obstacle == NULL) return false;
    OWNED(text_builder) error = {0};
    text_append_cstr(&error, obstacle->cause);
    handle_failure(change, instance, &(struct command_report){.state = RUN_FAILED, .error = error.data});
    return true;
}

static void target_reported(struct change *change, struct instance *instance, const struct command_report *report)
{
    if (report->state == RUN_PREPARED && refuse_target(change, instance)) return;
    if (report->state == RUN_PREPARED) waiting_end(&instance->target.waiting);
    if (report->state == RUN_RUNNING)
        switch_over(change, instance);
    else if (report->state == RUN_PREPARED && instance->target_sync == TARGET_SYNC_CHECKING)
        standby_target_prepared(change, instance);
    else if (report->state == RUN_PREPARED)
        handover_step(change, instance, HANDOVER_IS_PREPARED);
    else if (report->state == RUN_STARTING)
        handle_target_waiting(change, instance, report);
    else
        handle_failure(change, instance, report);
}

static void handle_current_waiting(struct change *change, struct instance *instance,
                                   const struct command_report *report)
{
    instance->current.is_running = false;
    waiting_begin(change, instance, &instance->current.waiting, report);
}

static void owner_reported(struct change *change, struct instance *instance, const struct command_report *report)
{
    /* The history shows a takeover once for the whole feed. */
    bool is_following = instance_is_member(instance) && instance->has_run && instance->failures == 0 &&
                        instance->roll == ROLL_NONE && instance->logged_error == NULL;
    if (instance_is_member(instance) && report->state == RUN_STOPPED) { /* Its carrier has closed. */
        instance_unplace(change, instance, INSTANCE_DEPLOYING, NULL);
        return;
    }
    switch (report->state) {
    case RUN_RUNNING:
        mark_running(change, instance);
        if (!is_following) history_add_instance(change, HISTORY_PLACEMENT_RUNNING, instance, "");
        return;
    case RUN_STARTING:
        instance_set_status(change, instance, INSTANCE_DEPLOYING, NULL);
        handle_current_waiting(change, instance, report);
        return;
    case RUN_FAILED:
    case RUN_STOPPED:
    case RUN_DRAINED:
    case RUN_STALE:
    case RUN_FENCED: handle_failure(change, instance, report); return;
    case RUN_CRASHED:
    case RUN_PREPARED: return;
    }
    UNREACHABLE();
}

/* Handles a report from the source of a move. These reports determine whether the instance can return there. */
static void source_reported(struct change *change, struct instance *instance, const struct command_report *report)
{
    bool is_probe = migration_is_probe(instance->migration) && instance->handover == HANDOVER_PREPARING;
    if (report->state == RUN_STOPPED) standby_replace_with_target(change, instance);
    if (report->state == RUN_RUNNING) instance->current.is_running = instance->has_run = true;
    if (report->state == RUN_RUNNING && is_probe) {
        instance_abort(change, instance, "the connector is reachable again from the current worker", false);
        if (instance->current.epoch == report->epoch && instance->current.program == NULL)
            owner_reported(change, instance, report);
    } else if (report->state == RUN_RUNNING) {
        waiting_end(&instance->current.waiting);
        if (instance->current.program == NULL) mark_subscribed(change, instance);
    } else if (report->state == RUN_STARTING) {
        handle_current_waiting(change, instance, report);
    } else if (report->state == RUN_STOPPED && handover_is_stop_requested(instance) &&
               instance_has_usable_target(instance)) {
        handover_step(change, instance, HANDOVER_SOURCE_GONE);
    } else if (instance->target.worker != NULL) {
        instance_lose_source(change, instance, report_text(report));
    } else {
        instance_unplace(change, instance, INSTANCE_DEPLOYING, report_text(report));
    }
}

/* Returns true if this report or a newer one was already applied. Otherwise records its sequence number. */
static bool is_outdated(struct instance *instance, const struct worker *worker, const struct command_report *report)
{
    const uint64_t *seq = instance_seq(instance, worker, report->epoch);
    if (seq == NULL || report->seq == 0) return false;
    if (report->seq <= *seq) return true;
    *(uint64_t *)(uintptr_t)seq = report->seq; /* The cast is safe because `seq` points into the mutable instance. */
    return false;
}

/* Records a lost broker session. Reports for past epochs also count, because a new epoch may have been assigned while
 * the report was in flight. */
static void session_reported(struct change *change, struct instance *instance, const struct command_report *report)
{
    if (!instance_session_loss_is_new(instance, report->epoch, report->sessions_lost)) return;
    instance->sessions_lost = report->sessions_lost;
    instance->sessions_lost_epoch = report->epoch;
    health_count(instance, CONDITION_SESSION_LOST, 1, NULL, change->cmd->at_ms);
    history_add_instance(change, HISTORY_SESSION_LOST, instance,
                         "the broker lost the pipeline's session and the messages published while it was disconnected");
}

static void sessions_reported(struct change *change, struct instance *instance, const struct worker *worker,
                              const struct command_report *report)
{
    if (instance_seq(instance, worker, report->epoch) == NULL) return;
    if (report->state == RUN_RUNNING && report->sessions != NULL) session_records_running(change, instance, report);
}

static void brokers_reported(struct instance *instance, const struct worker *worker,
                             const struct command_report *report)
{
    if (instance_seq(instance, worker, report->epoch) == NULL || report->state != RUN_RUNNING) return;
    mem_replace(&instance->brokers, report->brokers);
    instance->brokers_epoch = report->brokers == NULL ? 0 : report->epoch;
}

/* Records state that an update has discarded. */
static void loss_reported(struct change *change, struct instance *instance, const struct command_report *report)
{
    if (report->state_lost == NULL || report->epoch <= instance->state_lost_epoch) return;
    instance->state_lost_epoch = report->epoch;
    instance->states_lost++;
    instance->has_state = false;
    bool is_expected = text_starts_with(text_of(report->state_lost), CONDITION_UPDATE_PREFIX);
    health_count(instance, is_expected ? CONDITION_STATE_CHANGED : CONDITION_STATE_LOST, 1, report->state_lost,
                 change->cmd->at_ms);
    history_add_instance(change, HISTORY_STATE_LOST, instance, report->state_lost);
}

static void state_reported(struct change *change, struct instance *instance, const struct worker *worker,
                           const struct command_report *report)
{
    if (instance_seq(instance, worker, report->epoch) == NULL) return;
    loss_reported(change, instance, report);
    instance->has_state |= report->has_state;
    instance->has_volatile_inputs |= report->has_volatile_inputs;
    if (report->has_removed_alarms && instance->deletion == DELETION_STARTED) instance->deletion = DELETION_DONE;
    copies_reported(change, instance, worker, report);
}

/* Handles a report from the worker that serves its stopped copy to the next assignment. */
static void server_reported(struct change *change, struct instance *instance, const struct worker *worker,
                            const struct command_report *report)
{
    bool has_ended = standby_has_ended(report->state);
    if (!has_ended && report->standby != report->epoch && report->standby_lost != report->epoch) return;
    holders_notify_primary(change, instance);
    if (report->standby == report->epoch && !report->has_feed) {
        instance->copies.stateless_epoch = report->epoch;
        worker_mark_desired_changed(change, instance_next(instance)->worker);
    } else if (report->standby == report->epoch) {
        loss_reported(change, instance, report);
        standby_promote_served(change, instance);
    } else if (instance->standby.is_in_sync) {
        standby_force_takeover(change, instance, NULL);
    } else if (report->state == RUN_STALE) {
        copies_declined(change, instance, worker, report);
    } else if (report->state == RUN_FAILED) {
        handle_failure(change, instance, report);
    } else {
        if (!handover_can_reverse(instance)) holders_prefer_standby(change, instance);
        instance_abort(change, instance, "the worker that has the state could not replicate it to the target", true);
    }
}

/* Handles the status of the standby or of a move's target in a report from the primary. */
static void replication_reported(struct change *change, struct instance *instance, const struct worker *worker,
                                 const struct command_report *report)
{
    if (instance_target_report_is_new(instance, worker, report->epoch, 0, report->standby_lost)) {
        instance_abort(change, instance, "the source worker could not replicate the state to the target", true);
        return;
    }
    if (instance_target_report_is_new(instance, worker, report->epoch, report->standby, 0))
        standby_target_in_sync(change, instance);
    standby_primary_reported(change, instance, worker, report);
}

/* A target that is only probing a connector has no engine that it could pause. */
static void pause_reported(struct instance *instance, const struct worker *worker, const struct command_report *report)
{
    if (instance_seq(instance, worker, report->epoch) == NULL) return;
    bool is_preparing = worker != instance->current.worker && !instance_is_source_gone(instance);
    if (report->state == RUN_RUNNING || (report->state == RUN_STARTING && !is_preparing))
        instance->is_paused = report->is_paused;
}

static void report_apply(struct change *change, const struct command_report *report)
{
    struct instance *instance = control_instance(change->c, report->pipeline_id);
    struct worker *worker = control_worker(change->c, report->worker_id);
    if (instance == NULL || worker == NULL || worker_is_lost(worker)) return;
    session_records_add(change, instance, worker, report);
    if (is_outdated(instance, worker, report)) return;
    dependencies_reported(change, instance, worker, report);
    if (instance_seq(instance, worker, report->epoch) == &instance->standby.seq) {
        standby_reported(change, instance, report);
        return;
    }
    if (instance_is_served_by(instance, worker) && report->epoch == instance_next(instance)->epoch) {
        server_reported(change, instance, worker, report);
        return;
    }
    replication_reported(change, instance, worker, report);
    session_reported(change, instance, report);
    sessions_reported(change, instance, worker, report);
    brokers_reported(instance, worker, report);
    pause_reported(instance, worker, report);
    state_reported(change, instance, worker, report);
    struct report_view view = {.epoch = report->epoch, .state = report->state, .error = report->error};
    bool is_target_processing = worker == instance->target.worker && report->epoch == instance->target.epoch &&
                                report->claim == RUN_CLAIM_PROCESSING && report->error != NULL;
    if (!is_target_processing && !instance_report_changes_state(instance, worker, view)) return;
    instance_touch(change, instance); /* Any new state or error can end a rollout step. */
    if (report->state == RUN_DRAINED && draining_ended(change, instance)) return;
    if (report->state == RUN_STALE)
        copies_declined(change, instance, worker, report);
    else if (instance->target.worker == worker && report->epoch == instance->target.epoch)
        target_reported(change, instance, report);
    else if (instance->target.worker != NULL || instance_awaits_target(instance))
        source_reported(change, instance, report);
    else
        owner_reported(change, instance, report);
}

int apply_reported(struct change *change, const struct command_reported *cmd)
{
    for (uint32_t i = 0; i < cmd->reports.count; i++) {
        if (cmd->reports.items[i].state == RUN_CRASHED) {
            quarantine_record_crash(change, &cmd->reports.items[i]);
            continue;
        }
        struct instance *instance = control_instance(change->c, cmd->reports.items[i].pipeline_id);
        if (instance == NULL) continue;
        struct group *group = instance->group;
        bool may_reshard = instance->reshard != RESHARD_NONE || instance->roll != ROLL_NONE;
        report_apply(change, &cmd->reports.items[i]);
        instance = control_instance(change->c, cmd->reports.items[i].pipeline_id);
        if (instance != NULL) quarantine_end_if_replaced(change, instance);
        if (may_reshard) reshard_advance(change, group);
        if (cmd->reports.items[i].has_removed_alarms) deletion_advance(change, group);
    }
    return 0;
}
