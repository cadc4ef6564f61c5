/* The connection class of every log. It schedules the jobs of a reader and a writer. Calls from the owner only record
 * a request, and `advance` acts on it.
 *
 * Every failure counts as a failed attempt and is retried without consulting the coordinators, unless the reader has
 * found a commit of a higher epoch. */
#include <inttypes.h>

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/base/restricted.h"
#include "worker/connectors/log/log_inputs.h"
#include "worker/connectors/log/log_writer.h"
#include "worker/connectors/api/problem.h"

#define LINGER_MS 5u
#define LINGER_RECORDS_MAX 256u /* A larger batch already amortizes its wakeups. */
#define RETENTION_FIX "raise the retention limits of the log, and purge it only while its readers have no lag"

struct log {
    struct sink_queue queue;
    enum { PHASE_DOWN, PHASE_CONNECTING, PHASE_UP, PHASE_CLOSING, PHASE_CLOSED } phase;
    uv_timer_t timer;
    uv_timer_t linger; /* Active while the next fetch is postponed. */
    uint32_t close_ticks;

    struct log_writer *writer;
    bool is_writer_resting; /* A batch failed and is retried at the next tick. */

    struct log_reader *reader; /* NULL while disconnected, and if the channel has no inputs. */
    struct log_inputs inputs;
    enum {
        SOURCE_IDLE,
        SOURCE_SEEKING,
        SOURCE_WAITING,
        SOURCE_RESEEKING,
        SOURCE_READING,
        SOURCE_STOPPING,
        SOURCE_DRAINING
    } source;
    enum { PING_NONE, PING_REQUESTED, PING_SENT } ping;
    bool is_tick_due; /* The reader's next job commits and checks. */
    bool has_claimed; /* A commit has this epoch, and no takeover was detected since. */
    bool was_refused; /* The latest job of a started reader ended with CONNECTION_REFUSED. */
    uint64_t reader_lag;
};

static struct log *log_of(struct connection *connection)
{
    return container_of(connection, struct log, queue.base);
}

static void drop_reader(struct log *log)
{
    if (log->reader != NULL) job_thread_close(&log->reader->job.thread);
    log->reader = NULL;
    log->source = SOURCE_IDLE;
    log->ping = PING_NONE;
    log_inputs_reset(&log->inputs);
}

static void fail(struct log *log, enum connection_end end, const char *error)
{
    OWNED(text_builder) reason = {0};
    text_append_format(&reason, "connector \"%s\": %s", log->queue.base.options.name, error);
    drop_reader(log);
    if (log->phase == PHASE_CLOSING || log->phase == PHASE_DOWN) return;
    log->phase = PHASE_DOWN;
    log->has_claimed &= end != CONNECTION_TAKEN_OVER;
    log->queue.base.was_reached = end != CONNECTION_UNREACHABLE;
    log->queue.base.options.events->on_ended(log->queue.base.options.self, end, reason.data);
}

static void on_connected(struct log *log)
{
    const struct connection_options *owner = &log->queue.base.options;
    log->phase = PHASE_UP;
    owner->events->on_connected(owner->self, true);
}

/* ---- Writing ---- */

static bool has_inputs(const struct log *log)
{
    return log->queue.base.options.progress != NULL;
}

static void run_writer(struct log *log)
{
    if (log->writer->job.thread.is_busy || log->is_writer_resting || log->queue.base.is_muted ||
        log->queue.outbox.waiting == 0)
        return;
    log_writer_fill(log->writer, &log->queue.outbox);
    job_thread_run(&log->writer->job.thread);
}

