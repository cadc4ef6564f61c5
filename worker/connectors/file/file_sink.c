/* The console and file sinks for local runs. They write one output per line, with one write call per batch. The write
 * blocks on a full pipe, as is usual for command-line tools. */
#include <errno.h>
#include <fcntl.h>
#include <unistd.h>

#include "common/base/file.h"
#include "common/base/mem.h"
#include "worker/connectors/file/file_sink.h"

enum sink_event { SINK_EVENT_CONNECTED = 1, SINK_EVENT_ENDED = 2, SINK_EVENT_PUBLISHED = 4, SINK_EVENT_CLOSED = 8 };

struct sink {
    struct connection base;
    int fd; /* -1 if not open. */
    bool is_owned;
    struct bytes_buffer lines;
    struct bytes_buffer lengths; /* One size_t per output in `lines`, because plain text may contain line breaks. */
    uint32_t lines_count;
    uint32_t published, failed; /* Not yet reported through on_settled. */
    unsigned pending_events; /* Bit set of enum sink_event. */
    bool is_posted;
    struct thread_task task;
    char *error;
};

static struct sink *sink_of(struct connection *connection)
{
    return container_of(connection, struct sink, base);
}
static void sink_notify(struct sink *sink, enum sink_event event)
{
    sink->pending_events |= event;
    if (sink->is_posted) return;
    sink->is_posted = true;
    data_thread_post(sink->base.options.thread, &sink->task);
}
static void sink_free(struct sink *sink)
{
    const struct connection_events *events = sink->base.options.events;
    void *self = sink->base.options.self;
    if (sink->is_owned && sink->fd >= 0) (void)close(sink->fd);
    bytes_buffer_free(&sink->lines);
    bytes_buffer_free(&sink->lengths);
    free(sink->error);
    free(sink);
    events->on_closed(self);
}
static void on_pending_events(struct thread_task *task)
{
    struct sink *sink = container_of(task, struct sink, task);
    const struct connection_events *events = sink->base.options.events;
    void *self = sink->base.options.self;
    unsigned pending_events = sink->pending_events;
    sink->pending_events = 0;
    sink->is_posted = false;
    if ((pending_events & SINK_EVENT_CLOSED) == 0 && (pending_events & SINK_EVENT_CONNECTED) != 0)
        events->on_connected(self, false);
    if ((pending_events & SINK_EVENT_CLOSED) == 0 && (pending_events & SINK_EVENT_ENDED) != 0)
        events->on_ended(self, CONNECTION_REFUSED, sink->error);
    if ((pending_events & SINK_EVENT_PUBLISHED) != 0) {
        uint32_t published = sink->published, failed = sink->failed;
        sink->published = sink->failed = 0;
        sink->base.settled += published + failed;
        events->on_settled(self, failed);
    }
    if ((pending_events & SINK_EVENT_CLOSED) != 0) sink_free(sink);
}

