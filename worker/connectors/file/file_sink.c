/* The console and file sinks for local runs. Consecutive outputs for one file are written with one call. The file is
 * checked and opened for each such write, because it may have been rotated, edited or loaded by the site. A terminal
 * or a pipe on standard output is written by the console's thread, and the outputs stay queued until it has done so. */
#include <errno.h>
#include <pthread.h>
#include <unistd.h>

#include "common/base/console.h"
#include "common/base/file.h"
#include "common/base/mem.h"
#include "common/base/workdir.h"
#include "common/catalog/file_syntax.h"
#include "worker/connectors/api/sink_queue.h"
#include "worker/connectors/file/file_sink.h"
#include "worker/connectors/file/report.h"

#define CONSOLE_POLL_MS 10
#define RUN_OUTPUTS_MAX 256u

/* Rules on several threads can write to one file, and one of them may replace it to add a column. */
static pthread_mutex_t files_lock = PTHREAD_MUTEX_INITIALIZER;

enum file_phase {
    FILE_IDLE,
    FILE_CONNECTING, /* The next wake-up opens the file and writes the queued outputs. */
    FILE_UP,
    FILE_DRAINING, /* A close waits for the console until `drain_until_ms`. */
    FILE_FAILED, /* The next wake-up reports `error`. */
    FILE_CLOSED, /* The next wake-up frees the sink. */
};

struct sink {
    struct sink_queue queue;
    enum file_phase phase;
    const char *path; /* NULL for the console. */
    bool is_open; /* The last attempt to open a file succeeded. */
    struct text_builder error; /* The last failure. */
    struct bytes_buffer lines; /* For the console, the payloads in the outbox, each followed by a line break. */
    size_t written; /* Bytes of `lines` that are already printed. */
    uint64_t ticket; /* Of the text that the console is printing, or 0. */
    size_t printing; /* The length of that text, which follows the written bytes. */
    uv_timer_t timer; /* Polls the console while it has to print. */
    uint64_t drain_until_ms;
};

static struct sink *sink_of(struct connection *connection)
{
    return container_of(connection, struct sink, queue.base);
}
static void sink_fail(struct sink *sink, int error)
{
    text_append_format(&sink->error, "file stdout: %s", strerror(error));
    sink->phase = FILE_FAILED;
}

/* ---- Writing ---- */
/* JSON with line breaks is compacted to a single line. Any other payload is appended unchanged. */
static void append_payload(struct bytes_buffer *out, const struct connection_publication *publication)
{
    struct bytes payload = publication->payload;
    bool has_break = payload.length > 0 && (memchr(payload.data, '\n', payload.length) != NULL ||
                                            memchr(payload.data, '\r', payload.length) != NULL);
    if (has_break && publication->traits.format == 0 && connector_payload_scan(payload) == SCAN_OK) {
        char *end = (char *)bytes_buffer_reserve(out, payload.length);
        out->length += scan_compact(text_slice((const char *)payload.data, payload.length), end);
    } else {
        bytes_buffer_append(out, payload.data, payload.length);
    }
}
static int sink_publish(struct connection *connection, const struct connection_publication *publication)
{
    struct sink *sink = sink_of(connection);
    size_t start = sink->lines.length;
    append_payload(&sink->lines, publication);
    bytes_buffer_append(&sink->lines, "\n", 1);
    struct connection_publication line = *publication;
    if (!line.traits.has_path || !file_paths.is_valid(line.topic)) line.topic = TEXT("");
    line.payload = bytes_of(sink->lines.data + start, sink->lines.length - start - 1);
    /* Dead letters, and outputs from before an edit, take the format of the connector's file. */
    const struct connector_params *params = connection->options.params;
    if (line.topic.length == 0 && !line.traits.is_row && strcmp(connector_param(params, "format", ""), "csv") == 0)
        line.traits = (struct output_traits){
            .is_row = true, .has_semicolons = strcmp(connector_param(params, "delimiter", ""), ";") == 0};
    sink_queue_append(&sink->queue, &line);
    if (sink->path != NULL) sink->lines.length = 0;
    return 0;
}
static void on_timer(uv_timer_t *timer)
{
    sink_queue_wake(&container_of(timer, struct sink, timer)->queue);
}
static void write_to_console(struct sink *sink)
{
    int status = sink->ticket == 0 ? EAGAIN : console_status(STDOUT_FILENO, sink->ticket);
    if (status == 0) sink->written += sink->printing;
    if (status != EAGAIN) sink->ticket = 0;
    if (status != EAGAIN && status != 0) sink_fail(sink, status);
    if (sink->written == sink->lines.length || sink->phase == FILE_FAILED) return;
    if (sink->ticket == 0) {
        sink->printing = sink->lines.length - sink->written;
        sink->ticket =
            console_submit(STDOUT_FILENO, text_slice((char *)sink->lines.data + sink->written, sink->printing));
    }
    if (!uv_is_active((uv_handle_t *)&sink->timer)) (void)uv_timer_start(&sink->timer, on_timer, CONSOLE_POLL_MS, 0);
}
static void write_to_stdout(struct sink *sink)
{
    while (sink->written < sink->lines.length && sink->phase != FILE_FAILED) {
        ssize_t count = write(STDOUT_FILENO, sink->lines.data + sink->written, sink->lines.length - sink->written);
        if (count > 0)
            sink->written += (size_t)count;
        else if (count == 0 || errno != EINTR)
            sink_fail(sink, count == 0 ? EIO : errno);
    }
}
/* Prints as much as possible, and settles the outputs whose lines are complete. */
static void print_lines(struct sink *sink)
{
    if (console_is_queued(STDOUT_FILENO))
        write_to_console(sink);
    else
        write_to_stdout(sink);
    size_t complete = 0;
    struct outbox_item item;
    while (outbox_peek(&sink->queue.outbox, &item) && complete + item.payload.length < sink->written) {
        complete += item.payload.length + 1;
        outbox_sent(&sink->queue.outbox);
        sink_queue_deliver(&sink->queue, item.position);
    }
    if (complete > 0) bytes_buffer_consume(&sink->lines, complete);
    sink->written -= complete;
}

