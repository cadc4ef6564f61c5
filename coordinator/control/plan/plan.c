/* The planner's level-triggered rules. Each rule inspects the state and appends commands. They run in order of urgency:
 * lost workers, pending instances, drains, standbys, rebalancing and cleanup. */
#include "coordinator/control/plan/plan.h"

#include <stdlib.h>

#include "coordinator/control/plan/planner.h"
#include "coordinator/control/state/formats.h"

#define STAY_FAILURES_MAX 2u /* Another worker is tried after more consecutive failures than this. */
#define STATE_TIMEOUT_FACTOR 20u /* Extends plan_policy.stuck_ms while a worker may be saving or loading state. */

static bool is_due(const struct planner *p, uint64_t at_ms, uint64_t span_ms)
{
    return planner_is_past(p, at_ms + span_ms, 2 * span_ms);
}

static bool may_retry(const struct planner *p, const struct instance *instance)
{
    return planner_is_past(p, instance->retry_at_ms, 2 * PLANNER_RETRY_MS_MAX);
}

/* ---- Lost workers ---- */

static bool moves_with_target(const struct planner *p, const struct instance *instance)
{
    return instance->target.worker != NULL && !placement_is_excluded(&p->placement, instance->target.worker);
}

static bool lost_its_source(const struct planner *p, const struct instance *instance)
{
    return instance_is_source_gone(instance) || instance->current.worker == NULL ||
           placement_is_excluded(&p->placement, instance->current.worker);
}

static bool is_loss_planned(const struct planner *p, const struct worker *worker)
{
    return placement_find(&p->placement, worker)->is_loss_planned;
}

/* Fails over to the in-sync standby unless its worker was declared lost earlier in this plan. If that worker is
 * declared lost later in the plan, the instance waits for it. Without a standby, the next plan places a
 * instance with a feed, because the losses decide which of its copies are reachable. */
static void add_failover(struct planner *p, struct command *cmd, const struct instance *instance)
{
    const struct standby *standby = &instance->standby;
    if (standby->is_in_sync && !is_loss_planned(p, standby->worker))
        planner_move_to(p, cmd, instance, standby->worker, MOVE_FAILOVER);
    else if (!copies_are_needed(instance))
        planner_move(p, cmd, instance, instance->target.worker, NULL, MOVE_FAILOVER);
}

static void add_failover_moves(struct planner *p, struct command *cmd, const struct worker *worker)
{
    LIST_EACH (node, &worker->assigned) {
        const struct instance *instance = container_of(node, struct instance, current.node);
        if (instance->target.worker == NULL) add_failover(p, cmd, instance);
    }
    LIST_EACH (node, &worker->incoming) {
        const struct instance *instance = container_of(node, struct instance, target.node);
        if (moves_with_target(p, instance) || !lost_its_source(p, instance) || copies_are_needed(instance)) continue;
        planner_move(p, cmd, instance, NULL, NULL, MOVE_FAILOVER);
    }
}

static void add_loss(struct planner *p, const struct worker *worker, enum worker_reason cause)
{
    struct command *cmd = planner_command(p, COMMAND_WORKER_LOST);
    cmd->worker_lost.id = command_text(cmd, text_of(worker->id));
    cmd->worker_lost.incarnation = worker->incarnation;
    cmd->worker_lost.session = worker->session;
    if (cause == WORKER_REASON_LOW_MEMORY && control_format(p->in->control) < 11) cause = WORKER_REASON_CLOSED;
    cmd->worker_lost.cause = cause;
    cmd->worker_lost.silent_ms = liveness_silent_ms(p->in->liveness, worker->session, p->in->now_ms);
    cmd->worker_lost.silent_since_ms = p->in->wall_ms - cmd->worker_lost.silent_ms;
    /* Include the crash that apply is about to count, so that this failover already separates the suspects. */
    p->pending_ooms = cause == WORKER_REASON_OUT_OF_MEMORY;
    add_failover_moves(p, cmd, worker);
    placement_find(&p->placement, worker)->is_loss_planned = true;
    p->pending_ooms = 0;
}

