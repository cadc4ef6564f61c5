/* Tracks the standby of each stateful instance and decides when it takes over (docs/adr/0013).
 *
 * The Raft log orders these decisions. After reporting its standby as in sync, the primary publishes no output that it
 * has not replicated, until it learns that the standby was dropped. If the primary's loss is logged first, the standby
 * therefore has the full state. If the standby's removal is logged first, it is never promoted. The primary continues
 * on its own only after fencing the standby at the broker, and the standby then reports itself as stale.
 *
 * A new assignment drops the standby, with two exceptions:
 * - During a planned move to a third worker, the standby takes over if the source dies or the target fails to fetch the
 *   state.
 * - During an in-place update, the standby replicates the previous program until the worker is ready to replace it. */
#include "common/base/mem.h"
#include "common/base/rng.h"
#include "coordinator/control/machine.h"

#define STEADY_MS 10000u /* The consecutive failure count restarts if a standby was in sync for this long. */

bool instance_can_remember(const struct instance *instance)
{
    return instance->can_remember || instance->has_state;
}

void standby_look(struct control *c, struct instance *instance)
{
    struct standby *standby = &instance->standby;
    list_remove(&standby->wanted);
    if (!instance_can_remember(instance) || instance->status != INSTANCE_RUNNING || standby->is_in_sync) return;
    list_insert_before(standby->worker != NULL ? c->standbys_wanted.next : &c->standbys_wanted, &standby->wanted);
}

static void tell_workers(const struct change *change, const struct instance *instance)
{
    if (instance->current.worker != NULL) instance->current.worker->desired_index = change->index;
    if (instance->target.worker != NULL) instance->target.worker->desired_index = change->index;
    if (instance->standby.worker != NULL) instance->standby.worker->desired_index = change->index;
}

/* True if the instance needs a standby and is not being moved, updated or removed. */
static bool may_get_one(const struct instance *instance)
{
    bool is_settled = instance->target.worker == NULL && !instance->has_left && instance->current.program == NULL;
    return is_settled && instance->standby.worker == NULL && !list_is_empty(&instance->standby.wanted);
}

static void place(struct change *change, struct instance *instance, struct worker *worker)
{
    instance->standby.worker = worker;
    list_append(&worker->standbys, &instance->standby.node);
    worker->standbys_count++;
    tell_workers(change, instance);
    standby_look(change->c, instance);
}

bool standby_begin(struct change *change, struct instance *instance, struct worker *worker)
{
    struct standby *standby = &instance->standby;
    if (!may_get_one(instance) || worker == NULL || worker == instance->current.worker) return false;
    if (!worker_takes_work(worker) || worker_load(worker) >= worker->max_pipelines) return false;
    standby->epoch = ++instance->last_epoch;
    standby->seq = 0;
    standby->since_ms = change->cmd->at_ms;
    place(change, instance, worker);
    return true;
}

/* Detaches the standby from its worker, either to drop it or to promote it. */
static void release(struct change *change, struct instance *instance)
{
    struct standby *standby = &instance->standby;
    tell_workers(change, instance);
    list_remove(&standby->node);
    standby->worker->standbys_count--;
    standby->worker = NULL;
    standby->epoch = standby->seq = standby->since_ms = 0;
    standby->is_in_sync = false;
    standby_look(change->c, instance);
}

static void count_failure(struct change *change, struct standby *standby)
{
    bool was_steady = standby->is_in_sync && change->cmd->at_ms >= standby->since_ms + STEADY_MS;
    if (was_steady) standby->failures = 1;
    /* Cap the backoff if the standby had reached sync, because another sync is likely to succeed. */
    else if (!standby->is_in_sync || standby->failures < 2) standby->failures++;
    /* The first retry is immediate and prefers another worker. */
    standby->retry_at_ms = change->cmd->at_ms + instance_backoff_ms(standby->failures - 1);
    mem_replace(&standby->failed_worker, standby->worker->id);
}