/* ---- Files ---- */
struct run { /* Consecutive outputs with the same path and format. */
    struct outbox_item items[RUN_OUTPUTS_MAX];
    const char *refusals[RUN_OUTPUTS_MAX];
    uint32_t count;
};

static void take_run(struct outbox *outbox, struct run *run)
{
    for (run->count = 0; run->count < RUN_OUTPUTS_MAX && outbox_peek(outbox, &run->items[run->count]); run->count++) {
        const struct outbox_item *item = &run->items[run->count];
        if (strcmp(item->topic, run->items[0].topic) != 0 || item->traits.is_row != run->items[0].traits.is_row) break;
        run->refusals[run->count] = NULL;
        outbox_sent(outbox);
    }
}
static struct text payload_of(const struct outbox_item *item)
{
    return text_slice((const char *)item->payload.data, item->payload.length);
}
/* A failed write is undone, so that the next attempt starts at the beginning of a line. */
static int append_run(struct run *run, struct workdir_file *file, struct text_builder *why)
{
    OWNED(report) report = {.delimiter = run->items[0].traits.has_semicolons ? ';' : ','};
    bool is_csv = run->items[0].traits.is_row;
    int rc = is_csv ? report_open(&report, file, payload_of(&run->items[0]), why) : 0;
    for (uint32_t i = 0; is_csv && rc == 0 && i < run->count; i++)
        run->refusals[i] = report_add_columns(&report, payload_of(&run->items[i]));
    if (is_csv && rc == 0) rc = report_prepare(&report, file, why);
    for (uint32_t i = 0; rc == 0 && i < run->count; i++) {
        if (!is_csv) {
            text_append(&report.text, payload_of(&run->items[i]));
            text_append_char(&report.text, '\n');
        } else if (run->refusals[i] == NULL) {
            report_add_row(&report, payload_of(&run->items[i]));
        }
    }
    if (rc == 0) rc = workdir_check_space(file, report.text.length, why);
    if (rc != 0 || file_write(file->fd, report.text.data, report.text.length)) return rc;
    rc = workdir_fail(why);
    (void)!ftruncate(file->fd, file->status.st_size);
    return rc;
}
/* Outputs become dead letters only if their own path is refused. If the connector's path is refused too, as without
 * --workdir, the fault is in the settings and they wait. `run` may be empty, which only checks the connector. */
static void write_run(struct sink *sink, struct run *run)
{
    const struct workdir *workdir = sink->queue.base.options.workdir;
    const char *path = run->count > 0 && run->items[0].topic[0] != '\0' ? run->items[0].topic : sink->path;
    OWNED(workdir_file) file = {0};
    OWNED(text_builder) why = {0}, ignored = {0};
    (void)pthread_mutex_lock(&files_lock);
    int rc = run->count == 0 && strstr(path, "${") != NULL ? workdir_check(workdir, path, &why)
                                                           : workdir_open(workdir, path, &file, &why);
    sink->is_open = rc == 0;
    if (rc == 0 && run->count > 0) rc = append_run(run, &file, &why);
    (void)pthread_mutex_unlock(&files_lock);
    if (rc != 0 && (rc != ERR_FORBIDDEN || path == sink->path || workdir_check(workdir, sink->path, &ignored) != 0)) {
        text_append_format(&sink->error, "file %s: %s", path, text_builder_cstr(&why));
        sink->phase = FILE_FAILED;
        return;
    }
    for (uint32_t i = 0; i < run->count; i++) {
        const char *refusal = rc != 0 ? text_builder_cstr(&why) : run->refusals[i];
        if (refusal != NULL)
            sink_queue_reject(&sink->queue, run->items[i].position, refusal);
        else
            sink_queue_deliver(&sink->queue, run->items[i].position);
    }
}
static void sink_write(struct sink *sink)
{
    struct run run;
    run.count = 0;
    if (sink->path == NULL) print_lines(sink);
    if (sink->path != NULL && sink->phase == FILE_CONNECTING) write_run(sink, &run);
    while (sink->path != NULL && sink->phase != FILE_FAILED && sink->queue.outbox.waiting > 0) {
        take_run(&sink->queue.outbox, &run);
        write_run(sink, &run);
    }
}
static void sink_flush(struct connection *connection)
{
    struct sink *sink = sink_of(connection);
    if (sink->phase != FILE_UP || outbox_is_empty(&sink->queue.outbox)) return;
    sink_write(sink);
    sink_queue_wake(&sink->queue);
}