static enum worker_reason loss_of(const struct planner *p, const struct worker *worker)
{
    if (worker_is_lost(worker)) return WORKER_REASON_NONE;
    return liveness_loss_cause(p->in->liveness, worker, p->in->now_ms);
}

/* Excludes all lost workers first, so that no pipeline is placed on another lost worker. */
static void plan_losses(struct planner *p)
{
    uint32_t lost = 0;
    MAP_EACH (entry, &p->in->control->workers) {
        if (loss_of(p, entry->value) == WORKER_REASON_NONE) continue;
        placement_exclude(planner_placement(p), entry->value);
        lost++;
    }
    if (lost == 0) return;
    MAP_EACH (entry, &p->in->control->workers) {
        enum worker_reason cause = loss_of(p, entry->value);
        if (cause != WORKER_REASON_NONE) add_loss(p, entry->value, cause);
    }
}

/* ---- Pending and failed instances ---- */

/* Loading a large state or replaying a journal can take minutes, and a new epoch would restart that work. */
static uint64_t start_timeout_ms(const struct planner *p, const struct instance *instance)
{
    const struct waiting *waiting = &instance_next(instance)->waiting;
    /* Writing the first journal can delay the connection attempt, so a brief connection error is ignored. */
    bool is_failing = instance->status == INSTANCE_FAILED ||
                      (waiting->error != NULL && is_due(p, waiting->since_ms, p->in->policy->outage_ms));
    bool is_preparing = instance->handover == HANDOVER_PREPARING && !instance_is_target_copying(instance);
    bool is_started = instance_next(instance)->worker != NULL && !is_preparing && !instance_awaits_target(instance);
    bool may_be_loading = (instance->has_state || instance->first_epoch != 0) && is_started && !is_failing;
    return p->in->policy->stuck_ms * (may_be_loading ? STATE_TIMEOUT_FACTOR : 1);
}

static bool is_stuck(const struct planner *p, const struct instance *instance)
{
    return is_due(p, instance->assigned_at_ms, start_timeout_ms(p, instance));
}

/* True if the source of a migration still has the instance, so the migration can be aborted instead of retargeted. */
static bool can_return(const struct instance *instance)
{
    return instance->migration != NULL && instance->current.worker != NULL && !instance_is_source_gone(instance);
}

static void abort_migration(struct planner *p, const struct instance *instance, const char *error)
{
    struct command *cmd = planner_command(p, COMMAND_MIGRATION_FINISHED);
    cmd->migration_finished.id = command_text(cmd, text_of(instance->migration->id));
    cmd->migration_finished.epoch = instance->migration->epoch;
    cmd->migration_finished.error = command_text(cmd, text_of(error));
}

/* Places an instance that is not running anywhere, preferring the worker that has its state. */
static void plan_return(struct planner *p, const struct instance *instance, enum move_reason reason)
{
    const struct worker *holder =
        instance_is_prime_suspect(instance, 0, p->in->wall_ms) ? NULL : copies_source(p->in->control, instance);
    planner_placement(p);
    planner_move(p, planner_moves(p), instance, holder, NULL, reason);
}

static void plan_failed(struct planner *p, const struct instance *instance)
{
    if (!may_retry(p, instance) && !plan_dependencies_have_new_worker(p, instance)) return;
    const struct worker *worker = instance->current.worker;
    bool is_lost = worker != NULL && worker_is_lost(worker);
    const struct worker *source = copies_source(p->in->control, instance);
    if (is_lost || worker == NULL || (source != NULL && source != worker)) {
        plan_return(p, instance, is_lost ? MOVE_FAILOVER : MOVE_RETRY);
        return;
    }
    bool is_prime_suspect = instance_is_prime_suspect(instance, 0, p->in->wall_ms);
    bool may_be_at_fault = worker_is_flapping(worker) || instance->failures > STAY_FAILURES_MAX;
    bool stays = !is_prime_suspect && (!may_be_at_fault || instance->copies.lacks_share);
    planner_placement(p);
    planner_move(p, planner_moves(p), instance, stays ? worker : NULL, worker, MOVE_RETRY);
}