void standby_end(struct change *change, struct instance *instance, const char *why, bool counts)
{
    struct standby *standby = &instance->standby;
    if (standby->worker == NULL) return;
    bool is_known = why == NULL || (standby->error != NULL && strcmp(standby->error, why) == 0);
    if (counts) count_failure(change, standby);
    if (counts && !is_known) history_add_instance(change, HISTORY_STANDBY_FAILED, instance, why);
    mem_replace(&standby->error, why);
    release(change, instance);
}

void standby_end_all(struct change *change, struct worker *worker, const char *why, uint64_t pause_ms)
{
    LIST_EACH(node, &worker->standbys) {
        struct instance *instance = container_of(node, struct instance, standby.node);
        standby_end(change, instance, why, false);
        instance->standby.retry_at_ms = change->cmd->at_ms + pause_ms;
    }
}

void standby_make_room(struct change *change, struct worker *worker)
{
    while (worker_load(worker) > worker->max_pipelines && !list_is_empty(&worker->standbys))
        standby_end(change, container_of(worker->standbys.previous, struct instance, standby.node), "the standby was evicted because its worker is full", false);
}

void standby_has_taken_over(struct instance *instance, const struct worker *worker, uint64_t epoch)
{
    mem_replace(&instance->ran_before_on, instance->ran_on);
    instance->ran_before_epoch = instance->ran_epoch;
    instance_forget_heirs(instance, epoch);
    instance->ran_epoch = epoch;
    mem_replace(&instance->ran_on, worker->id);
}

void standby_step_in(struct change *change, struct instance *instance, const char *migration_id)
{
    struct worker *worker = instance->standby.worker;
    uint64_t epoch = instance->standby.epoch;
    bool is_former = instance_is_former_followed(instance);
    release(change, instance);
    if (is_former) rollout_put_off(change, instance);
    standby_has_taken_over(instance, worker, epoch);
    instance_fail_over(change, instance, worker, epoch, migration_id);
}

/* The primary was declared lost, but had already fenced its standby and continued (see worker/host/fence.h). The
 * primary has the latest state. Any state obtained from the standby is outdated. */
void standby_was_stale(struct change *change, struct instance *instance)
{
    static const char why[] = "the standby was stale because the primary had continued without it";
    instance_forget_heirs(instance, instance->last_epoch);
    mem_replace(&instance->ran_on, instance->ran_before_on);
    instance->ran_epoch = instance->ran_before_epoch;
    instance->has_state = true;
    history_add_instance(change, HISTORY_STANDBY_FAILED, instance, why);
    standby_end(change, instance, NULL, false);
    instance_unplace(change, instance, INSTANCE_DEPLOYING, why);
    instance_set_status(change, instance, INSTANCE_FAILED, why);
}

/* The standby cannot take over after the source of a move has stopped, because the target may already be running. */
bool standby_take_over(struct change *change, struct instance *instance, const char *migration_id)
{
    if (!instance->standby.is_in_sync || instance_is_gone(instance)) return false;
    /* The standby has a previous program that can no longer be restored. */
    if (instance_is_former_followed(instance) && instance_former(instance) == NULL) return false;
    standby_step_in(change, instance, migration_id);
    return true;
}

/* True if the instance is on a live worker and is not being updated, removed or moved. A probe that is still preparing
 * does not count as a move. */
static bool is_in_place(const struct instance *instance)
{
    bool is_tried = migration_is_trial(instance->migration) && instance->handover == HANDOVER_PREPARING;
    bool is_calm = (instance->target.worker == NULL || is_tried) && instance->roll == ROLL_NONE && !instance->has_left;
    return is_calm && instance->current.program == NULL && !worker_is_lost(instance->current.worker);
}

static bool runs_undisturbed(const struct instance *instance)
{
    return instance->status == INSTANCE_RUNNING && instance->target.worker == NULL && is_in_place(instance);
}

