/* Serves the requests for a pipeline's outputs and state. See host_inspect.h. */
#include "worker/host/host_inspect.h"

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/engine/diagnose/inspect.h"
#include "worker/host/host_internal.h"
#include "worker/runtime/inspect/tail.h"

#define PAGE_MS 500u /* A search returns a short page after this time. */

/* Writes the stream names, with which the coordinator detects a misspelled filter. */
static void put_streams(struct json_writer *w, const struct program *program)
{
    json_field_array(w, "streams");
    for (uint32_t i = 0; i < program->streams_count; i++) json_put_text(w, program->streams[i].name);
    json_end_array(w);
}

int host_tail(struct host *host, const char *pipeline_id, const struct json *request, struct json_writer *w)
{
    const struct pipeline_slot *slot = host_slot(host, pipeline_id);
    struct host_counts counts = {0};
    uint64_t rate = json_u64_or(request, "rate", 0);
    if (slot == NULL) return ERR_NOT_FOUND;
    struct tail_batch batch;
    int rc = tail_poll(slot->tail,
                       &(struct tail_request){.reader = json_text_or(request, "reader", ""),
                                              .stream = json_text_or(request, "stream", NULL),
                                              .key = json_text_or(request, "key", NULL),
                                              .rate = rate == 0 ? 1 : rate,
                                              .wants_recent = json_bool_or(request, "recent", false)},
                       &batch);
    if (rc != 0) return rc;
    if (batch.awaits_recent && !slot->is_runner_closing) tail_send_recent(slot->tail, slot->runner);
    json_begin_object(w);
    json_field_u64(w, "polls", batch.polls);
    json_field_u64(w, "skipped", batch.skipped);
    json_field_text(w, "events", text_builder_view(&batch.events));
    text_builder_free(&batch.events);
    if (slot->runner != NULL) {
        runner_counts(slot->runner, &counts);
        put_streams(w, slot->runner->program);
    }
    json_field_bool(w, "is_open", slot->runner != NULL);
    json_field_u64(w, "events_out", counts.events_out);
    json_end_object(w);
    return 0;
}

struct host_outputs host_poll_outputs(struct host *host, const char *pipeline_id, const char *reader)
{
    const struct pipeline_slot *slot = host_slot(host, pipeline_id);
    struct tail_request request = {.reader = reader, .format = TAIL_EVENTS, .rate = UINT64_MAX};
    struct tail_batch batch;
    if (slot == NULL || tail_poll(slot->tail, &request, &batch) != 0) return (struct host_outputs){.is_stopped = true};
    return (struct host_outputs){
        .events = batch.events, .count = batch.outputs, .skipped = batch.skipped, .is_stopped = slot_is_stopped(slot)};
}

void host_end_outputs(struct host *host, const char *pipeline_id, const char *reader)
{
    const struct pipeline_slot *slot = host_slot(host, pipeline_id);
    if (slot != NULL) tail_drop_reader(slot->tail, reader);
}

/* ---- State ---- */

/* The task alternates between the data thread and the control loop, so the pipeline runs between its slices. */
struct inspection {
    struct thread_task task;
    struct runner *runner;
    struct inspect_query query;
    enum inspect_progress progress;
    char *stream, *key;
    struct text_builder reply;
    struct json_writer w;
    uint64_t until_ms;
    host_reply_fn done;
    void *arg;
};

static void on_slice_done(struct thread_task *task);

static void on_slice(struct thread_task *task) /* Runs on the data thread. */
{
    struct inspection *in = container_of(task, struct inspection, task);
    if (in->reply.length == 0) {
        json_begin_object(&in->w);
        json_field_u64(&in->w, "epoch", in->runner->epoch);
        put_streams(&in->w, in->runner->program);
        json_put_key(&in->w, "operators");
        inspect_operators(in->runner->pipeline, &in->query, &in->w);
        json_field_array(&in->w, "entries");
    }
    in->progress = inspect_entries(in->runner->pipeline, &in->query, clock_wall_ms(), &in->w);
    in->task.run = on_slice_done;
    mailbox_post(in->runner->control, &in->task.item);
}

/* The runner is still valid, because a close follows the slice in both mailboxes. */
static void on_slice_done(struct thread_task *task)
{
    struct inspection *in = container_of(task, struct inspection, task);
    const struct pipeline_slot *slot = in->runner->status.owner;
    if (in->progress == INSPECT_YIELDED && !slot->is_runner_closing && clock_monotonic_ms() < in->until_ms) {
        in->task.run = on_slice;
        data_thread_post(in->runner->thread, &in->task);
        return;
    }
    json_end_array(&in->w);
    if (in->progress != INSPECT_DONE) json_field_u64(&in->w, "next", in->query.position);
    json_end_object(&in->w);
    in->done(in->arg, text_builder_view(&in->reply));
    text_builder_free(&in->reply);
    free(in->stream);
    free(in->key);
    free(in);
}

int host_inspect(struct host *host, const char *pipeline_id, const struct json *request, host_reply_fn done, void *arg)
{
    const struct pipeline_slot *slot = host_slot(host, pipeline_id);
    if (slot == NULL) return ERR_NOT_FOUND;
    if (slot->runner == NULL || slot->is_runner_closing || slot->runner->status.is_converting) return ERR_BUSY;
    struct inspection *in = mem_zalloc(sizeof *in);
    *in = (struct inspection){.task.run = on_slice,
                              .runner = slot->runner,
                              .w = json_writer_of(&in->reply),
                              .until_ms = clock_monotonic_ms() + PAGE_MS,
                              .done = done,
                              .arg = arg};
    mem_replace(&in->stream, json_text_or(request, "stream", NULL));
    mem_replace(&in->key, json_text_or(request, "key", NULL));
    in->query = (struct inspect_query){.stream = in->stream,
                                       .key = in->key,
                                       .skips_replicated = json_bool_or(request, "skips_replicated", false),
                                       .limit = json_u64_or(request, "limit", 0),
                                       .position = json_u64_or(request, "position", UINT64_MAX)};
    data_thread_post(in->runner->thread, &in->task);
    return 0;
}
