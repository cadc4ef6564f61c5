/* Converts queued outputs to the records of a log. */
#include "worker/connectors/log/log_writer.h"

#include "common/base/mem.h"
#include "common/model/metadata.h"
#include "common/json/scan.h"

#define BATCH_BYTES_MAX (1u << 20)
#define OWN_HEADERS_MAX 2u /* The identity and the reason of a dead letter. */

static struct text unescape(struct arena *arena, struct text escaped)
{
    char *out = arena_alloc(arena, escaped.length + 1);
    size_t length = scan_unescape(escaped, out);
    out[length] = '\0';
    return text_slice(out, length);
}

static void add_headers(struct log_writer *writer, struct log_record *record, const struct outbox_item *item)
{
    struct arena *arena = &writer->arena;
    struct text object = item->headers.length > 0 ? item->headers : TEXT("{}");
    struct scan_value name, value;
    uint32_t capacity = OWN_HEADERS_MAX, count = 0;
    for (struct scan_cursor cursor = scan_cursor_of(object); scan_next_member(&cursor, &name, &value);) capacity++;
    struct log_header *headers = arena_alloc(arena, capacity * sizeof *headers);
    char buffer[OUTPUT_ID_BYTES_MAX];
    struct text id = output_id_format(item->output_id, buffer), id_name = text_of(writer->job.client.driver->id_header);
    if (id.length > 0) headers[count++] = (struct log_header){id_name, arena_text(arena, id)};
    if (item->reason != 0)
        headers[count++] = (struct log_header){TEXT("perun-reason"), dead_letter_reason_name(item->reason)};
    for (struct scan_cursor cursor = scan_cursor_of(object); scan_next_member(&cursor, &name, &value);) {
        if (text_is(name.text, METADATA_KEY))
            record->key = unescape(arena, value.text);
        else if (id.length == 0 || !text_equal(name.text, id_name))
            headers[count++] = (struct log_header){unescape(arena, name.text), unescape(arena, value.text)};
    }
    record->headers = headers;
    record->headers_count = count;
}

void log_writer_fill(struct log_writer *writer, struct outbox *outbox)
{
    uint32_t capacity = outbox->waiting < LOG_BATCH_OUTPUTS_MAX ? outbox->waiting : LOG_BATCH_OUTPUTS_MAX;
    struct outbox_item item;
    writer->outputs = arena_alloc(&writer->arena, capacity * sizeof *writer->outputs);
    writer->positions = arena_alloc(&writer->arena, capacity * sizeof *writer->positions);
    for (size_t bytes = 0; writer->count < capacity && bytes < BATCH_BYTES_MAX && outbox_peek(outbox, &item);) {
        struct text payload =
            arena_text(&writer->arena, text_slice((const char *)item.payload.data, item.payload.length));
        struct log_record record = {.topic = arena_text(&writer->arena, text_of(item.topic)),
                                    .payload = bytes_of(payload.data, payload.length)};
        add_headers(writer, &record, &item);
        writer->outputs[writer->count] = (struct log_output){.record = record};
        writer->positions[writer->count++] = item.position;
        bytes += payload.length + item.headers.length;
        outbox_sent(outbox);
    }
}

static void clear(struct log_writer *writer)
{
    while (writer->count > 0) free(writer->outputs[--writer->count].rejection);
    arena_free(&writer->arena);
}

void log_writer_settle(struct log_writer *writer, struct sink_queue *queue)
{
    for (uint32_t i = 0; i < writer->count; i++) {
        if (writer->outputs[i].is_stored)
            sink_queue_deliver(queue, writer->positions[i]);
        else if (writer->outputs[i].rejection != NULL)
            sink_queue_reject(queue, writer->positions[i], writer->outputs[i].rejection);
    }
    if (queue->outbox.sent > 0) outbox_rewind(&queue->outbox);
    clear(writer);
}

static bool send_batch(struct log_job *job)
{
    struct log_writer *writer = container_of(job, struct log_writer, job);
    return writer->count == 0 || job->client.driver->send(&job->client, writer->outputs, writer->count);
}

static void free_writer(struct log_job *job)
{
    struct log_writer *writer = container_of(job, struct log_writer, job);
    clear(writer);
    free(writer);
}

struct log_writer *log_writer_open(const struct connection *like, void (*on_done)(void *self, const char *error),
                                   void *self)
{
    const struct connection_options *options = &like->options;
    struct log_writer *writer = mem_zalloc(sizeof *writer);
    writer->job = (struct log_job){
        .client.role = LOG_WRITER, .work = send_batch, .on_done = on_done, .free = free_writer, .self = self};
    log_job_open(&writer->job, &options->thread->loop, like->class, options->params, options->session_id);
    return writer;
}
