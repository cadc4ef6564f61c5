/* Records the secrets, files and libraries that workers have reported as missing. See state/dependencies.h. */
#include <stdlib.h>

#include "common/base/mem.h"
#include "coordinator/control/apply/machine.h"
#include "coordinator/control/state/dependencies.h"

static void remove_record(struct instance *instance, uint32_t at)
{
    struct missing_dependency *items = instance->missing.items;
    free(items[at].worker);
    free(items[at].cause);
    items[at] = items[--instance->missing.count];
    if (instance->missing.count == 0) list_remove(&instance->missing_node);
}

static void add_record(struct change *change, struct instance *instance, const struct worker *worker, const char *error)
{
    struct text_builder cause = {0};
    text_append_format(&cause, "worker %s: %.*s", worker->id,
                       TEXT_ARGS(text_prefix(text_of(error), CONDITION_TEXT_BYTES_MAX)));
    if (instance->missing.count == 0) list_append(&change->c->missing_dependencies, &instance->missing_node);
    instance->missing.items =
        mem_realloc_array(instance->missing.items, instance->missing.count + 1, sizeof *instance->missing.items);
    instance->missing.items[instance->missing.count++] = (struct missing_dependency){.worker = mem_strdup(worker->id),
                                                                                     .incarnation = worker->incarnation,
                                                                                     .cause = text_builder_take(&cause),
                                                                                     .reported_ms = change->cmd->at_ms};
}

void dependencies_reported(struct change *change, struct instance *instance, const struct worker *worker,
                           const struct command_report *report)
{
    bool is_prepared_member = instance_is_member(instance) && report->epoch == instance->sharing.prepared_epoch;
    bool has_failed = report->state == RUN_FAILED && (report->claim == RUN_CLAIM_NO_DEPENDENCY || is_prepared_member);
    if (!has_failed && report->state != RUN_PREPARED && report->state != RUN_RUNNING) return;
    if (instance_seq(instance, worker, report->epoch) == NULL) return;
    /* This also removes the records of processes that have ended. */
    for (uint32_t i = instance->missing.count; i-- > 0;) {
        const struct worker *owner = control_worker(change->c, instance->missing.items[i].worker);
        if (owner == worker || dependencies_missing(instance, owner) == NULL) remove_record(instance, i);
    }
    if (report->state != RUN_RUNNING && report->error != NULL) add_record(change, instance, worker, report->error);
}

void dependencies_changed(struct instance *instance)
{
    const struct worker *standby = instance_host(instance)->standby.worker;
    for (uint32_t i = instance->missing.count; i-- > 0;)
        if (&instance->missing.items[i] != dependencies_missing(instance, standby)) remove_record(instance, i);
}
