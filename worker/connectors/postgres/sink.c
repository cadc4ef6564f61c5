/* The connection class. It passes one batch at a time to a job of the pool. The next batch consists of the outputs
 * that were queued in the meantime, so batches grow with the load and no timer delays a row. */
#include <inttypes.h>

#include "common/base/mem.h"
#include "worker/connectors/api/problem.h"
#include "worker/connectors/api/sink_queue.h"
#include "worker/connectors/postgres/pool.h"
#include "worker/connectors/postgres/postgres.h"
#include "worker/connectors/postgres/writer.h"

#define BATCH_BYTES_MAX (1u << 20)

struct writer_job { /* Outlives its sink until the job has closed. */
    struct pg_job base;
    struct pg_writer writer;
    struct sink *sink;
};

struct sink {
    struct sink_queue queue;
    enum { SINK_DOWN, SINK_CONNECTING, SINK_UP, SINK_CLOSING, SINK_CLOSED } phase;
    struct writer_job *job;
    uint32_t reported; /* The outputs of the batch that are settled in the queue. */
    /* Inputs stay at their source while the targets may be wrong, so that a corrected program still receives them. */
    bool awaits_verification;
    uv_timer_t timer; /* Fires for the next check, or for the next tick of a close. */
    uint32_t close_ticks;
};

static struct sink *sink_of(struct connection *connection)
{
    return container_of(connection, struct sink, queue.base);
}

static void finish_close(struct sink *sink)
{
    sink->phase = SINK_CLOSED;
    (void)uv_timer_stop(&sink->timer);
    pg_job_close(&sink->job->base);
    sink_queue_close(&sink->queue);
}

/* ---- Batches ---- */

static void fill_batch(struct sink *sink)
{
    struct pg_writer *writer = &sink->job->writer;
    struct outbox_item item;
    pg_writer_clear(writer);
    sink->reported = 0;
    while (writer->count < PG_BATCH_ROWS_MAX && writer->data.length < BATCH_BYTES_MAX &&
           outbox_peek(&sink->queue.outbox, &item)) {
        pg_writer_add(writer, &item);
        outbox_sent(&sink->queue.outbox);
    }
}

/* A connection attempt includes the first batch, so that a persistent write error is retried with a backoff. */
static void on_wake(struct sink_queue *queue)
{
    struct sink *sink = sink_of(&queue->base);
    struct pg_job *job = &sink->job->base;
    struct pg_writer *writer = &sink->job->writer;
    if (sink->phase == SINK_DOWN || sink->phase == SINK_CLOSED) return;
    pg_job_withdraw_check(job);
    if (job->is_busy) return;
    writer->has_wrong_targets = false;
    if (writer->settled == writer->count) fill_batch(sink);
    if (writer->count > 0 || sink->phase == SINK_CONNECTING)
        pg_job_run(job, PG_JOB_WRITE);
    else if (sink->phase == SINK_CLOSING)
        finish_close(sink);
}

/* A busy sink needs no check, because each transaction verifies the position that it advances. */
static void on_check_timer(uv_timer_t *timer)
{
    struct sink *sink = timer->data;
    const struct pg_writer *writer = &sink->job->writer;
    uint32_t interval_ms = pg_job_check_interval_ms(&sink->job->base);
    (void)uv_timer_start(timer, on_check_timer, timer_aligned_ms(interval_ms, uv_now(timer->loop)), 0);
    if (sink->phase != SINK_UP || sink->job->base.is_busy) return;
    if (writer->count > 0 || writer->progress.confirmed.count == 0) return;
    pg_job_run(&sink->job->base, PG_JOB_CHECK);
}

static bool write_batch(struct pg_job *job)
{
    return pg_writer_step(&container_of(job, struct writer_job, base)->writer, &job->session,
                          job->blocked_since_ms != 0);
}

