/* Who makes workers run out of memory. A worker that dies so is evidence against all that it ran: nobody can see more. What was on board
 * of several such deaths in a row is suspected more than what was on one, so the suspects are kept apart when they are placed again
 * (placement.h), until one of them is left alone with its count:
 *
 *  - each death out of memory adds one to the `deaths` of everything on board; what had run for QUARANTINE_ACQUITTED_MS began anew.
 *  - Who is the only one on board with QUARANTINE_DEATHS or more is responsible: it goes into quarantine.
 *  - If there are several, none does, unless one of them had that many before: it was on trial. From then on they are on trial, which
 *    means that no two of them share a worker, if need be one after the other: the next death names the one that was there.
 *  - Whoever is found explains the deaths so far: nothing of them is held against the others any more.
 *
 * Deaths of other causes count for nothing: a worker that is killed says nothing about its pipelines. Out of quarantine comes what an
 * operator releases, and what gets a new program. */
#include "common/base/mem.h"
#include "coordinator/control/machine.h"

bool instance_is_suspect(const struct instance *instance, uint64_t now_ms)
{
    bool has_run = instance->status == INSTANCE_RUNNING && now_ms >= instance->since_ms && now_ms - instance->since_ms >= QUARANTINE_ACQUITTED_MS;
    return instance->deaths > 0 && !has_run;
}

bool instance_is_on_trial(const struct instance *instance, uint32_t more, uint64_t now_ms)
{
    return instance_is_suspect(instance, now_ms) && instance->deaths + more >= QUARANTINE_DEATHS;
}

static void set_deaths(struct change *change, struct instance *instance, uint32_t deaths)
{
    change->c->suspects += deaths > 0;
    change->c->suspects -= instance->deaths > 0;
    instance->deaths = deaths;
}

void quarantine_forget(struct change *change, struct instance *instance)
{
    set_deaths(change, instance, 0);
}

struct verdict {
    struct instance *only;             /* with QUARANTINE_DEATHS or more */
    uint32_t count;                    /* of such */
    struct instance *tried;            /* was on trial before */
    uint32_t tried_count;
};

static void count_death(struct change *change, struct instance *instance, struct verdict *verdict)
{
    bool was_on_trial = instance_is_on_trial(instance, 0, change->cmd->at_ms);
    set_deaths(change, instance, instance_is_suspect(instance, change->cmd->at_ms) ? instance->deaths + 1 : 1);
    if (instance->deaths < QUARANTINE_DEATHS) return;
    verdict->only = instance;
    verdict->count++;
    if (!was_on_trial) return;
    verdict->tried = instance;
    verdict->tried_count++;
}

static bool ran_here(const struct instance *instance)
{
    return instance->status != INSTANCE_FAILED && instance->status != INSTANCE_STOPPED && !instance_is_gone(instance);
}

static void isolate(struct change *change, struct instance *instance)
{
    static const char why[] = "workers ran out of memory with it again and again; change it, or release it";
    if (rollout_failed(change, instance, why)) return;
    handover_step(change, instance, HANDOVER_GIVEN_UP);
    instance_end_move(change, instance, why);
    instance_place(change, instance, NULL);
    instance->current.is_running = false;
    instance_set_status(change, instance, INSTANCE_QUARANTINED, why);
    history_add_instance(change, HISTORY_PLACEMENT_QUARANTINED, instance, why);
}

void quarantine_blame(struct change *change, struct worker *worker)
{
    struct verdict verdict = { 0 };
    LIST_EACH(node, &worker->assigned) {
        struct instance *instance = container_of(node, struct instance, current.node);
        if (ran_here(instance)) count_death(change, instance, &verdict);
    }
    LIST_EACH(node, &worker->incoming) {
        struct instance *instance = container_of(node, struct instance, target.node);
        if (!instance_is_target_held(instance)) count_death(change, instance, &verdict);
    }
    struct instance *culprit = verdict.count == 1 ? verdict.only : verdict.tried_count == 1 ? verdict.tried : NULL;
    if (culprit == NULL) return;
    MAP_EACH(entry, &change->c->instances) set_deaths(change, entry->value, 0);
    isolate(change, culprit);
}

int apply_placement_released(struct change *change, const struct command_placement_released *cmd)
{
    struct instance *instance = control_instance(change->c, cmd->pipeline_id);
    if (instance == NULL) return ERR_NOT_FOUND;
    if (instance->status != INSTANCE_QUARANTINED) return ERR_STALE;
    quarantine_forget(change, instance);
    mem_replace(&instance->told, NULL);
    instance->failures = 0;
    instance->retry_at_ms = 0;
    instance_set_status(change, instance, INSTANCE_DEPLOYING, NULL);
    history_add_instance(change, HISTORY_PLACEMENT_RELEASED, instance, "");
    return 0;
}
