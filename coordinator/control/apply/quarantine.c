/* Stops pipelines that take down workers. A worker that crashes or hangs in a pipeline's code reports that pipeline
 * before it exits. The second such report quarantines the instance.
 *
 * An out-of-memory crash does not reveal the cause, so all instances
 * on the worker become suspects. Placement spreads them over different workers until one stands out.
 *
 * - Each out-of-memory crash increments the count of every instance on the worker. The count resets after an instance
 *   has run for QUARANTINE_CLEAR_MS.
 * - If exactly one instance on the worker has reached QUARANTINE_OOM_COUNT, it is quarantined.
 * - If several have, they become prime suspects. Prime suspects never share a worker, even if they must run one at a
 *   time, so the next crash identifies the cause.
 * - Quarantining an instance resets the counts of all others.
 *
 * Other worker losses are ignored. An instance leaves quarantine when an operator releases it or its program
 * changes. */
#include "common/base/mem.h"
#include "coordinator/control/apply/machine.h"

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

static void quarantine(struct change *change, struct instance *instance, const char *why)
{
    handover_step(change, instance, HANDOVER_ABORTED);
    instance_end_move(change, instance, why);
    instance_place(change, instance, NULL);
    instance->current.is_running = false;
    instance_set_status(change, instance, INSTANCE_QUARANTINED, why);
    history_add_instance(change, HISTORY_PLACEMENT_QUARANTINED, instance, why);
    draining_quarantined(change, instance);
}

/* May free the instance. */
static void isolate(struct change *change, struct instance *instance, const char *why)
{
    struct group *group = instance->group;
    if (!rollout_failed(change, instance, why)) quarantine(change, instance, why);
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
        change, culprit,
        "workers repeatedly ran out of memory while running this pipeline; update it, or release it from quarantine");
}

void quarantine_record_crash(struct change *change, const struct command_report *report)
{
    struct instance *instance = control_instance(change->c, report->pipeline_id);
    if (instance == NULL || !instance_crash_is_new(instance, report->epoch)) return;
    if (instance->crashed_epoch == 0) {
        instance->crashed_epoch = report->epoch;
        return;
    }
    OWNED(text_builder) why = {0};
    text_append_format(&why, "this pipeline crashed a worker twice (%s: %s); update it, or release it from quarantine",
                       report->worker_id, report->error == NULL ? "unknown cause" : report->error);
    isolate(change, instance, text_builder_cstr(&why));
}

int apply_placement_released(struct change *change, const struct command_placement_released *cmd)
{
    struct instance *instance = control_instance(change->c, cmd->pipeline_id);
    if (instance == NULL) return ERR_NOT_FOUND;
    if (instance->status == INSTANCE_WAITING_FOR_STATE) {
        copies_end_wait(change, instance);
        return 0;
    }
    if (instance->status != INSTANCE_QUARANTINED) return ERR_STALE;
    quarantine_reset(change, instance);
    mem_replace(&instance->logged_error, NULL);
    instance->failures = 0;
    instance->retry_at_ms = 0;
    instance_set_status(change, instance, INSTANCE_DEPLOYING, NULL);
    history_add_instance(change, HISTORY_PLACEMENT_RELEASED, instance, "");
    return 0;
}