/* The state may lack the confirmation of its queued outputs. Any further row comes from a later state. */
static void report_later_rows(const struct connection *connection, struct pg_progress *progress)
{
    OWNED(text_builder) cause = {0};
    uint64_t rows = progress->later_rows, pending = connection->options.pending_outputs;
    progress->later_rows = 0;
    if (rows <= pending || connection->is_state_reset) return;
    text_append_format(&cause,
                       "the state is older than the database, which has stored at least %" PRIu64
                       " later rows; their inputs are missing from the state, or are processed and stored again",
                       rows - pending);
    connection_report_outdated_state(connection, cause.data);
}

static void report_results(struct sink *sink, struct pg_writer *writer)
{
    for (; sink->reported < writer->settled; sink->reported++) {
        const struct pg_output *output = &writer->outputs[sink->reported];
        if (output->rejection == NULL)
            sink_queue_deliver(&sink->queue, output->position);
        else
            sink_queue_reject(&sink->queue, output->position, output->rejection);
    }
    const struct connection_options *options = &sink->queue.base.options;
    options->events->on_positions(options->self, pg_confirmed_save(&writer->progress.confirmed),
                                  writer->progress.lost_rows);
    report_later_rows(&sink->queue.base, &writer->progress);
    if (writer->progress.lost_rows == 0) return;
    connection_report(
        &sink->queue.base,
        (struct connection_problem){.type = CONDITION_OUTPUTS_LOST,
                                    .count = writer->progress.lost_rows,
                                    .cause = "the database lost committed rows in a restore, a crash or a failover",
                                    .fix = "use synchronous_commit and synchronous replication in the database"});
    writer->progress.lost_rows = 0;
}

static void on_failure(struct sink *sink, const char *error)
{
    OWNED(text_builder) reason = {0};
    struct connection *base = &sink->queue.base;
    text_append_format(&reason, "connector \"%s\": %s", base->options.name, error);
    sink->phase = SINK_DOWN;
    pg_writer_clear(&sink->job->writer);
    sink_queue_retry(&sink->queue, base->was_reached ? CONNECTION_BUSY : CONNECTION_UNREACHABLE, reason.data);
}

static void end_write(struct sink *sink, const char *error)
{
    const struct connection_options *options = &sink->queue.base.options;
    if (error != NULL && sink->phase == SINK_CLOSING) {
        finish_close(sink);
    } else if (error != NULL && sink->phase != SINK_DOWN) {
        on_failure(sink, error);
    } else if (sink->phase == SINK_CONNECTING) {
        sink->phase = SINK_UP;
        options->events->on_connected(options->self, false);
    }
}

static void on_batch_done(struct pg_job *base, const char *error)
{
    struct writer_job *job = container_of(base, struct writer_job, base);
    struct sink *sink = job->sink;
    const struct connection_options *options = &sink->queue.base.options;
    bool has_new_capacity = sink->awaits_verification && !job->writer.has_wrong_targets;
    if (has_new_capacity) sink->awaits_verification = false;
    sink->queue.base.was_reached = base->session.was_reached;
    report_results(sink, &job->writer);
    sink_queue_wake(&sink->queue);
    /* No output waits for a check, so its failure is not reported. */
    if (base->kind == PG_JOB_WRITE) end_write(sink, error);
    sink_queue_notify(&sink->queue);
    if (has_new_capacity) options->events->on_capacity(options->self);
}

/* ---- Sink operations ---- */

static int sink_publish(struct connection *connection, const struct connection_publication *publication)
{
    sink_queue_append(&sink_of(connection)->queue, publication);
    return 0;
}

static bool sink_is_full(const struct connection *connection)
{
    return container_of(connection, const struct sink, queue.base)->awaits_verification ||
           sink_queue_is_full(connection);
}

static void sink_flush(struct connection *connection)
{
    struct sink *sink = sink_of(connection);
    const struct pg_job *job = &sink->job->base;
    if (sink->phase == SINK_UP && sink->queue.outbox.waiting > 0 && (!job->is_busy || job->kind == PG_JOB_CHECK))
        sink_queue_wake(&sink->queue);
}

