/* Injects events, restores checkpoints and discards queues. Requests and results are passed as messages between the
 * control loop and the data thread, so neither blocks. */

#include "common/base/mem.h"
#include "worker/host/host_internal.h"

/* ---- Injection ---- */
static void injection_free(struct injection *injection)
{
    text_builder_free(&injection->input);
    text_builder_free(&injection->tag);
    text_builder_free(&injection->outputs);
    free(injection->events);
    free(injection);
}
static bool read_output(struct bytes *in, struct host_output *out)
{
    struct captured_output head;
    struct bytes type, fields;
    if (!bytes_take(in, &head, sizeof head) || !bytes_cut(in, head.type_bytes, &type) ||
        !bytes_cut(in, head.fields_bytes, &fields))
        return false;
    *out = (struct host_output){.type = text_slice((const char *)type.data, type.length),
                                .fields = text_slice((const char *)fields.data, fields.length),
                                .timestamp_ms = head.timestamp_ms};
    return true;
}
static void on_injected(struct thread_task *task)
{
    struct injection *injection = container_of(task, struct injection, task);
    struct bytes captured = bytes_of(injection->outputs.data, injection->outputs.length);
    size_t count = 0;
    for (struct bytes rest = captured; read_output(&rest, &(struct host_output){0});) count++;
    struct host_output *outputs = mem_zalloc_array(count + 1, sizeof *outputs);
    for (size_t i = 0; i < count; i++) (void)read_output(&captured, &outputs[i]);
    injection->done(injection->arg, &(struct host_injection){.result = injection->result,
                                                             .is_replayed = injection->is_replayed,
                                                             .part = injection->part,
                                                             .accepted = injection->counts.accepted,
                                                             .failed = injection->counts.failed,
                                                             .unrouted = injection->counts.unrouted,
                                                             .outputs = outputs,
                                                             .outputs_count = count,
                                                             .processing_us = injection->processing_us});
    free(outputs);
    injection_free(injection);
}
static void on_inject(struct thread_task *task) /* Runs on the data thread. */
{
    struct injection *injection = container_of(task, struct injection, task);
    runner_inject(injection->runner, injection);
}
static void injection_copy_events(struct injection *injection, const struct host_event *events, size_t count)
{
    injection->events = mem_zalloc_array(count + 1, sizeof *injection->events);
    injection->events_count = count;
    for (size_t i = 0; i < count; i++) {
        text_append(&injection->input, events[i].type);
        text_append(&injection->input, events[i].fields);
    }
    /* The buffer is complete, so pointers into it stay valid. */
    const char *at = text_builder_cstr(&injection->input);
    for (size_t i = 0; i < count; i++) {
        injection->events[i].type = text_slice(at, events[i].type.length);
        at += events[i].type.length;
        injection->events[i].fields = text_slice(at, events[i].fields.length);
        at += events[i].fields.length;
    }
}
int host_find_running(const struct host *host, const char *pipeline_id, struct runner **out)
{
    const struct pipeline_slot *slot = host_slot(host, pipeline_id);
    if (slot == NULL || slot_is_stopped(slot)) return ERR_NOT_FOUND;
    bool is_processing = slot->state == RUN_RUNNING || slot_is_sink_down(slot);
    if (!is_processing || slot->runner == NULL || slot->is_runner_closing) return ERR_BUSY;
    if (slot->runner->reshard.phase == RUN_RESHARD_WAITING || slot->runner->status.is_converting) return ERR_BUSY;
    *out = slot->runner;
    return 0;
}
int host_inject(struct host *host, const char *pipeline_id, struct host_request request,
                const struct host_event *events, size_t events_count, host_injected_fn done, void *arg)
{
    struct runner *runner;
    int rc = host_find_running(host, pipeline_id, &runner);
    if (rc != 0) return rc;
    if (runner->status.is_paused) return ERR_BUSY;
    struct injection *injection = mem_zalloc(sizeof *injection);
    injection->task.run = on_inject;
    injection->on_done = on_injected;
    injection->runner = runner;
    injection->done = done;
    injection->arg = arg;
    injection_tag_write(&injection->tag, &request);
    injection_copy_events(injection, events, events_count);
    data_thread_post(runner->thread, &injection->task);
    return 0;
}

