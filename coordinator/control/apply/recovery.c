/* Decides how an instance continues after a failed move, the loss of its worker or a change of its program. */
#include "common/base/mem.h"
#include "coordinator/control/apply/machine.h"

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
        instance->current.epoch = instance_next_epoch(change, instance);
        instance->current.seq = 0;
        handover_step(change, instance, HANDOVER_OVER);
        instance->current.is_running = false;
        worker_mark_desired_changed(change, instance->current.worker);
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
        return;
    }
    instance->current.is_running = false;
    instance_set_status(change, instance, INSTANCE_FAILED, error);
    history_add_error(change, HISTORY_PLACEMENT_FAILED, instance, error);
}

void instance_lose_source(struct change *change, struct instance *instance, const char *why)
{
    if (standby_take_over(change, instance, NULL)) return;
    bool has_usable_target = instance_has_usable_target(instance);
    handover_step(change, instance, HANDOVER_SOURCE_GONE);
    if (!has_usable_target) instance_abort(change, instance, why, false);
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

/* A member gets its new epoch in place, or from members.c once its carrier has a worker. The change may have fixed the
 * reason for the carrier's quarantine. */
static void reassign_member(struct change *change, struct instance *member)
{
    struct instance *carrier = member->sharing.carrier;
    if (instance_is_quarantined(carrier)) {
        quarantine_reset(change, carrier);
        quarantine_clear(&carrier->quarantine);
        if (carrier->status == INSTANCE_QUARANTINED) instance_set_status(change, carrier, INSTANCE_DEPLOYING, NULL);
        history_add_instance(change, HISTORY_PLACEMENT_RELEASED, carrier, "");
        instance_notify_workers(change, carrier);
    }
    instance_drop_prepared(change, member);
    if (member->current.worker != NULL)
        instance_assign(change, member, member->current.worker, MOVE_DEPLOY, NULL);
    else
        instance_set_status(change, member, INSTANCE_DEPLOYING, NULL);
}

void instance_reassign(struct change *change, struct instance *instance, struct worker *preferred)
{
    quarantine_reset(change, instance);
    dependencies_changed(instance);
    mem_replace(&instance->logged_error, NULL);
    instance->failures = 0;
    instance->retry_at_ms = 0;
    if (instance_is_member(instance)) {
        reassign_member(change, instance);
        return;
    }
    const struct label_list *selector = &instance_spec(instance)->worker_selector;
    struct worker *worker = instance->current.worker;
    bool may_stay =
        worker != NULL && !worker_is_lost(worker) && !instance_is_source_gone(instance) && fits_its_worker(instance);
    bool may_move =
        preferred != NULL && worker_is_ready(preferred) && (preferred == worker || worker_has_capacity(preferred));
    /* A probe is cancelled, so that the update keeps both copies of the state in place. */
    bool is_probing = migration_is_probe(instance->migration) && instance->handover == HANDOVER_PREPARING;
    if (may_stay && is_probing) {
        handover_step(change, instance, HANDOVER_ABORTED);
        instance_end_move(change, instance, "replaced by an update");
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
    /* The current worker keeps its program, so a standby would not be outdated. */
    if (instance->current.program != NULL) standby_end(change, instance, NULL, false);
}