/* A failed batch does not end a connection with inputs, because a direct pipeline would process them again. */
static void on_written(void *self, const char *error)
{
    struct log *log = self;
    enum connection_end end = log->writer->job.client.end;
    bool is_attempt = log->phase == PHASE_CONNECTING && !has_inputs(log);
    OWNED(text_builder) cause = {0};
    if (error != NULL && log->writer->count > 0) { /* The error can name an output topic, which can contain values. */
        text_append_format(&cause, "cannot write outputs" RESTRICTED_DETAIL "%s", error);
        error = text_builder_cstr(&cause);
    }
    log_writer_settle(log->writer, &log->queue);
    sink_queue_wake(&log->queue);
    sink_queue_notify(&log->queue);
    if (log->phase == PHASE_CLOSED) return;
    if (is_attempt && error == NULL) {
        if (log->phase == PHASE_CONNECTING) on_connected(log);
    } else if (error != NULL && log->phase != PHASE_CLOSING &&
               (is_attempt || (end == CONNECTION_UNREACHABLE && !has_inputs(log)))) {
        fail(log, end, error);
    } else {
        log->is_writer_resting = error != NULL;
        connection_report(&log->queue.base,
                          (struct connection_problem){.type = CONDITION_SINK_FAILING, .cause = error});
    }
}

static int publish(struct connection *connection, const struct connection_publication *publication)
{
    sink_queue_append(&log_of(connection)->queue, publication);
    return 0;
}

static void flush(struct connection *connection)
{
    struct log *log = log_of(connection);
    if (log->phase == PHASE_UP) run_writer(log);
}

const struct sink_ops log_sink_ops = {.publish = publish, .is_full = sink_queue_is_full, .flush = flush};

/* ---- Reading ---- */

/* Passes the acknowledged prefix to the idle reader. Returns false if it is already committed. */
static bool prepare_commit(const struct log *log)
{
    struct log_partitions partitions = log->reader->seek.partitions;
    bool has_changed = false;
    for (uint32_t i = 0; log->reader->is_started && i < partitions.count; i++) {
        has_changed |= partitions.items[i].committed != log->inputs.acked.items[i].mark.next;
        partitions.items[i].committed = log->inputs.acked.items[i].mark.next;
    }
    return has_changed;
}

/* Returns true once the acknowledged prefix is committed, and otherwise works towards that. */
static bool finish_commits(const struct log *log)
{
    struct log_reader *reader = log->reader;
    if (reader == NULL) return true;
    if (reader->job.thread.is_busy) return false;
    if (!prepare_commit(log)) return true;
    reader->should_commit = true;
    reader->should_fetch = reader->should_check = false;
    job_thread_run(&reader->job.thread);
    return false;
}

static void advance(struct sink_queue *queue);

static bool can_run_reader(const struct log *log)
{
    return log->reader != NULL && !log->reader->job.thread.is_busy && !uv_is_active((const uv_handle_t *)&log->linger);
}

static void on_linger_end(uv_timer_t *timer)
{
    advance(&container_of(timer, struct log, linger)->queue);
}

/* A batch costs several thread wakeups and a round trip to the standby. After a small batch, a reader without lag
 * therefore lets records accumulate. The wait ends at a multiple of LINGER_MS, so all readers of a thread share a
 * wakeup. */
static bool start_linger(struct log *log)
{
    uint32_t count = log->inputs.batch.count;
    if (count == 0 || count > LINGER_RECORDS_MAX || log->reader_lag > 0) return false;
    (void)uv_timer_start(&log->linger, on_linger_end, timer_aligned_ms(LINGER_MS, uv_now(log->linger.loop)), 0);
    return true;
}

/* The reader fetches one batch ahead. Under backpressure it still commits and measures the lag. */
static void run_reader(struct log *log)
{
    struct log_reader *reader = log->reader;
    if (!can_run_reader(log)) return;
    reader->should_fetch = log->source == SOURCE_READING && log_inputs_refill(&log->inputs, reader);
    log->reader_lag = reader->lag_records + reader->batch.count;
    if (!reader->should_fetch && !log->is_tick_due) return;
    if (reader->should_fetch && start_linger(log)) return;
    if (log->ping == PING_REQUESTED) log->ping = PING_SENT;
    reader->should_check = log->ping == PING_SENT || !reader->should_fetch;
    reader->should_commit = log->is_tick_due && prepare_commit(log);
    log->is_tick_due = false;
    job_thread_run(&reader->job.thread);
}