/* True if a move may switch directly to the standby. A rebalance must not risk an outage, so its target first has to
 * reach the brokers. */
static bool may_switch(const struct instance *instance, enum move_reason reason)
{
    return (reason == MOVE_MANUAL || reason == MOVE_DRAIN) && runs_undisturbed(instance);
}

bool standby_stays(const struct instance *instance, const struct worker *target, enum move_reason reason)
{
    bool is_planned = reason == MOVE_MANUAL || reason == MOVE_DRAIN || reason == MOVE_REBALANCE;
    bool is_there = instance->standby.is_in_sync && instance->standby.worker != target;
    if (reason == MOVE_CONNECTOR_FAILURE) return is_there && is_in_place(instance);
    return is_planned && is_there && runs_undisturbed(instance);
}

bool standby_switch(struct change *change, struct instance *instance, struct worker *target, enum move_reason reason, const char *migration_id)
{
    uint64_t epoch = instance->standby.epoch;
    if (target == NULL || instance->standby.worker != target || !instance->standby.is_in_sync || !worker_takes_work(target)) return false;
    if (!may_switch(instance, reason)) return false;
    release(change, instance);
    instance_switch(change, instance, target, epoch, reason, migration_id);
    return true;
}

/* ---- updates ---- */

bool instance_is_former_followed(const struct instance *instance)
{
    return instance->standby.worker != NULL && instance->standby.epoch < instance->current.epoch && instance->previous.count > 0;
}

struct standby standby_before_update(const struct instance *instance)
{
    const struct standby *standby = &instance->standby;
    bool is_there = instance->target.worker == NULL && instance->current.program == NULL;
    bool follows_first = instance_is_former_followed(instance) || instance->status == INSTANCE_RUNNING;
    if (!standby->is_in_sync || !is_there || !follows_first) return (struct standby){ 0 };
    return (struct standby){ .worker = standby->worker, .epoch = standby->epoch, .seq = standby->seq, .since_ms = standby->since_ms };
}

void standby_after_update(struct change *change, struct instance *instance, const struct standby *before, const struct worker *source)
{
    struct standby *standby = &instance->standby;
    bool is_there = instance->current.worker == source && instance->target.worker == NULL && instance->current.program == NULL;
    if (before->worker == NULL || !is_there || instance_former(instance) == NULL) return;
    INVARIANT(standby->worker == NULL && before->epoch < instance->current.epoch);
    standby->epoch = before->epoch;
    standby->seq = before->seq;
    standby->since_ms = before->since_ms;
    standby->is_in_sync = true;
    place(change, instance, before->worker);
}

/* ---- unresponsive workers ---- */

static bool may_leave_source(const struct instance *instance)
{
    return instance->standby.is_in_sync && is_in_place(instance);
}

bool worker_is_half_of_a_pair(const struct worker *worker)
{
    LIST_EACH(node, &worker->assigned)
        if (may_leave_source(container_of(node, struct instance, current.node))) return true;
    LIST_EACH(node, &worker->standbys)
        if (runs_undisturbed(container_of(node, struct instance, standby.node))) return true;
    return false;
}

/* Acts before the worker is declared lost. A false alarm costs only a takeover or a resync, and loses no state. */
void standby_leave_out(struct change *change, struct worker *worker, uint64_t seed)
{
    struct rng ids;
    rng_init(&ids, seed);
    LIST_EACH(node, &worker->standbys) {
        struct instance *instance = container_of(node, struct instance, standby.node);
        if (runs_undisturbed(instance)) standby_end(change, instance, "the standby's worker stopped responding", true);
    }
    LIST_EACH(node, &worker->assigned) {
        struct instance *instance = container_of(node, struct instance, current.node);
        char migration_id[RNG_UUID_BYTES];
        if (!may_leave_source(instance)) continue;
        rng_uuid(&ids, migration_id);
        standby_step_in(change, instance, migration_id);
        mem_replace(&instance->standby.failed_worker, worker->id);
    }
}

