/* Suspends pipelines that take down workers. A worker that crashes or hangs in a pipeline's code reports that pipeline
 * before it exits. The second such report quarantines the instance. It stays placed with a paused engine, so its inputs
 * go to the input queue. If it crashes even then, it is stopped.
 *
 * A member of a shared feed is quarantined by its first report.
 *
 * An out-of-memory crash does not reveal the cause, so all instances on the worker become suspects. Placement spreads
 * them over different workers until one stands out. That instance is stopped, because a pause would not free its
 * memory.
 *
 * - Each out-of-memory crash increments the count of every instance on the worker. The count resets after an instance
 *   has run for QUARANTINE_CLEAR_MS.
 * - If exactly one instance on the worker has reached QUARANTINE_OOM_COUNT, it is quarantined.
 * - If several have, they become prime suspects. Prime suspects never share a worker, even if they must run one at a
 *   time, so the next crash identifies the cause.
 * - Quarantining an instance resets the counts of all others.
 *
 * Other worker losses are ignored. An instance leaves quarantine when an operator releases it, when its program
 * changes, or when one of its pipelines is reset or deleted. */
#include "common/base/mem.h"
#include "coordinator/control/apply/machine.h"
#include "coordinator/control/state/formats.h"

struct verdict {
    struct instance *only; /* The last instance found that reached QUARANTINE_OOM_COUNT. */
    uint32_t count; /* Number of instances that reached QUARANTINE_OOM_COUNT. */
    struct instance *prime_suspect; /* An instance that was a prime suspect before this crash. */
    uint32_t prime_suspect_count;
};

static void count_oom(struct change *change, struct instance *instance, struct verdict *verdict)
{
    bool was_prime_suspect = instance_is_prime_suspect(instance, 0, change->cmd->at_ms);
    instance_set_oom_count(change, instance,
                           instance_is_suspect(instance, change->cmd->at_ms) ? instance->oom_count + 1 : 1);
    if (instance->oom_count < QUARANTINE_OOM_COUNT) return;
    verdict->only = instance;
    verdict->count++;
    if (!was_prime_suspect) return;
    verdict->prime_suspect = instance;
    verdict->prime_suspect_count++;
}

static bool ran_here(const struct instance *instance)
{
    return instance->status != INSTANCE_FAILED && instance->status != INSTANCE_STOPPED &&
           !instance_is_source_gone(instance);
}

static void stop(struct change *change, struct instance *instance, const char *why)
{
    handover_step(change, instance, HANDOVER_ABORTED);
    instance_end_move(change, instance, why);
    instance_place(change, instance, NULL);
    instance->current.is_running = false;
    instance_set_status(change, instance, INSTANCE_QUARANTINED, why);
    history_add_instance(change, HISTORY_PLACEMENT_QUARANTINED, instance, why);
    draining_quarantined(change, instance);
}

/* A draining instance could never finish during a pause, and no update can fix its program. */
static bool may_pause(const struct instance *instance)
{
    return instance->quarantine.reason == NULL && !instance_is_draining(instance);
}

static void pause_engine(struct change *change, struct instance *instance, uint64_t crashed_epoch, const char *why)
{
    struct quarantine *quarantine = &instance->quarantine;
    const struct assignment *next = instance_next(instance);
    quarantine->reason = mem_strdup(why);
    quarantine->since_ms = change->cmd->at_ms;
    quarantine->programs = (struct program_list){program_copy_of(instance_program_at(instance, crashed_epoch)), 1};
    history_add_instance(change, HISTORY_PLACEMENT_QUARANTINED, instance, why);
    instance_notify_workers(change, instance);
    /* The report may be later than the failover. The next assignment can then crash before it receives the pause. */
    const uint64_t epochs[] = {instance->crashed_epoch, crashed_epoch, next->epoch};
    for (size_t i = 0; i < ARRAY_COUNT(epochs); i++)
        if (epochs[i] > instance->cleared_epoch) instance->cleared_epoch = epochs[i];
    instance->crashed_epoch = 0;
    /* A direct pipeline gets an input queue only if it starts paused. */
    if (!instance_has_feed(instance) && next->worker != NULL && next->epoch != crashed_epoch)
        instance_reassign(change, instance, NULL);
}

static void resume_engine(struct change *change, struct instance *instance)
{
    quarantine_clear(&instance->quarantine);
    history_add_instance(change, HISTORY_PLACEMENT_RELEASED, instance, "");
    instance_notify_workers(change, instance);
}