/* ---- Writing ---- */
/* Appends JSON as a single line by removing all whitespace outside strings. */
static void append_without_blanks(struct bytes_buffer *out, struct bytes payload)
{
    bool is_in_string = false;
    uint8_t *at = bytes_buffer_reserve(out, payload.length);
    size_t used = 0;
    for (size_t i = 0; i < payload.length; i++) {
        uint8_t c = payload.data[i];
        bool is_blank = c == ' ' || c == '\t' || c == '\n' || c == '\r';
        if (is_blank && !is_in_string) continue;
        if (is_in_string && c == '\\' && i + 1 < payload.length) {
            at[used++] = c;
            c = payload.data[++i];
        } else if (c == '"') {
            is_in_string = !is_in_string;
        }
        at[used++] = c;
    }
    out->length += used;
}
static int sink_publish(struct connection *connection, const struct connection_publication *publication)
{
    struct sink *sink = sink_of(connection);
    struct bytes payload = publication->payload;
    bool has_break = payload.length > 0 && (memchr(payload.data, '\n', payload.length) != NULL ||
                                            memchr(payload.data, '\r', payload.length) != NULL);
    size_t start = sink->lines.length;
    if (has_break && connector_payload_is_json(payload))
        append_without_blanks(&sink->lines, payload);
    else
        bytes_buffer_append(&sink->lines, payload.data, payload.length);
    bytes_buffer_append(&sink->lengths, &(size_t){sink->lines.length - start}, sizeof(size_t));
    bytes_buffer_append(&sink->lines, "\n", 1);
    sink->lines_count++;
    return 0;
}
static void sink_refuse_lines(const struct sink *sink, const char *why)
{
    for (size_t i = 0, at = 0, length; i < sink->lines_count; i++, at += length + 1) {
        memcpy(&length, sink->lengths.data + i * sizeof length, sizeof length);
        struct connection_publication line = {.topic = TEXT(""), .payload = bytes_of(sink->lines.data + at, length)};
        sink->base.options.events->on_refused(sink->base.options.self, &line, why);
    }
}
static void sink_flush(struct connection *connection)
{
    struct sink *sink = sink_of(connection);
    if (sink->lines_count == 0 || sink->fd < 0) return;
    if (file_write(sink->fd, sink->lines.data, sink->lines.length)) {
        sink->published += sink->lines_count;
    } else {
        sink_refuse_lines(sink, strerror(errno));
        sink->failed += sink->lines_count;
    }
    sink->lines.length = sink->lengths.length = 0;
    sink->lines_count = 0;
    sink_notify(sink, SINK_EVENT_PUBLISHED);
}
static bool sink_is_full(const struct connection *connection)
{
    (void)connection;
    return false;
}

/* ---- Lifecycle ---- */
static int sink_open(struct connection **out, const struct connection_options *options,
                     const struct connection_class *class)
{
    struct sink *sink = mem_zalloc(sizeof *sink);
    sink->base = (struct connection){.class = class, .options = *options};
    sink->fd = -1;
    sink->task.run = on_pending_events;
    *out = &sink->base;
    return 0;
}
static int console_open(struct connection **out, const struct connection_options *options, struct text_builder *why)
{
    (void)why;
    return sink_open(out, options, &console_class);
}
static int file_open(struct connection **out, const struct connection_options *options, struct text_builder *why)
{
    if (connector_param(options->params, "path", "")[0] == '\0') {
        text_append_cstr(why, "parameter path is missing");
        return ERR_INVALID;
    }
    return sink_open(out, options, &file_class);
}
static void console_connect(struct connection *connection)
{
    sink_of(connection)->fd = STDOUT_FILENO;
    sink_notify(sink_of(connection), SINK_EVENT_CONNECTED);
}
static void file_connect(struct connection *connection)
{
    struct sink *sink = sink_of(connection);
    const char *path = connector_param(connection->options.params, "path", "");
    OWNED(text_builder) full = {0};
    if (path[0] != '/') text_append_format(&full, "%s/", connection->options.workdir);
    text_append_cstr(&full, path);
    sink->is_owned = true;
    sink->fd = open(text_builder_cstr(&full), O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0644);
    if (sink->fd >= 0) {
        sink_notify(sink, SINK_EVENT_CONNECTED);
    } else {
        struct text_builder error = {0};
        text_append_format(&error, "file %s: %s", path, strerror(errno));
        free(sink->error);
        sink->error = text_builder_take(&error);
        sink_notify(sink, SINK_EVENT_ENDED);
    }
}
static void sink_disconnect(struct connection *connection)
{
    struct sink *sink = sink_of(connection);
    if (sink->is_owned && sink->fd >= 0) (void)close(sink->fd);
    sink->fd = -1;
}
static void sink_close(struct connection *connection, enum connection_close how, uint32_t timeout_ms)
{
    (void)how;
    (void)timeout_ms;
    sink_flush(connection);
    sink_notify(sink_of(connection), SINK_EVENT_CLOSED);
}

static const struct sink_ops sink_ops = {.publish = sink_publish, .is_full = sink_is_full, .flush = sink_flush};

#define SINK_METHODS .sink = &sink_ops, .disconnect = sink_disconnect, .close = sink_close

const struct connection_class console_class = {.type = "console",
                                               .client = "",
                                               .is_local_only = true,
                                               .open = console_open,
                                               .connect = console_connect,
                                               SINK_METHODS};
const struct connection_class file_class = {
    .type = "file", .client = "", .is_local_only = true, .open = file_open, .connect = file_connect, SINK_METHODS};
