/* The console and file sinks for local runs. They write one output per line, with one write call per batch. After a
 * write error, the outputs stay queued, and the next connection attempt continues at the first unwritten byte. A
 * terminal or a pipe on standard output is written by the console's thread, and the outputs stay queued until it has
 * done so. */
#include <errno.h>
#include <unistd.h>

#include "common/base/console.h"
#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/base/workdir.h"
#include "worker/connectors/api/sink_queue.h"
#include "worker/connectors/file/file_sink.h"

#define CONSOLE_POLL_MS 10
/* A file is checked and opened again before a write, unless that was done within this time. The file may have been
 * rotated, or the site may load it now. */
#define REOPEN_MS 200u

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
    int fd; /* -1 if not open. */
    uint64_t reopen_at_ms;
    struct text_builder error; /* The last failure. */
    struct bytes_buffer lines; /* The payloads in the outbox, each followed by a line break. */
    size_t written; /* Bytes of `lines` that are already in the file. */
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
    text_append_cstr(&sink->error, strerror(error));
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
    line.topic = TEXT("");
    line.payload = bytes_of(sink->lines.data + start, sink->lines.length - start - 1);
    sink_queue_append(&sink->queue, &line);
    return 0;
}
static void on_timer(uv_timer_t *timer)
{
    sink_queue_wake(&container_of(timer, struct sink, timer)->queue);
}
static void write_to_console(struct sink *sink)
{
    int status = sink->ticket == 0 ? EAGAIN : console_status(sink->fd, sink->ticket);
    if (status == 0) sink->written += sink->printing;
    if (status != EAGAIN) sink->ticket = 0;
    if (status != EAGAIN && status != 0) sink_fail(sink, status);
    if (sink->written == sink->lines.length || sink->phase == FILE_FAILED) return;
    if (sink->ticket == 0) {
        sink->printing = sink->lines.length - sink->written;
        sink->ticket = console_submit(sink->fd, text_slice((char *)sink->lines.data + sink->written, sink->printing));
    }
    if (!uv_is_active((uv_handle_t *)&sink->timer)) (void)uv_timer_start(&sink->timer, on_timer, CONSOLE_POLL_MS, 0);
}
static void open_file(struct sink *sink)
{
    if (sink->fd >= 0) (void)close(sink->fd);
    sink->fd = -1;
    if (workdir_open(sink->queue.base.options.workdir, sink->path, &sink->fd, &sink->error) != 0)
        sink->phase = FILE_FAILED;
    sink->reopen_at_ms = uv_now(sink->timer.loop) + REOPEN_MS;
}
static void write_to_file(struct sink *sink)
{
    bool is_due = sink->written < sink->lines.length && uv_now(sink->timer.loop) >= sink->reopen_at_ms;
    if (sink->path != NULL && (is_due || sink->phase == FILE_CONNECTING)) open_file(sink);
    size_t pending = sink->lines.length - sink->written;
    if (sink->path != NULL && pending > 0 && sink->phase != FILE_FAILED &&
        workdir_check_space(sink->queue.base.options.workdir, sink->fd, pending, &sink->error) != 0)
        sink->phase = FILE_FAILED;
    while (sink->written < sink->lines.length && sink->phase != FILE_FAILED) {
        ssize_t count = write(sink->fd, sink->lines.data + sink->written, sink->lines.length - sink->written);
        if (count > 0)
            sink->written += (size_t)count;
        else if (count == 0 || errno != EINTR)
            sink_fail(sink, count == 0 ? EIO : errno);
    }
}
/* Writes as much as possible, and settles the outputs whose lines are complete. */
static void sink_write(struct sink *sink)
{
    if (sink->path == NULL && console_is_queued(sink->fd))
        write_to_console(sink);
    else
        write_to_file(sink);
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
static void sink_flush(struct connection *connection)
{
    struct sink *sink = sink_of(connection);
    if (sink->phase != FILE_UP || sink->lines.length == 0) return;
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
    OWNED(text_builder) reason = {0};
    text_append_format(&reason, "file %s: %s", sink->path == NULL ? "stdout" : sink->path,
                       text_builder_cstr(&sink->error));
    sink->phase = FILE_IDLE;
    sink_queue_retry(&sink->queue, sink->fd < 0 ? CONNECTION_REFUSED : CONNECTION_BUSY, text_builder_cstr(&reason));
}
static void on_timer_closed(uv_handle_t *timer)
{
    struct sink *sink = container_of((uv_timer_t *)timer, struct sink, timer);
    if (sink->path != NULL && sink->fd >= 0) (void)close(sink->fd);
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
    (void)uv_timer_init(&options->thread->loop, &sink->timer);
    sink->fd = path == NULL ? STDOUT_FILENO : -1;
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