/* If the source of a move does not confirm its stop in time, reports the stop on its behalf. The target then takes over
 * the broker session. */
static void plan_release(struct planner *p, const struct instance *instance)
{
    if (!is_due(p, instance->handover_at_ms, p->in->policy->handover_ms)) return;
    planner_report(p, instance, instance->current.worker, instance->current.epoch, RUN_STOPPED, NULL);
}

/* True if a move whose target cannot connect must return to its stopped source. This applies if the source was running,
 * and to probes. A probe can still fail at this point because a reachable broker may reject the pipeline. */
static bool must_reverse(const struct instance *instance)
{
    if (instance->migration == NULL || !handover_can_reverse(instance)) return false;
    return instance->current.is_running || migration_is_probe(instance->migration);
}

/* Handles an instance that is waiting for a connector. Its worker retries on its own, so no new epoch is needed. A
 * planned move is aborted. Otherwise other workers may be probed. */
static void plan_unconnected(struct planner *p, const struct instance *instance, const struct waiting *waiting)
{
    bool is_unprepared = instance->handover == HANDOVER_PREPARING && can_return(instance);
    bool is_due_now = is_unprepared || is_due(p, waiting->since_ms, p->in->policy->waiting_ms);
    if (!may_retry(p, instance)) return;
    if (is_unprepared || must_reverse(instance)) {
        if (is_due_now) abort_migration(p, instance, waiting->error);
        return;
    }
    /* The drain moves the instance anyway. */
    if (instance->target.worker == NULL && instance->current.worker->drain != WORKER_REASON_NONE) return;
    planner_placement(p);
    plan_unreachable(p, instance, is_due_now);
}

/* Declines an assignment whose state no worker can serve any more. Returns false for other assignments. */
static bool plan_decline(struct planner *p, const struct instance *instance)
{
    const struct assignment *next = instance_next(instance);
    const char *holder = instance->copies.primary.worker;
    if (!instance_awaits_copy(instance) || control_connected_worker(p->in->control, holder) != NULL) return false;
    planner_report(p, instance, next->worker, next->epoch, RUN_STALE, "the worker that has the state is unavailable");
    return true;
}

static void plan_waiting(struct planner *p, const struct instance *instance)
{
    if (instance_awaits_target(instance)) {
        planner_placement(p);
        if (may_retry(p, instance))
            planner_move(p, planner_moves(p), instance, instance->current.worker, NULL, MOVE_DEPLOY);
        return;
    }
    if (instance->target_sync == TARGET_SYNC_DROPPED && can_return(instance)) {
        abort_migration(p, instance, "the target worker lost its copy of the state");
        return;
    }
    bool is_unplaced = instance->current.worker == NULL && instance->target.worker == NULL;
    const struct waiting *waiting = &instance_next(instance)->waiting;
    if (waiting->error != NULL) {
        plan_unconnected(p, instance, waiting);
        return;
    }
    if (!is_unplaced && !is_stuck(p, instance)) {
        if (instance->handover == HANDOVER_STOPPING) plan_release(p, instance);
        return;
    }
    if (can_return(instance)) {
        abort_migration(p, instance, "the target worker did not start the pipeline in time");
        return;
    }
    if (is_unplaced && instance->migration == NULL) {
        plan_return(p, instance, MOVE_RETRY);
        return;
    }
    planner_placement(p);
    const struct worker *silent = instance->target.worker != NULL ? instance->target.worker : instance->current.worker;
    planner_move(p, planner_moves(p), instance, NULL, silent,
                 instance->migration != NULL ? instance->migration->reason : MOVE_RETRY);
}

/* Lets a rollout continue past an instance that is slow to start. Returns true if no other rule should handle the
 * instance. */