/* ---- reports ---- */

void standby_reported(struct change *change, struct instance *instance, const struct command_report *report)
{
    if (standby_has_ended(report->state)) standby_end(change, instance, report->error != NULL ? report->error : "stopped by its worker", true);
}

bool instance_lacks_standby_news(const struct instance *instance, const struct worker *worker, uint64_t epoch, uint64_t standby, uint64_t standby_lost)
{
    bool is_about_it = instance->standby.worker != NULL && instance->current.worker == worker && instance->current.epoch == epoch;
    return is_about_it && (standby_lost == instance->standby.epoch || (standby == instance->standby.epoch && !instance->standby.is_in_sync));
}

void standby_told(struct change *change, struct instance *instance, const struct worker *worker, const struct command_report *report)
{
    struct standby *standby = &instance->standby;
    if (!instance_lacks_standby_news(instance, worker, report->epoch, report->standby, report->standby_lost)) return;
    if (report->standby_lost == standby->epoch) {
        /* During an update, a report without an error means that the worker is ready to replace the previous
         * program. */
        if (instance_is_former_followed(instance) && report->error == NULL) standby_end(change, instance, NULL, false);
        else standby_end(change, instance, "the standby did not respond to the primary", true);
        return;
    }
    standby->is_in_sync = true;
    standby->since_ms = change->cmd->at_ms;
    mem_replace(&standby->error, NULL);
    history_add_instance(change, HISTORY_STANDBY_IN_SYNC, instance, "");
    standby_look(change->c, instance);
}

/* ---- state holder ---- */

bool instance_is_on_disk_of(const struct instance *instance, const struct worker *worker)
{
    const char *disk = instance_spec_elsewhere(instance)->state_disk;
    return worker->keeps_state && (disk == NULL || strcmp(disk, "off") != 0);
}

const struct worker *instance_keeper(const struct control *c, const struct instance *instance)
{
    const struct worker *worker = instance_can_remember(instance) ? control_worker(c, instance->ran_on) : NULL;
    /* The primary outlived a stale standby, so it may only be partitioned and still have the state in memory. */
    bool went_on_alone = instance->ran_before_epoch == instance->ran_epoch;
    return worker != NULL && (instance_is_on_disk_of(instance, worker) || went_on_alone) ? worker : NULL;
}

bool instance_is_on_other_disk(const struct control *c, const struct instance *instance, const struct worker *worker)
{
    const struct worker *keeper = instance_keeper(c, instance);
    if (keeper == NULL || keeper == worker || instance->declined_epoch == instance->ran_epoch) return false;
    return instance_is_on_disk_of(instance, keeper);
}

void instance_return_to_keeper(struct change *change, struct instance *instance)
{
    static const char why[] = "the state could not be fetched; waiting for the worker that has it on disk";
    instance->declined_epoch = instance->ran_epoch;
    instance_unplace(change, instance, INSTANCE_DEPLOYING, why);
    instance_set_status(change, instance, INSTANCE_FAILED, why);
}

/* ---- reasons for a missing standby ---- */

static bool has_another_worker(const struct control *c, const struct worker *but_for)
{
    MAP_EACH(entry, &c->workers)
        if (entry->value != but_for && worker_takes_work(entry->value)) return true;
    return false;
}

const char *instance_standby_obstacle(const struct control *c, const struct instance *instance)
{
    if (!instance_can_remember(instance) || instance->standby.worker != NULL) return NULL;
    if (instance->status != INSTANCE_RUNNING) return instance->current.is_running ? "an update is pending" : "the pipeline is not running";
    if (!has_another_worker(c, instance->current.worker)) return "only one worker";
    return instance->standby.error != NULL ? instance->standby.error : "no other worker has free capacity and matching labels";
}