static void report_seek(const struct connection *connection, const struct log_reader *reader)
{
    const struct log_seek *seek = &reader->seek;
    connection_report(connection, (struct connection_problem){.type = CONDITION_POSITION_LOST,
                                                              .cause = reader->is_started ? NULL : seek->loss.data,
                                                              .fix = seek->fix.data});
    if (reader->is_started && seek->is_reset)
        connection_report(connection,
                          (struct connection_problem){.type = CONDITION_POSITION_RESET, .cause = seek->loss.data});
    if (reader->is_started && seek->lost_records > 0)
        connection_report(connection, (struct connection_problem){CONDITION_INPUTS_LOST, seek->lost_records,
                                                                  seek->loss.data, RETENTION_FIX});
    bool splits_state = false;
    for (uint32_t i = 0; i < reader->request.session.filters_count; i++)
        splits_state |= connection->options.has_feed && reader->request.session.filters[i].shards > 1;
    if (reader->is_started && splits_state && seek->change.length > 0)
        connection_report(
            connection, (struct connection_problem){.type = CONDITION_PARTITIONS_CHANGED, .cause = seek->change.data});
}

static void report_removals(const struct connection *connection, struct log_partitions partitions)
{
    for (struct log_partition *p = partitions.items; p < partitions.items + partitions.count; p++) {
        if (p->removed == 0) continue;
        OWNED(text_builder) cause = {0};
        text_append_format(&cause, "retention, a purge or a deletion %s removed unread records of topic \"%s\"",
                           p->is_shared ? "may have" : "has", p->filter);
        struct connection_problem stopped = {.type = CONDITION_POSITION_LOST, .cause = cause.data},
                                  skipped = {CONDITION_INPUTS_LOST, p->removed, cause.data, RETENTION_FIX};
        connection_report(connection, p->is_lost ? stopped : skipped);
        p->removed = 0;
    }
}

/* A record is committed only after the state contains it. A commit can also pass offsets without a record for this
 * reader, so only a record that is read again proves that the state is outdated. */
static void report_repeats(const struct connection *connection, struct log_partitions partitions)
{
    bool should_report = connection->options.has_feed && !connection->is_state_reset;
    for (struct log_partition *p = partitions.items; p < partitions.items + partitions.count; p++) {
        if (!p->repeat.is_found || p->processed == 0) continue;
        OWNED(text_builder) cause = {0};
        char since[CLOCK_RFC3339_BYTES];
        clock_format_rfc3339(p->repeat.time_ms, since);
        text_append_format(
            &cause,
            "the state is older than the committed offset of topic \"%s\"; the records since %s (offsets "
            "%" PRIu64 " to %" PRIu64 ") are processed again, and their outputs are repeated",
            p->filter, since, p->repeat.offset, p->processed - 1);
        if (should_report && !p->allows_gaps) connection_report_outdated_state(connection, cause.data);
        should_report &= p->allows_gaps;
        p->processed = 0;
    }
}

/* A source with a lost position counts as subscribed, because a failover would not help. It seeks again at each tick.
 */
static void on_sought(struct log *log)
{
    const struct connection_options *owner = &log->queue.base.options;
    bool is_first = log->source == SOURCE_SEEKING;
    bool is_waiting = log->reader->should_wait && log->reader->seek.inherits;
    log->source = log->reader->is_started ? SOURCE_READING : is_waiting ? SOURCE_WAITING : SOURCE_RESEEKING;
    log->has_claimed |= log->reader->is_started;
    if (!is_waiting) report_seek(&log->queue.base, log->reader);
    if (log->reader->is_started) log_inputs_start(&log->inputs, log->reader);
    if (is_first && log->phase == PHASE_UP) owner->events->on_subscribed(owner->self, 0, "");
}

static bool is_idle(const struct log *log)
{
    return log->inputs.batch.count == 0 && log_inputs_in_flight(&log->inputs) == 0;
}

static void on_read(void *self, const char *error)
{
    struct log *log = self;
    const struct connection_options *owner = &log->queue.base.options;
    report_removals(&log->queue.base, log->reader->seek.partitions);
    report_repeats(&log->queue.base, log->reader->seek.partitions);
    if (log->reader->is_started) log->was_refused = error != NULL && log->reader->job.client.end == CONNECTION_REFUSED;
    if (error != NULL) {
        fail(log, log->reader->job.client.end, error);
    } else if (log->phase == PHASE_CONNECTING) {
        on_connected(log);
    } else if (log->source == SOURCE_SEEKING || log->source == SOURCE_RESEEKING) {
        on_sought(log);
    } else if (log->ping == PING_SENT && log->phase == PHASE_UP) {
        log->ping = PING_NONE;
        if (log->reader->lag_records + log->reader->batch.count == 0 && is_idle(log))
            owner->events->on_quiet(owner->self);
    }
    advance(&log->queue);
}

