/* Drives a sink connection on a data thread of its own. See backfill.h. */
#include "worker/host/backfill.h"

#include <inttypes.h>
#include <stdatomic.h>

#include "common/base/mem.h"
#include "worker/connectors/api/spill.h"
#include "worker/connectors/registry.h"

#define TICK_MS 100u
#define RETRY_MS 250u /* The delay after the first failure. It doubles with each further one. */
#define FAILURES_MAX 5u /* Consecutive failures that end the delivery. */

struct record { /* Precedes the topic, headers and payload of an output in the file. */
    uint32_t topic_bytes, headers_bytes, payload_bytes;
    struct output_traits traits;
};

/* The data thread owns all fields from the start of backfill_send until it sets `is_closed`. */
struct backfill {
    char *name;
    const struct connection_class *class;
    struct connector_params params;
    struct targets targets;
    struct spill records;
    struct bytes_buffer buffer; /* Whole records on their way to or from `records`. */
    struct bytes unsent; /* The rest of `buffer` during the delivery. */
    uint64_t count;

    const struct backfill_events *events;
    struct data_thread *thread;
    struct thread_task start;
    uv_timer_t timer;
    struct connection *connection;
    struct connection_stats stats;
    struct text_builder session_id;
    enum { BACKFILL_WAITING, BACKFILL_SENDING, BACKFILL_CLOSING } phase;
    uint32_t failures;
    uint64_t retry_ms;
    int result;
    struct text_builder *why;
    _Atomic uint64_t settled, rejected;
    atomic_bool is_canceled, is_closed;
};

/* ---- Collecting ---- */

static void add_targets(struct targets *targets, const struct program *program, struct text connector)
{
    for (uint32_t s = 0; s < program->streams_count; s++)
        for (uint32_t i = 0; i < program->streams[s].operators_count; i++) {
            const struct program_operator *op = &program->streams[s].operators[i];
            if (op->kind == OPERATOR_TO && text_equal(program->connectors[op->sink.connector].name, connector))
                targets_add_table(targets, op->sink.pieces[0].literal, op->sink.fields, op->sink.fields_count);
        }
}

int backfill_create(struct backfill **out, const struct program *program, const struct program_connector *sink,
                    const char *secrets_dir, struct text_builder *why)
{
    struct backfill *backfill = mem_zalloc(sizeof *backfill);
    backfill->name = mem_strndup(sink->name.data, sink->name.length);
    backfill->class = connector_class_find(sink->kind, NULL);
    int rc = backfill->class == NULL ? ERR_UNSUPPORTED : 0;
    if (rc != 0) text_append_format(why, "this build of perun does not include the type %.*s", TEXT_ARGS(sink->kind));
    for (uint32_t i = 0; rc == 0 && i < sink->params_count; i++)
        rc = connector_params_add(&backfill->params, sink->params[i].name, sink->params[i].value, secrets_dir, why);
    if (rc != 0) {
        backfill_free(backfill);
        return rc;
    }
    if (backfill->class->query != NULL) add_targets(&backfill->targets, program, sink->name);
    *out = backfill;
    return 0;
}

void backfill_add(struct backfill *backfill, const struct pipeline_output *output)
{
    struct record record = {.topic_bytes = (uint32_t)output->topic.length,
                            .headers_bytes = (uint32_t)output->headers.length,
                            .payload_bytes = (uint32_t)output->payload.length,
                            .traits = output->traits};
    bytes_buffer_append(&backfill->buffer, &record, sizeof record);
    bytes_buffer_append(&backfill->buffer, output->topic.data, output->topic.length);
    bytes_buffer_append(&backfill->buffer, output->headers.data, output->headers.length);
    bytes_buffer_append(&backfill->buffer, output->payload.data, output->payload.length);
    spill_push(&backfill->records, NULL, bytes_buffer_view(&backfill->buffer));
    backfill->buffer.length = 0;
    backfill->count++;
}

void backfill_free(struct backfill *backfill)
{
    if (backfill == NULL) return;
    free(backfill->name);
    connector_params_free(&backfill->params);
    targets_free(&backfill->targets);
    spill_free(&backfill->records);
    bytes_buffer_free(&backfill->buffer);
    text_builder_free(&backfill->session_id);
    free(backfill);
}

/* ---- Sending. These functions run on the data thread. ---- */

/* Returns false if the file cannot be read. */
static bool read_publication(struct backfill *backfill, struct connection_publication *out)
{
    struct record record;
    struct bytes topic, headers, payload, *in = &backfill->unsent;
    if (in->length == 0) {
        backfill->buffer.length = 0;
        if (spill_pop(&backfill->records, &backfill->buffer) != 0) return false;
        *in = bytes_buffer_view(&backfill->buffer);
    }
    if (!bytes_take(in, &record, sizeof record) || !bytes_cut(in, record.topic_bytes, &topic) ||
        !bytes_cut(in, record.headers_bytes, &headers) || !bytes_cut(in, record.payload_bytes, &payload))
        return false;
    *out = (struct connection_publication){.topic = text_slice((const char *)topic.data, topic.length),
                                           .headers = text_slice((const char *)headers.data, headers.length),
                                           .payload = payload,
                                           .delivery = DELIVERY_AT_LEAST_ONCE,
                                           .traits = record.traits};
    return true;
}

