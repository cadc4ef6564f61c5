/* The console and file sinks for local runs. Consecutive outputs for one file are written with one call. The file is
 * checked and opened for each such write, because it may have been rotated, edited or loaded by the site. A terminal
 * or a pipe on standard output is written by the console's thread, and the outputs stay queued until it has done so.
 *
 * A row is written at once, and is delivered when a later round has synced its file. In between, a mark in the state
 * directory names the last written row. A successor skips the rows up to it, unless the machine has restarted. */
#include <errno.h>
#include <fcntl.h>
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
#include "worker/connectors/file/sync_round.h"

#define CONSOLE_POLL_MS 10
#define RUN_OUTPUTS_MAX 256u
#define SYNC_INTERVAL_MS 250u /* From the start of a round to the next one, for each file of the round. */
#define UNSYNCED_BYTES_MAX (4u << 20) /* Of the outbox. A quarter of this starts a round early. */
#define KNOWN_FILES 256u
#define MARK_SLOTS 65536u /* The file of the marks is sparse. */

/* Rules on several threads can write to one file, and one of them may replace it to add a column. */
static pthread_mutex_t files_lock = PTHREAD_MUTEX_INITIALIZER;

enum file_phase {
    FILE_IDLE,
    FILE_CONNECTING, /* The next wake-up opens the file and writes the queued outputs. */
    FILE_UP,
    FILE_FAILED, /* A wake-up reports `error` when the written rows are synced. */
    FILE_CLOSED, /* The next wake-up frees the sink. */
};