static void advance_source(struct log *log)
{
    const struct connection_options *owner = &log->queue.base.options;
    switch (log->source) {
    case SOURCE_IDLE:
    case SOURCE_SEEKING:
    case SOURCE_WAITING: return;
    case SOURCE_RESEEKING:
    case SOURCE_READING:
        run_reader(log);
        if (!log->queue.base.is_muted && log_inputs_deliver(&log->inputs, owner) && can_run_reader(log))
            sink_queue_wake(&log->queue);
        owner->stats->lag_records = log->reader_lag + log->inputs.batch.count;
        owner->stats->inflight_messages = log_inputs_in_flight(&log->inputs);
        return;
    case SOURCE_STOPPING:
        log->source = SOURCE_IDLE;
        owner->events->on_subscribed(owner->self, 0, "");
        return;
    case SOURCE_DRAINING:
        if (log_inputs_in_flight(&log->inputs) > 0 || !finish_commits(log)) return;
        log->source = SOURCE_IDLE;
        owner->events->on_drained(owner->self);
        return;
    }
}

static void pass_saved_positions(struct log *log)
{
    const struct connection_options *owner = &log->queue.base.options;
    log_positions_assign(&log->reader->request.saved,
                         owner->has_feed ? log_positions_of(owner->progress) : &log->inputs.acked);
}

/* The records of a removed filter stay in the log, so there is nothing to drain. A new connection commits the
 * positions that the previous connection could not. */
static void unsubscribe(struct log *log)
{
    if (log->source == SOURCE_IDLE && log->reader != NULL && !log->reader->job.thread.is_busy &&
        log->reader->request.session.filters_count == 0) {
        pass_saved_positions(log);
        job_thread_run(&log->reader->job.thread);
    } else if (log->source != SOURCE_READING) {
        drop_reader(log);
    }
    log->source = SOURCE_STOPPING;
    sink_queue_wake(&log->queue);
}

static void subscribe(struct connection *connection, const struct connection_filters *filters)
{
    struct log *log = log_of(connection);
    if (filters->count == 0) {
        unsubscribe(log);
        return;
    }
    struct log_seek_request *request = &log->reader->request;
    for (size_t i = 0; i < filters->count; i++) {
        struct connection_filter filter = filters->items[i];
        filter.filter = mem_strdup(filter.filter);
        source_session_add_filter(&request->session, filter);
    }
    for (size_t i = 0; i < filters->previous_count; i++)
        source_session_add_previous_filter(&request->session, filters->previous[i]);
    const struct connection_options *owner = &connection->options;
    pass_saved_positions(log);
    mem_replace(&request->session.readers, owner->readers);
    log->reader->should_wait = owner->awaits_predecessors;
    log->reader->was_refused = log->was_refused;
    log->reader->is_owner = !log->has_claimed;
    log->source = SOURCE_SEEKING;
    job_thread_run(&log->reader->job.thread);
}

static void ack(struct connection *connection, uint64_t token)
{
    struct log *log = log_of(connection);
    if (log_inputs_in_flight(&log->inputs) >= LOG_INFLIGHT_MAX || log->source == SOURCE_DRAINING)
        sink_queue_wake(&log->queue);
    log_inputs_ack(&log->inputs, token);
}

static void resume(struct connection *connection)
{
    sink_queue_wake(&log_of(connection)->queue);
}

static bool has_lag(struct connection *connection)
{
    const struct log *log = log_of(connection);
    return log->source == SOURCE_READING && (log->inputs.batch.count > 0 || log->reader_lag >= LOG_INFLIGHT_MAX);
}

static bool ping(struct connection *connection)
{
    struct log *log = log_of(connection);
    if (log->source != SOURCE_READING || log->ping != PING_NONE || !is_idle(log)) return false;
    log->ping = PING_REQUESTED;
    return true;
}