static bool plan_rollout(struct planner *p, const struct instance *instance)
{
    /* The rollout has not reached this new instance yet. */
    if (instance->roll == ROLL_WAITING && instance->program == NULL) return true;
    uint64_t timeout_ms = update_is_postponed(instance) ? start_timeout_ms(p, instance) : p->in->policy->stuck_ms;
    if (instance->roll != ROLL_STARTED || !is_due(p, instance->rolled_at_ms, timeout_ms)) return false;
    struct command *cmd = planner_command(p, COMMAND_STEP_EXPIRED);
    cmd->step_expired.pipeline_id = command_text(cmd, text_of(instance->pipeline_id));
    cmd->step_expired.rolled_at_ms = instance->rolled_at_ms;
    return true;
}

/* A failed member is retried on the carrier's worker. */
static void plan_member(struct planner *p, const struct instance *member)
{
    const struct worker *worker = instance_next(member->sharing.carrier)->worker;
    if (member->status != INSTANCE_FAILED || worker == NULL || !may_retry(p, member)) return;
    if (planner_can_add_move(p, planner_moves(p))) planner_move_to(p, planner_moves(p), member, worker, MOVE_RETRY);
}

static void plan_attention(struct planner *p)
{
    LIST_EACH (node, &p->in->control->attention) {
        const struct instance *instance = container_of(node, struct instance, attention);
        const struct worker *worker = instance->current.worker, *target = instance->target.worker;
        if (p->has_placement &&
            (placement_is_excluded(&p->placement, worker) || placement_is_excluded(&p->placement, target)))
            continue;
        if (plan_rollout(p, instance) || plan_state_wait(p, instance) || plan_decline(p, instance)) continue;
        if (instance_is_member(instance))
            plan_member(p, instance);
        else if (instance->status == INSTANCE_FAILED)
            plan_failed(p, instance);
        else
            plan_waiting(p, instance);
    }
}

/* ---- Drains and worker status ---- */

/* Returns the in-sync standby's worker, which takes over without a new copy of the state. Returns NULL if there is
 * none, or if it would get too many primaries. A failed move or a pending update overrides the balance. */
static struct placement_candidate *drain_standby(struct planner *p, const struct instance *instance)
{
    struct placement_candidate *standby = placement_find(planner_placement(p), instance->standby.worker);
    if (!instance->standby.is_in_sync || !worker_is_ready(standby->worker)) return NULL;
    if (!instance->current.worker->is_leaving && dependencies_move_obstacle(instance, standby->worker) != NULL)
        return NULL;
    bool may_choose = instance->failures == 0 && instance_runs_undisturbed(instance);
    return may_choose && placement_is_crowded(&p->placement, standby, instance_spec(instance)) ? NULL : standby;
}

/* During a shutdown, a failed switch would return the instance and drop the second copy of its state. The standby takes
 * over when the worker stops instead. */
static bool must_keep_standby(const struct instance *instance)
{
    return instance->current.worker->is_leaving && instance->standby.is_in_sync &&
           dependencies_missing(instance, instance->standby.worker) != NULL;
}

static void plan_drain_moves(struct planner *p, const struct worker *worker)
{
    LIST_EACH (node, &worker->assigned) {
        const struct instance *instance = container_of(node, struct instance, current.node);
        /* Backoff from attempts made before the drain, such as failed probes, must not delay the drain. */
        bool is_first_move = instance->assigned_at_ms < worker->status_since_ms;
        bool is_moving = instance->target.worker != NULL;
        if (is_moving || instance->status == INSTANCE_FAILED || (!is_first_move && !may_retry(p, instance))) continue;
        if (instance_defers_move(instance) || must_keep_standby(instance)) continue;
        struct placement_candidate *standby = drain_standby(p, instance);
        if (standby != NULL && planner_can_add_move(p, planner_moves(p))) {
            planner_move_to(p, planner_moves(p), instance, standby->worker, MOVE_DRAIN);
            standby->standbys--; /* The standby now counts as a primary. */
        } else {
            planner_move(p, planner_moves(p), instance, NULL, NULL, MOVE_DRAIN);
        }
    }
}