/* ---- Restoring a checkpoint ---- */
struct restore_task {
    struct thread_task task; /* Posted to the data thread, then back to the control loop. */
    struct runner *runner;
    struct bytes_buffer state;
    int result;
    host_restored_fn done;
    void *arg;
};
static void on_restored(struct thread_task *task)
{
    struct restore_task *restore = container_of(task, struct restore_task, task);
    restore->done(restore->arg, restore->result);
    bytes_buffer_free(&restore->state);
    free(restore);
}
static void on_restore(struct thread_task *task) /* Runs on the data thread. */
{
    struct restore_task *restore = container_of(task, struct restore_task, task);
    restore->result = runner_restore_checkpoint(restore->runner, bytes_buffer_view(&restore->state));
    task->run = on_restored;
    /* A takeover would undo a restore that the standby has not received. */
    if (restore->result == 0)
        runner_respond(restore->runner, task, &restore->result);
    else
        mailbox_post(restore->runner->control, &task->item);
}
int host_restore_checkpoint(struct host *host, const char *pipeline_id, struct bytes_buffer *state,
                            host_restored_fn done, void *arg)
{
    struct runner *runner;
    int rc = host_find_running(host, pipeline_id, &runner);
    if (rc != 0) return rc;
    struct restore_task *restore = mem_zalloc(sizeof *restore);
    *restore = (struct restore_task){.task.run = on_restore, .runner = runner, .done = done, .arg = arg};
    restore->state = *state;
    *state = (struct bytes_buffer){0};
    data_thread_post(runner->thread, &restore->task);
    return 0;
}

/* ---- Discarding a queue ---- */
struct discard_task {
    struct thread_task task; /* Posted to the data thread, then back to the control loop. */
    struct runner *runner;
    char *connector;
    uint64_t bytes;
    int result;
    struct host_discard outcome;
    host_discarded_fn done;
    void *arg;
};
static void on_discarded(struct thread_task *task)
{
    struct discard_task *discard = container_of(task, struct discard_task, task);
    discard->done(discard->arg, discard->result, discard->outcome);
    free(discard->connector);
    free(discard);
}
static void on_discard(struct thread_task *task) /* Runs on the data thread. */
{
    struct discard_task *discard = container_of(task, struct discard_task, task);
    discard->result =
        runner_discard_queue(discard->runner, text_of(discard->connector), discard->bytes, &discard->outcome);
    discard->task.run = on_discarded;
    /* A stalled journal may need more discards before it commits this one. The files are already empty. */
    if (discard->outcome.discarded > 0 && !discard->runner->replication->is_journal_stalled)
        runner_respond(discard->runner, &discard->task, &discard->result);
    else
        mailbox_post(discard->runner->control, &discard->task.item);
}
int host_discard_queue(struct host *host, const char *pipeline_id, const char *connector, uint64_t bytes,
                       host_discarded_fn done, void *arg)
{
    const struct pipeline_slot *slot = host_slot(host, pipeline_id);
    if (slot == NULL || slot_is_stopped(slot)) return ERR_NOT_FOUND;
    if (slot->runner == NULL || slot->is_runner_closing) return ERR_BUSY;
    struct discard_task *discard = mem_zalloc(sizeof *discard);
    *discard = (struct discard_task){.task.run = on_discard,
                                     .runner = slot->runner,
                                     .connector = mem_strdup(connector),
                                     .bytes = bytes,
                                     .done = done,
                                     .arg = arg};
    data_thread_post(slot->runner->thread, &discard->task);
    return 0;
}