static void drain(struct connection *connection)
{
    log_of(connection)->source = SOURCE_DRAINING;
    resume(connection);
}

const struct source_ops log_source_ops = {.subscribe = subscribe,
                                          .ack = ack,
                                          .resume = resume,
                                          .has_lag = has_lag,
                                          .ping = ping,
                                          .drain = drain,
                                          .load = log_load,
                                          .sessions = &log_session_ops,
                                          .progress = &log_progress_ops};

/* ---- Lifecycle ---- */

static void finish_close(struct log *log)
{
    log->phase = PHASE_CLOSED;
    (void)uv_timer_stop(&log->timer);
    drop_reader(log);
    job_thread_close(&log->writer->job.thread);
    sink_queue_close(&log->queue);
}

/* Sends the remaining outputs and commits their inputs. */
static void advance_close(struct log *log)
{
    run_writer(log);
    if (finish_commits(log) && !log->writer->job.thread.is_busy) finish_close(log);
}

static void advance(struct sink_queue *queue)
{
    struct log *log = log_of(&queue->base);
    if (log->phase == PHASE_CLOSING) advance_close(log);
    if (log->phase != PHASE_UP) return;
    run_writer(log);
    advance_source(log);
}

static void on_tick(uv_timer_t *timer)
{
    struct log *log = timer->data;
    log->is_tick_due = true;
    log->is_writer_resting = false;
    if (log->phase == PHASE_CLOSING && ++log->close_ticks == CONNECTION_CLOSE_TICKS) finish_close(log);
    advance(&log->queue);
}

void log_connection_connect(struct connection *connection)
{
    struct log *log = log_of(connection);
    log->phase = PHASE_CONNECTING;
    if (has_inputs(log)) log->reader = log_reader_open(connection, on_read, log);
    struct job_thread *thread = has_inputs(log) ? &log->reader->job.thread : &log->writer->job.thread;
    if (!thread->is_busy) job_thread_run(thread);
}

void log_connection_disconnect(struct connection *connection)
{
    log_of(connection)->phase = PHASE_DOWN;
    drop_reader(log_of(connection));
}

void log_connection_close(struct connection *connection, enum connection_close how, uint32_t timeout_ms)
{
    struct log *log = log_of(connection);
    uint64_t tick_ms = timeout_ms / CONNECTION_CLOSE_TICKS + 1;
    if (how == CONNECTION_ABANDON || log->phase != PHASE_UP) {
        finish_close(log);
        return;
    }
    log->phase = PHASE_CLOSING;
    (void)uv_timer_start(&log->timer, on_tick, tick_ms, tick_ms);
    sink_queue_wake(&log->queue);
}

static void on_timer_closed(uv_handle_t *handle)
{
    struct log *log = handle->data;
    log_inputs_free(&log->inputs);
    sink_queue_free(&log->queue, log);
}

static void on_linger_closed(uv_handle_t *handle)
{
    uv_close((uv_handle_t *)&container_of(handle, struct log, linger)->timer, on_timer_closed);
}

static void on_queue_close(struct sink_queue *queue)
{
    uv_close((uv_handle_t *)&log_of(&queue->base)->linger, on_linger_closed);
}

int log_connection_open(struct connection **out, const struct connection_options *options, struct text_builder *why)
{
    static const struct sink_queue_ops ops = {
        .waiting_max = LOG_BATCH_OUTPUTS_MAX, .on_wake = advance, .on_close = on_queue_close};
    int rc = connector_params_check_conflicts(options->params, options->class->type, why);
    if (rc != 0) return rc;
    struct log *log = mem_zalloc(sizeof *log);
    sink_queue_init(&log->queue, options->class, options, &ops);
    log->queue.base.delivery_max = DELIVERY_EXACTLY_ONCE;
    log->writer = log_writer_open(&log->queue.base, on_written, log);
    (void)uv_timer_init(&options->thread->loop, &log->timer);
    (void)uv_timer_init(&options->thread->loop, &log->linger);
    log->timer.data = log;
    (void)uv_timer_start(&log->timer, on_tick, LOG_CHECK_MS, LOG_CHECK_MS);
    *out = &log->queue.base;
    return 0;
}