struct written_mark { /* The last row that was written. */
    struct output_id id;
    uint64_t number;
    uint64_t owner; /* A hash of the machine's boot id and the sink's session id. */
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
    uv_timer_t timer; /* Polls the console while it has to print. For files, it starts a round or ends a close. */
    uint64_t drain_until_ms; /* Nonzero while a close waits for the console or for a round. */
    struct sync_round *next_round, *round; /* The first collects rows, and the second is running. Each may be NULL. */
    uint64_t next_round_ms;
    bool has_sync_failed; /* The last round failed. Until one succeeds, each attempt writes only one row. */
    struct written_mark mark;
    ino_t known_files[KNOWN_FILES]; /* By the hash of the path. A round has covered the folders of these files. */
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

/* ---- The mark. It is never synced, because it only describes the page cache. ---- */
static uint64_t mark_owner(const struct connection_options *options)
{
    return text_hash(options->workdir->boot_hash, text_of(options->session_id));
}
/* Returns -1 if the sink has no marks. A missing or outdated mark can only repeat rows. */
static int open_marks(const struct connection_options *options, int flags)
{
    const struct workdir *workdir = options->workdir;
    if (!options->has_feed || workdir == NULL || workdir->state_dir == NULL || workdir->boot_hash == 0) return -1;
    OWNED(text_builder) path = {0};
    text_append_format(&path, "%s/written-rows", workdir->state_dir);
    return open(text_builder_cstr(&path), flags | O_CLOEXEC, 0600);
}
/* Writes sink->mark to the slot of its series, or reads it from there. Each start and edit begins a series, while rows
 * of earlier ones can still be queued. */
static void transfer_mark(struct sink *sink, uint64_t series, bool is_write)
{
    const struct connection_options *options = &sink->queue.base.options;
    int fd = open_marks(options, is_write ? O_WRONLY | O_CREAT : O_RDONLY);
    if (fd >= 0) {
        size_t size = sizeof sink->mark;
        off_t at = (off_t)(text_hash(series, text_of(options->session_id)) % MARK_SLOTS * size);
        (void)!(is_write ? pwrite(fd, &sink->mark, size, at) : pread(fd, &sink->mark, size, at));
        (void)close(fd);
    }
    if (sink->mark.id.series != series || sink->mark.owner != mark_owner(options))
        sink->mark = (struct written_mark){.id.series = series};
}
/* A discard passes numbers on to later outputs, and a renamed connector adds outputs with earlier identities. */
static bool is_written(struct sink *sink, const struct outbox_item *item)
{
    if (item->output_id.count == 0) return false;
    if (item->output_id.series != sink->mark.id.series) transfer_mark(sink, item->output_id.series, false);
    return item->output_id.count <= sink->mark.id.count && item->number <= sink->mark.number;
}

/* ---- Syncing ---- */
static bool is_syncing(const struct sink *sink)
{
    return sink->next_round != NULL || sink->round != NULL;
}
static size_t unsynced_bytes(const struct sink *sink)
{
    return sink->queue.outbox.next - sink->queue.outbox.head;
}
/* Linux can discard the data of a failed sync and let the next sync succeed, so the rows must be written again. */
static void on_round_done(void *self, int error)
{
    struct sink *sink = self;
    struct bytes positions = bytes_buffer_view(&sink->round->positions);
    for (uint64_t position; error == 0 && bytes_take(&positions, &position, sizeof position);)
        sink_queue_deliver(&sink->queue, position);
    sink->round = NULL;
    sink->has_sync_failed = error != 0;
    sink_queue_wake(&sink->queue);
    if (error == 0) return;
    sync_round_drop(sink->next_round);
    sink->next_round = NULL;
    sink->mark = (struct written_mark){0};
    int marks = open_marks(&sink->queue.base.options, O_WRONLY | O_TRUNC);
    if (marks >= 0) (void)close(marks);
    memset(sink->known_files, 0, sizeof sink->known_files);
    text_builder_clear(&sink->error);
    text_append_format(&sink->error, "file %s: cannot sync: %s", sink->path, strerror(error));
    sink->phase = FILE_FAILED;
}
/* Another rule or process may have created the file without a sync. A new file can have the inode of a deleted one. */
static void add_to_round(struct sink *sink, const char *path, struct workdir_file *file)
{
    ino_t *known = &sink->known_files[text_hash(BYTES_HASH_SEED, text_of(path)) % KNOWN_FILES];
    bool is_new = *known != file->status.st_ino || file->status.st_size == 0;
    *known = file->status.st_ino;
    if (sink->next_round == NULL) {
        sink->next_round = mem_alloc(sizeof *sink->next_round);
        *sink->next_round = (struct sync_round){.on_done = on_round_done, .self = sink};
    }
    sync_round_add(sink->next_round, file, is_new);
}
/* A direct pipeline never waits, because it acknowledges its inputs only after the round. */
static void start_round_if_due(struct sink *sink)
{
    const struct connection_options *options = &sink->queue.base.options;
    uint64_t now_ms = uv_now(sink->timer.loop);
    if (sink->next_round == NULL || sink->round != NULL) return;
    bool is_due = now_ms >= sink->next_round_ms || !options->has_feed || sink->phase != FILE_UP ||
                  sink->drain_until_ms != 0 || unsynced_bytes(sink) >= UNSYNCED_BYTES_MAX / 4;
    if (is_due) sink->next_round_ms = now_ms + (uint64_t)SYNC_INTERVAL_MS * sink->next_round->files_count;
    if (is_due && sync_round_start(sink->next_round, options->thread)) {
        sink->round = sink->next_round;
        sink->next_round = NULL;
    } else {
        (void)uv_timer_start(&sink->timer, on_timer, timer_wait_ms(sink->next_round_ms, now_ms), 0);
    }
}

/* ---- Files ---- */
struct run { /* Consecutive outputs with the same path, format and series. */
    struct outbox_item items[RUN_OUTPUTS_MAX];
    const char *refusals[RUN_OUTPUTS_MAX];
    uint32_t count;
    bool is_written; /* A predecessor has written these outputs, so they only need a sync. */
};

static void take_run(struct sink *sink, struct run *run)
{
    struct outbox *outbox = &sink->queue.outbox;
    uint32_t count_max = sink->has_sync_failed ? 1 : RUN_OUTPUTS_MAX;
    for (run->count = 0; run->count < count_max && outbox_peek(outbox, &run->items[run->count]); run->count++) {
        const struct outbox_item *item = &run->items[run->count];
        if (run->count == 0) run->is_written = is_written(sink, item);
        if (item->output_id.series != run->items[0].output_id.series || is_written(sink, item) != run->is_written)
            break;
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
    if (run->is_written) return rc; /* The refusals are repeated, because their dead letters may be lost. */
    if (is_csv && rc == 0) rc = report_prepare(&report, file, why);
    char last = '\n'; /* A power failure can cut off the last line, which must not swallow the next row. */
    if (!is_csv && file->status.st_size > 0) (void)!pread(file->fd, &last, 1, file->status.st_size - 1);
    if (last != '\n') text_append_char(&report.text, '\n');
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
    bool needs_sync = rc == 0 && run->count > 0 && !workdir->skips_syncs;
    if (needs_sync) add_to_round(sink, path, &file);
    /* The predecessor's file may have been renamed since. */
    if (needs_sync && run->is_written) sink->next_round->has_more_files = true;
    if (needs_sync && !run->is_written) {
        const struct outbox_item *last = &run->items[run->count - 1];
        sink->mark = (struct written_mark){last->output_id, last->number, mark_owner(&sink->queue.base.options)};
        transfer_mark(sink, last->output_id.series, true);
    }
    for (uint32_t i = 0; i < run->count; i++) {
        const char *refusal = rc != 0 ? text_builder_cstr(&why) : run->refusals[i];
        if (refusal != NULL)
            sink_queue_reject(&sink->queue, run->items[i].position, refusal);
        else if (needs_sync)
            bytes_buffer_append(&sink->next_round->positions, &run->items[i].position, sizeof(uint64_t));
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
    while (sink->path != NULL && sink->phase != FILE_FAILED && sink->queue.outbox.waiting > 0 &&
           (sink->has_sync_failed ? !is_syncing(sink) : unsynced_bytes(sink) < UNSYNCED_BYTES_MAX)) {
        take_run(sink, &run);
        write_run(sink, &run);
    }
}
static void sink_flush(struct connection *connection)
{
    struct sink *sink = sink_of(connection);
    if (sink->phase != FILE_UP || sink->queue.outbox.waiting == 0) return;
    sink_write(sink);
    sink_queue_wake(&sink->queue);
}

/* ---- Lifecycle ---- */
static void sink_try_connect(struct sink *sink)
{
    const struct connection_options *options = &sink->queue.base.options;
    sink_write(sink);
    if (sink->phase == FILE_FAILED || (sink->has_sync_failed && is_syncing(sink))) return;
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
    sync_round_drop(sink->next_round);
    sync_round_drop(sink->round);
    sink->next_round = sink->round = NULL;
    sink_queue_close(&sink->queue);
}
static void sink_drain(struct sink *sink)
{
    uint64_t now_ms = uv_now(sink->timer.loop);
    bool is_busy = is_syncing(sink) || (sink->phase == FILE_UP && !outbox_is_empty(&sink->queue.outbox));
    if (!is_busy || now_ms >= sink->drain_until_ms)
        sink_finish(sink);
    else if (sink->path != NULL)
        (void)uv_timer_start(&sink->timer, on_timer, sink->drain_until_ms - now_ms, 0);
}
static void on_wake(struct sink_queue *queue)
{
    struct sink *sink = sink_of(&queue->base);
    if (sink->phase == FILE_CONNECTING && sink->drain_until_ms == 0) sink_try_connect(sink);
    if (sink->phase == FILE_UP) sink_write(sink);
    start_round_if_due(sink);
    if (sink->phase != FILE_CLOSED && sink->drain_until_ms != 0) sink_drain(sink);
    if (sink->phase == FILE_FAILED && !is_syncing(sink)) sink_report_failure(sink);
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
    if (how == CONNECTION_ABANDON || (sink->phase != FILE_UP && !is_syncing(sink))) {
        sink_finish(sink);
        return;
    }
    sink->drain_until_ms = uv_now(sink->timer.loop) + timeout_ms;
    sink_queue_wake(&sink->queue);
}

static const struct sink_ops sink_ops = {.publish = sink_publish, .is_full = sink_queue_is_full, .flush = sink_flush};

#define SINK_MEMBERS \
    .client = "", .sink = &sink_ops, .connect = sink_connect, .disconnect = sink_disconnect, .close = sink_close

const struct connection_class console_class = {.type = "console", .open = console_open, SINK_MEMBERS};
const struct connection_class file_class = {.type = "file", .open = file_open, SINK_MEMBERS};