/* ---- Lifecycle ---- */
static void sink_try_connect(struct sink *sink)
{
    const struct connection_options *options = &sink->queue.base.options;
    sink_write(sink);
    if (sink->phase == FILE_FAILED) return;
    sink->phase = FILE_UP;
    options->events->on_connected(options->self, false);
}
static void sink_report_failure(struct sink *sink)
{
    sink->phase = FILE_IDLE;
    sink_queue_retry(&sink->queue, sink->is_open ? CONNECTION_BUSY : CONNECTION_REFUSED,
                     text_builder_cstr(&sink->error));
}
static void on_timer_closed(uv_handle_t *timer)
{
    struct sink *sink = container_of((uv_timer_t *)timer, struct sink, timer);
    bytes_buffer_free(&sink->lines);
    text_builder_free(&sink->error);
    sink_queue_free(&sink->queue, sink);
}
static void on_close(struct sink_queue *queue)
{
    uv_close((uv_handle_t *)&sink_of(&queue->base)->timer, on_timer_closed);
}
static void sink_finish(struct sink *sink)
{
    sink->phase = FILE_CLOSED;
    sink_queue_close(&sink->queue);
}
static void sink_drain(struct sink *sink)
{
    sink_write(sink);
    bool can_continue = sink->phase == FILE_DRAINING && uv_now(sink->timer.loop) < sink->drain_until_ms;
    if (sink->lines.length == 0 || !can_continue) sink_finish(sink);
}
static void on_wake(struct sink_queue *queue)
{
    struct sink *sink = sink_of(&queue->base);
    if (sink->phase == FILE_CONNECTING) sink_try_connect(sink);
    if (sink->phase == FILE_UP) sink_write(sink);
    if (sink->phase == FILE_DRAINING) sink_drain(sink);
    if (sink->phase == FILE_FAILED) sink_report_failure(sink);
}
static const struct sink_queue_ops queue_ops = {.waiting_max = 1000, .on_wake = on_wake, .on_close = on_close};

static struct connection *sink_new(const struct connection_options *options, const char *path)
{
    struct sink *sink = mem_zalloc(sizeof *sink);
    sink_queue_init(&sink->queue, path == NULL ? &console_class : &file_class, options, &queue_ops);
    sink->path = path;
    sink->queue.base.stores_rows = path != NULL;
    (void)uv_timer_init(&options->thread->loop, &sink->timer);
    sink->is_open = path == NULL;
    return &sink->queue.base;
}
static int console_open(struct connection **out, const struct connection_options *options,
                        struct text_builder *why UNUSED)
{
    *out = sink_new(options, NULL);
    return 0;
}
static int file_open(struct connection **out, const struct connection_options *options, struct text_builder *why)
{
    const char *path = connector_param(options->params, "path", "");
    if (path[0] == '\0') {
        text_append_cstr(why, "parameter path is missing");
        return ERR_INVALID;
    }
    *out = sink_new(options, path);
    return 0;
}
static void sink_connect(struct connection *connection)
{
    sink_of(connection)->phase = FILE_CONNECTING;
    outbox_rewind(&sink_of(connection)->queue.outbox);
    text_builder_clear(&sink_of(connection)->error);
    sink_queue_wake(&sink_of(connection)->queue);
}
static void sink_disconnect(struct connection *connection)
{
    sink_of(connection)->phase = FILE_IDLE;
}
static void sink_close(struct connection *connection, enum connection_close how, uint32_t timeout_ms)
{
    struct sink *sink = sink_of(connection);
    if (how == CONNECTION_ABANDON || sink->phase != FILE_UP) {
        sink_finish(sink);
        return;
    }
    sink->phase = FILE_DRAINING;
    sink->drain_until_ms = uv_now(sink->timer.loop) + timeout_ms;
    sink_drain(sink);
}

static const struct sink_ops sink_ops = {.publish = sink_publish, .is_full = sink_queue_is_full, .flush = sink_flush};

#define SINK_MEMBERS \
    .client = "", .sink = &sink_ops, .connect = sink_connect, .disconnect = sink_disconnect, .close = sink_close

const struct connection_class console_class = {.type = "console", .open = console_open, SINK_MEMBERS};
const struct connection_class file_class = {.type = "file", .open = file_open, SINK_MEMBERS};