/* `crashed_epoch` is 0 for a lack of memory. May free the instance. */
static void isolate(struct change *change, struct instance *instance, uint64_t crashed_epoch, const char *why)
{
    struct group *group = instance->group;
    if (crashed_epoch != 0 && may_pause(instance))
        pause_engine(change, instance, crashed_epoch, why);
    else
        stop(change, instance, why);
    reshard_advance(change, group);
}

void quarantine_record_oom(struct change *change, struct worker *worker)
{
    struct verdict verdict = {0};
    LIST_EACH (node, &worker->assigned) {
        struct instance *instance = container_of(node, struct instance, current.node);
        if (ran_here(instance)) count_oom(change, instance, &verdict);
    }
    LIST_EACH (node, &worker->incoming) {
        struct instance *instance = container_of(node, struct instance, target.node);
        if (!instance_is_target_paused(instance)) count_oom(change, instance, &verdict);
    }
    struct instance *culprit = verdict.count == 1                 ? verdict.only
                               : verdict.prime_suspect_count == 1 ? verdict.prime_suspect
                                                                  : NULL;
    if (culprit == NULL) return;
    MAP_EACH (entry, &change->c->instances) instance_set_oom_count(change, entry->value, 0);
    isolate(
        change, culprit, 0,
        "workers repeatedly ran out of memory while running this pipeline; update it, or release it from quarantine");
}

void quarantine_record_crash(struct change *change, const struct command_report *report)
{
    struct instance *instance = control_instance(change->c, report->pipeline_id);
    if (instance == NULL || !instance_crash_is_new(instance, report->epoch)) return;
    bool is_paused = instance->quarantine.reason != NULL;
    /* A second crash of a member would stop the other copy of all its neighbours. */
    if (!is_paused && instance->crashed_epoch == 0 && !instance_is_member(instance)) {
        instance->crashed_epoch = report->epoch;
        return;
    }
    OWNED(text_builder) why = {0};
    text_append_format(&why, "this pipeline %s (%s: %s); update it, or release it from quarantine",
                       is_paused                      ? "crashed a worker in quarantine and no longer reads its inputs"
                       : instance_is_member(instance) ? "crashed a worker"
                                                      : "crashed a worker twice",
                       report->worker_id, report->error == NULL ? "unknown cause" : report->error);
    isolate(change, instance, report->epoch, text_builder_cstr(&why));
}

/* An update starts paused, because the program that crashed stays on the worker until its successor is ready. */
void quarantine_end_if_replaced(struct change *change, struct instance *instance)
{
    const struct program_list *crashed = &instance->quarantine.programs;
    if (instance->quarantine.reason == NULL || !instance_is_processing(instance)) return;
    if (crashed->count == 0 ||
        !program_views_equal(instance_running_program(instance), program_view_of(&crashed->items[0])))
        resume_engine(change, instance);
}

static void restart(struct change *change, struct instance *instance)
{
    quarantine_reset(change, instance);
    mem_replace(&instance->logged_error, NULL);
    instance->failures = 0;
    instance->retry_at_ms = 0;
    instance_set_status(change, instance, INSTANCE_DEPLOYING, NULL);
    history_add_instance(change, HISTORY_PLACEMENT_RELEASED, instance, "");
}

/* In format 10, the feed stays in quarantine until an operator releases it. */
void quarantine_on_state_discarded(struct change *change, struct instance *instance)
{
    struct instance *host = instance_is_member(instance) ? instance->sharing.carrier : instance;
    if (control_format(change->c) < 11) return;
    instance_set_oom_count(change, host, 0);
    if (host->status == INSTANCE_QUARANTINED) restart(change, host);
    instance_notify_workers(change, host);
}

int apply_placement_released(struct change *change, const struct command_placement_released *cmd)
{
    struct instance *instance = control_instance(change->c, cmd->pipeline_id);
    if (instance == NULL) return ERR_NOT_FOUND;
    /* Ending a quarantine must not also end a wait for state, which would reset the state. */
    if (instance->quarantine.reason != NULL) {
        resume_engine(change, instance);
        return 0;
    }
    if (instance->status == INSTANCE_WAITING_FOR_STATE) {
        copies_end_wait(change, instance);
        return 0;
    }
    if (instance->status != INSTANCE_QUARANTINED) return ERR_STALE;
    restart(change, instance);
    return 0;
}