/* ---- Lifecycle ---- */

static void sink_connect(struct connection *connection)
{
    sink_of(connection)->phase = SINK_CONNECTING;
    sink_queue_wake(&sink_of(connection)->queue);
}

static bool sink_is_pool_responsive(const struct connection *connection)
{
    return pg_job_is_server_responsive(&container_of(connection, const struct sink, queue.base)->job->base);
}

static void sink_disconnect(struct connection *connection)
{
    sink_of(connection)->phase = SINK_DOWN;
}

static void on_close_tick(uv_timer_t *timer)
{
    struct sink *sink = timer->data;
    if (++sink->close_ticks == CONNECTION_CLOSE_TICKS) finish_close(sink);
}

static void sink_close(struct connection *connection, enum connection_close how, uint32_t timeout_ms)
{
    struct sink *sink = sink_of(connection);
    uint64_t tick_ms = timeout_ms / CONNECTION_CLOSE_TICKS + 1;
    if (how == CONNECTION_ABANDON || outbox_is_empty(&sink->queue.outbox)) {
        finish_close(sink);
        return;
    }
    sink->phase = SINK_CLOSING;
    (void)uv_timer_start(&sink->timer, on_close_tick, tick_ms, tick_ms);
    sink_queue_wake(&sink->queue);
}

static void on_timer_closed(uv_handle_t *handle)
{
    struct sink *sink = handle->data;
    sink_queue_free(&sink->queue, sink);
}

static void on_queue_close(struct sink_queue *queue)
{
    uv_close((uv_handle_t *)&sink_of(&queue->base)->timer, on_timer_closed);
}

static void on_job_closed(struct pg_job *base)
{
    struct writer_job *job = container_of(base, struct writer_job, base);
    pg_writer_free(&job->writer);
    free(job);
}

static int sink_open(struct connection **out, const struct connection_options *options, struct text_builder *why)
{
    static const struct sink_queue_ops queue_ops = {
        .waiting_max = PG_BATCH_ROWS_MAX, .on_wake = on_wake, .on_close = on_queue_close};
    static const struct pg_job_ops job_ops = {
        .work = write_batch, .on_done = on_batch_done, .on_closed = on_job_closed};
    int rc = connector_params_check_conflicts(options->params, postgres_class.type, why);
    if (rc != 0) return rc;
    struct sink *sink = mem_zalloc(sizeof *sink);
    sink_queue_init(&sink->queue, &postgres_class, options, &queue_ops);
    sink->queue.base.stores_rows = true;
    sink->awaits_verification = options->targets->tables_count > 0;
    sink->job = mem_zalloc(sizeof *sink->job);
    sink->job->sink = sink;
    pg_writer_init(&sink->job->writer, options->name, options->positions);
    pg_session_init(&sink->job->base.session, options->params, options->targets, options->session_id);
    pg_job_open(&sink->job->base, &options->thread->loop, options->stored_name, &job_ops);
    (void)uv_timer_init(&options->thread->loop, &sink->timer);
    sink->timer.data = sink;
    (void)uv_timer_start(&sink->timer, on_check_timer, pg_job_check_interval_ms(&sink->job->base), 0);
    *out = &sink->queue.base;
    return 0;
}

static const struct sink_ops sink_ops = {.publish = sink_publish, .is_full = sink_is_full, .flush = sink_flush};

const struct connection_class postgres_class = {.type = "postgres",
                                                .client = "",
                                                .sink = &sink_ops,
                                                .probe = &pg_probe_ops,
                                                .query = pg_load,
                                                .load_library = pg_load_library,
                                                .open = sink_open,
                                                .connect = sink_connect,
                                                .is_pool_responsive = sink_is_pool_responsive,
                                                .disconnect = sink_disconnect,
                                                .close = sink_close};
