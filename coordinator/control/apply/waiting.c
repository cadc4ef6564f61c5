/* Tracks instances that cannot reach a connector. They are not marked as failed, because the worker keeps retrying. The
 * current worker and the target of a move have separate wait records, since either may end up running the instance.
 *
 * Each worker also has a list of connectors that it recently failed to reach. Placement avoids the worker for pipelines
 * that use them. */
#include <stdlib.h>

#include "common/base/mem.h"
#include "coordinator/control/apply/machine.h"

void waiting_begin(struct change *change, struct instance *instance, struct waiting *waiting,
                   const struct command_report *report)
{
    /* A new error during the same outage keeps the original start time. */
    if (waiting->error == NULL) waiting->since_ms = change->cmd->at_ms;
    mem_replace(&waiting->error, report->error);
    mem_replace(&waiting->connector, report->connector);
    if (instance->logged_error != NULL || instance->handover == HANDOVER_PREPARING) return;
    if (instance_is_carrier(instance)) /* Its members report the same wait. */
        mem_replace(&instance->logged_error, report->error);
    else
        history_add_error(change, HISTORY_PLACEMENT_WAITING, instance, report->error);
}

void waiting_end(struct waiting *waiting)
{
    free(waiting->error);
    free(waiting->connector);
    *waiting = (struct waiting){0};
}

/* ---- Unreachable connectors per worker ---- */

static void remove_record(struct worker *worker, struct unreachable_connector *record)
{
    free(record->connector);
    free(record->declared_by);
    size_t following =
        (size_t)(worker->unreachable_connectors.items + worker->unreachable_connectors.count - record - 1);
    memmove(record, record + 1, following * sizeof *record);
    worker->unreachable_connectors.count--;
}

void waiting_record_unreachable(struct change *change, const struct instance *instance, struct worker *worker,
                                const struct waiting *waiting)
{
    if (waiting->connector == NULL) return;
    struct unreachable_connector *known = worker_find_unreachable(worker, instance, waiting->connector);
    if (known != NULL) remove_record(worker, known);
    while (worker->unreachable_connectors.count >= change->c->retention.unreachable_connectors)
        remove_record(worker, worker->unreachable_connectors.items);
    struct text_builder declared_by = {0};
    if (!instance_uses(instance, waiting->connector))
        text_append_format(&declared_by, "%s/%s", instance->group->name, instance_spec(instance)->name);
    worker->unreachable_connectors.items =
        mem_realloc_array(worker->unreachable_connectors.items, worker->unreachable_connectors.count + 1,
                          sizeof *worker->unreachable_connectors.items);
    worker->unreachable_connectors.items[worker->unreachable_connectors.count++] = (struct unreachable_connector){
        .connector = mem_strdup(waiting->connector),
        .declared_by = declared_by.length == 0 ? NULL : text_builder_take(&declared_by),
        .at_ms = change->cmd->at_ms,
    };
}