static void fill_sink(void *self)
{
    struct backfill *backfill = self;
    const struct sink_ops *sink = backfill->class->sink;
    if (backfill->phase == BACKFILL_CLOSING) return;
    while (backfill->result == 0 && backfill->unsent.length + backfill->records.bytes > 0 &&
           !sink->is_full(backfill->connection)) {
        struct connection_publication publication;
        bool is_read = read_publication(backfill, &publication);
        backfill->result = is_read ? sink->publish(backfill->connection, &publication) : ERR_IO;
        if (backfill->result != 0)
            text_append_cstr(backfill->why, is_read ? "a row is too large" : "cannot read the temporary file");
    }
    sink->flush(backfill->connection);
}

static void on_connected(void *self, bool has_session UNUSED)
{
    fill_sink(self);
}

static void on_ended(void *self, enum connection_end end UNUSED, const char *reason)
{
    struct backfill *backfill = self;
    if (backfill->phase == BACKFILL_CLOSING || backfill->result != 0) return;
    backfill->phase = BACKFILL_WAITING;
    backfill->retry_ms = uv_now(&backfill->thread->loop) + (RETRY_MS << backfill->failures);
    if (++backfill->failures < FAILURES_MAX) return;
    backfill->result = ERR_IO;
    text_append_cstr(backfill->why, reason);
}

static void on_settled(void *self, uint32_t failed)
{
    struct backfill *backfill = self;
    backfill->failures = 0;
    backfill->settled = backfill->connection->settled;
    backfill->rejected += failed;
}

static void on_positions(void *self UNUSED, struct bytes positions UNUSED, uint64_t lost UNUSED)
{
}

static void on_refused(void *self, const struct connection_publication *publication, const char *reason)
{
    const struct backfill_events *events = ((struct backfill *)self)->events;
    events->on_rejected(events->self, publication->payload, reason);
}

static void on_closed(void *self)
{
    struct backfill *backfill = self;
    uv_close((uv_handle_t *)&backfill->timer, NULL);
    backfill->is_closed = true;
}

/* Connecting and closing happen only here, and never inside a callback of the connection. */
static void on_tick(uv_timer_t *timer)
{
    struct backfill *backfill = container_of(timer, struct backfill, timer);
    uint64_t now_ms = uv_now(timer->loop);
    bool is_done = backfill->settled == backfill->count;
    if (!is_done && backfill->is_canceled && backfill->result == 0) backfill->result = ERR_CANCELED;
    if (is_done || backfill->result != 0) {
        (void)uv_timer_stop(timer);
        backfill->phase = BACKFILL_CLOSING;
        backfill->class->close(backfill->connection, CONNECTION_ABANDON, 0);
    } else if (backfill->phase == BACKFILL_WAITING && now_ms >= backfill->retry_ms &&
               now_ms >= backfill->connection->not_before_ms) {
        backfill->phase = BACKFILL_SENDING;
        backfill->class->connect(backfill->connection);
    }
}

static void on_start(struct thread_task *task)
{
    static const struct connection_events events = {.on_connected = on_connected,
                                                    .on_ended = on_ended,
                                                    .on_settled = on_settled,
                                                    .on_positions = on_positions,
                                                    .on_refused = on_refused,
                                                    .on_capacity = fill_sink,
                                                    .on_closed = on_closed};
    struct backfill *backfill = container_of(task, struct backfill, start);
    text_append_format(&backfill->session_id, "perun-backfill-%016" PRIx64, rng_next(&backfill->thread->rng));
    struct connection_options options = {.class = backfill->class,
                                         .thread = backfill->thread,
                                         .params = &backfill->params,
                                         .name = backfill->name,
                                         .label = backfill->session_id.data,
                                         .targets = &backfill->targets,
                                         .session_id = backfill->session_id.data,
                                         .has_at_least_once_sink = true,
                                         .stats = &backfill->stats,
                                         .events = &events,
                                         .self = backfill};
    (void)uv_timer_init(&backfill->thread->loop, &backfill->timer);
    backfill->result = backfill->class->open(&backfill->connection, &options, backfill->why);
    if (backfill->result == 0)
        (void)uv_timer_start(&backfill->timer, on_tick, 0, TICK_MS);
    else
        on_closed(backfill);
}

/* ---- Waiting ---- */

/* `settled` ends at the first unsettled output, so it can omit rejected ones. */
static struct backfill_counts read_counts(const struct backfill *backfill)
{
    uint64_t settled = backfill->settled, rejected = backfill->rejected;
    return (struct backfill_counts){.delivered = settled > rejected ? settled - rejected : 0, .rejected = rejected};
}

int backfill_send(struct backfill *backfill, const struct backfill_events *events, struct backfill_counts *counts,
                  struct text_builder *why)
{
    *counts = (struct backfill_counts){0};
    if (data_thread_start(&backfill->thread) != 0) {
        text_append_cstr(why, "cannot start a thread");
        return ERR_IO;
    }
    backfill->events = events;
    backfill->why = why;
    backfill->start.run = on_start;
    data_thread_post(backfill->thread, &backfill->start);
    for (; !backfill->is_closed; uv_sleep(TICK_MS))
        if (!events->on_progress(events->self, read_counts(backfill))) backfill->is_canceled = true;
    data_thread_join(backfill->thread);
    *counts = read_counts(backfill);
    return backfill->result;
}