static void add_worker_command(struct planner *p, enum command_kind kind, const struct worker *worker)
{
    struct command *cmd = planner_command(p, kind);
    char *id = command_text(cmd, text_of(worker->id));
    switch ((int)kind) {
    case COMMAND_WORKER_SETTLED:
        cmd->worker_settled = (struct command_worker_settled){.id = id, .lost_at_ms = worker->lost_at_ms};
        return;
    case COMMAND_WORKER_STABLE:
        cmd->worker_stable = (struct command_worker_stable){.id = id, .joined_at_ms = worker->joined_at_ms};
        return;
    case COMMAND_WORKER_DEAD:
        cmd->worker_dead = (struct command_worker_dead){.id = id, .lost_at_ms = worker->lost_at_ms};
        return;
    case COMMAND_WORKER_REMOVED:
        cmd->worker_removed = (struct command_worker_removed){.id = id, .must_be_empty = true};
        return;
    case COMMAND_WORKER_UNDRAINED:
        cmd->worker_undrained =
            (struct command_worker_undrained){.id = id, .why = command_text(cmd, TEXT("the drain timed out"))};
        return;
    }
    UNREACHABLE();
}

static void plan_lost_worker(struct planner *p, const struct worker *worker)
{
    const struct plan_policy *policy = p->in->policy;
    if (worker->status == WORKER_DRAINING && is_due(p, worker->lost_at_ms, policy->settle_ms))
        add_worker_command(p, COMMAND_WORKER_SETTLED, worker);
    bool is_removable =
        policy->remove_after_ms != 0 && worker->status != WORKER_DRAINING && worker_pipelines(worker) == 0;
    /* Only its address shows that the worker has returned with another state directory. */
    if (is_removable && is_due(p, worker->lost_at_ms, policy->remove_after_ms) &&
        (control_replacement_of(p->in->control, worker) == NULL || !copies_may_be_on(p->in->control, worker->id)))
        add_worker_command(p, COMMAND_WORKER_REMOVED, worker);
    else if (worker->status == WORKER_UNHEALTHY && is_due(p, worker->lost_at_ms, policy->forget_after_ms))
        add_worker_command(p, COMMAND_WORKER_DEAD, worker);
}

static void plan_worker(struct planner *p, const struct worker *worker)
{
    bool is_excluded = p->has_placement && placement_is_excluded(&p->placement, worker);
    if (worker_is_flapping(worker) && !worker_is_lost(worker) && !is_excluded &&
        is_due(p, worker->joined_at_ms, WORKER_STABLE_MS))
        add_worker_command(p, COMMAND_WORKER_STABLE, worker);
    bool is_empty = worker_pipelines(worker) == 0;
    if (worker->drain == WORKER_REASON_DELETE && is_empty)
        add_worker_command(p, COMMAND_WORKER_REMOVED, worker);
    else if (worker_is_lost(worker))
        plan_lost_worker(p, worker);
    else if (worker->drain != WORKER_REASON_NONE && worker->drain_deadline_ms != 0 && !worker->is_drained &&
             p->in->wall_ms >= worker->drain_deadline_ms)
        add_worker_command(p, COMMAND_WORKER_UNDRAINED, worker);
    else if (worker->drain != WORKER_REASON_NONE && !is_excluded)
        plan_drain_moves(p, worker);
}

static void plan_prune(struct planner *p)
{
    size_t position = 0;
    const struct map_entry *oldest = map_next(&p->in->control->migrations, &position);
    if (oldest == NULL || p->in->wall_ms < LIMIT_MIGRATION_RETENTION_MS) return;
    const struct migration *migration = oldest->value;
    uint64_t before_ms = p->in->wall_ms - LIMIT_MIGRATION_RETENTION_MS;
    if (migration->finished_at_ms == 0 || migration->finished_at_ms >= before_ms) return;
    planner_command(p, COMMAND_PRUNED)->pruned.finished_before_ms = before_ms;
}

void control_plan(const struct plan_input *in, struct command_list *out)
{
    struct planner p = {.in = in, .out = out};
    plan_losses(&p);
    plan_attention(&p);
    plan_reshards(&p);
    MAP_EACH (entry, &in->control->workers) plan_worker(&p, entry->value);
    plan_standbys(&p);
    plan_dependencies(&p);
    plan_balance(&p);
    plan_prune(&p);
    planner_finish(&p);
}
