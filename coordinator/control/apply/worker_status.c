/* Changes the status of a worker and records it in the history. */
#include "coordinator/control/apply/machine.h"
#include "coordinator/control/state/sharing.h"

void worker_set_status(struct change *change, struct worker *worker, enum worker_status status,
                       enum worker_reason reason)
{
    if (worker->status == status && worker->reason == reason) return;
    worker->status = status;
    worker->reason = reason;
    worker->status_since_ms = change->cmd->at_ms;
}

uint64_t worker_outage_start_ms(const struct worker *worker)
{
    return worker->silent_since_ms != 0 ? worker->silent_since_ms : worker->lost_at_ms;
}

void history_add_worker(struct change *change, enum history_kind kind, const struct worker *worker, const char *why)
{
    struct text_builder detail = {0};
    struct json_writer w = json_writer_of(&detail);
    json_begin_object(&w);
    json_field_u64(&w, "pipelines", sharing_count_pipelines(worker));
    json_field_cstr(&w, "status", worker_status_name(worker->status));
    json_field_u64(&w, "incarnation", worker->incarnation);
    json_field_u64(&w, "coordinator", worker->coordinator);
    if (kind == HISTORY_WORKER_LOST) json_field_u64(&w, "silent_ms", change->cmd->worker_lost.silent_ms);
    if (kind == HISTORY_WORKER_SILENT && change->cmd->worker_silent.silent_ms != 0)
        json_field_u64(&w, "silent_ms", change->cmd->worker_silent.silent_ms);
    if (kind == HISTORY_WORKER_UNHEALTHY) history_put_failover(&w, change->c, worker);
    json_end_object(&w);
    history_add(change, kind, SUBJECT_WORKER, worker->id, why, text_builder_cstr(&detail));
    text_builder_free(&detail);
}

void worker_check_empty(struct change *change, struct worker *worker)
{
    if (worker_is_lost(worker)) {
        if (worker->status != WORKER_DRAINING || worker->assigned_count > 0) return;
        worker_set_status(change, worker, WORKER_UNHEALTHY, worker->lost_cause);
        history_add_worker(change, HISTORY_WORKER_UNHEALTHY, worker, worker_reason_name(worker->lost_cause));
        return;
    }
    if (worker->drain == WORKER_REASON_NONE || worker->is_drained || worker_pipelines(worker) > 0) return;
    worker->is_drained = true;
    history_add_worker(change, HISTORY_WORKER_DRAINED, worker, worker_reason_name(worker->drain));
}
