/* The queues and threads that write to standard output and standard error. A panic also prints through this file, so
 * nothing here may panic. */
#include "common/base/console.h"

#include <errno.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "common/base/limits.h"
#include "common/base/utf8.h"

#define FLUSH_POLL_MS 2
#define FLUSH_IDLE_MS_MAX 1000

struct chunk {
    struct chunk *next;
    uint64_t lines; /* Counted as skipped if the write fails. 0 if the caller has kept the text. */
    size_t length;
    char data[];
};

struct stream {
    int fd;
    bool is_queued; /* Constant after console_start. The lock protects the remaining members. */
    pthread_mutex_t lock;
    pthread_cond_t has_chunks;
    struct chunk *first, *last; /* The first chunk stays in the queue while it is being written. */
    size_t queued_bytes;
    uint64_t queued_lines;
    uint64_t submitted, finished, last_failed; /* Tickets, which number the chunks from 1. */
    uint64_t skipped;
    bool is_skipping; /* From the first skipped line until the stream has caught up. */
    int write_error, skip_error;
};

#define STREAM(descriptor) \
    { \
        .fd = (descriptor), .lock = PTHREAD_MUTEX_INITIALIZER, .has_chunks = PTHREAD_COND_INITIALIZER \
    }
static struct stream streams[] = {STREAM(STDOUT_FILENO), STREAM(STDERR_FILENO)};
static console_skip_fn on_skip; /* NULL before console_start. */

static struct stream *stream_of(int fd)
{
    return &streams[fd == STDERR_FILENO];
}

static void lock_streams(void)
{
    for (size_t i = 0; i < ARRAY_COUNT(streams); i++) pthread_mutex_lock(&streams[i].lock);
}

static void unlock_streams(void)
{
    for (size_t i = 0; i < ARRAY_COUNT(streams); i++) pthread_mutex_unlock(&streams[i].lock);
}

static uint64_t count_lines(struct text text)
{
    uint64_t lines = 0;
    for (size_t i = 0; i < text.length; i++) lines += text.data[i] == '\n';
    return lines;
}

/* Returns 0 or an errno. Another process may have made the descriptor non-blocking. */
static int write_all(int fd, struct text text)
{
    while (text.length > 0) {
        ssize_t count = write(fd, text.data, text.length);
        if (count > 0)
            text = text_slice(text.data + count, text.length - (size_t)count);
        else if (count < 0 && errno == EAGAIN)
            (void)poll(&(struct pollfd){.fd = fd, .events = POLLOUT}, 1, -1);
        else if (count == 0 || errno != EINTR)
            return count == 0 ? EIO : errno;
    }
    return 0;
}

/* Records the outcome of printing `lines` lines, and reports if the stream has begun or ceased to skip. */
static void record_outcome(struct stream *stream, uint64_t lines, int error)
{
    if (lines == 0) return;
    pthread_mutex_lock(&stream->lock);
    bool was_skipping = stream->is_skipping;
    if (error != 0) {
        stream->skipped += lines;
        stream->skip_error = error;
    }
    stream->is_skipping = error != 0 || (was_skipping && stream->queued_lines > 0);
    bool has_changed = stream->is_skipping != was_skipping;
    uint64_t total = stream->skipped;
    error = stream->skip_error;
    pthread_mutex_unlock(&stream->lock);
    if (has_changed) on_skip(stream->fd, total, error);
}

/* ---- The queue ---- */

static uint64_t enqueue(struct stream *stream, struct text text, uint64_t lines)
{
    struct chunk *chunk = malloc(sizeof *chunk + text.length);
    if (chunk == NULL) return 0;
    *chunk = (struct chunk){.lines = lines, .length = text.length};
    if (text.length > 0) memcpy(chunk->data, text.data, text.length);
    uint64_t ticket = 0;
    pthread_mutex_lock(&stream->lock);
    if (stream->queued_bytes < LIMIT_CONSOLE_QUEUE_BYTES) {
        *(stream->first == NULL ? &stream->first : &stream->last->next) = chunk;
        stream->last = chunk;
        stream->queued_bytes += sizeof *chunk + text.length;
        stream->queued_lines += lines;
        ticket = ++stream->submitted;
        pthread_cond_signal(&stream->has_chunks);
    }
    pthread_mutex_unlock(&stream->lock);
    if (ticket == 0) free(chunk);
    return ticket;
}

static void dequeue(struct stream *stream) /* Requires the lock. */
{
    struct chunk *chunk = stream->first;
    stream->first = chunk->next;
    stream->queued_bytes -= sizeof *chunk + chunk->length;
    stream->queued_lines -= chunk->lines;
    free(chunk);
}

void console_append_sanitized(struct text_builder *out, struct text text, bool keep_whitespace)
{
    char escaped[TEXT_ESCAPED_BYTES];
    for (size_t at = 0, bytes; at < text.length; at += bytes == 0 ? 1 : bytes) {
        struct text rest = text_slice(text.data + at, text.length - at);
        unsigned char first = (unsigned char)rest.data[0];
        bool is_kept = keep_whitespace && (first == '\n' || first == '\t' || text_starts_with(rest, "\r\n"));
        bytes = utf8_length(rest.data, rest.data + rest.length);
        if (text_escape_control(rest, escaped) > 0)
            text_append_cstr(out, escaped);
        else if (bytes == 0 || first == 0x7f || (first < ' ' && !is_kept))
            text_append_char(out, '?');
        else
            text_append(out, text_slice(rest.data, bytes));
    }
}

static void *write_queue(void *arg)
{
    for (struct stream *stream = arg;;) {
        pthread_mutex_lock(&stream->lock);
        while (stream->first == NULL) pthread_cond_wait(&stream->has_chunks, &stream->lock);
        struct chunk *chunk = stream->first;
        pthread_mutex_unlock(&stream->lock);

        OWNED(text_builder) shown = {0};
        struct text text = text_slice(chunk->data, chunk->length);
        if (stream->fd == STDOUT_FILENO && isatty(stream->fd)) console_append_sanitized(&shown, text, true);
        int error = write_all(stream->fd, shown.length > 0 ? text_builder_view(&shown) : text);

        uint64_t lines = chunk->lines;
        pthread_mutex_lock(&stream->lock);
        dequeue(stream);
        stream->finished++;
        if (error != 0) {
            stream->last_failed = stream->finished;
            stream->write_error = error;
        }
        pthread_mutex_unlock(&stream->lock);
        record_outcome(stream, lines, error);
    }
    return NULL;
}

void console_print(int fd, struct text text)
{
    struct stream *stream = stream_of(fd);
    uint64_t lines = count_lines(text);
    if (on_skip == NULL || stream->fd != fd)
        (void)write_all(fd, text);
    else if (!stream->is_queued)
        record_outcome(stream, lines, write_all(fd, text));
    else if (enqueue(stream, text, lines) == 0)
        record_outcome(stream, lines, EAGAIN);
}

uint64_t console_skipped_lines(void)
{
    lock_streams();
    uint64_t total = streams[0].skipped + streams[1].skipped;
    unlock_streams();
    return total;
}

bool console_is_queued(int fd)
{
    return stream_of(fd)->fd == fd && stream_of(fd)->is_queued;
}

uint64_t console_submit(int fd, struct text text)
{
    return enqueue(stream_of(fd), text, 0);
}

int console_status(int fd, uint64_t ticket)
{
    struct stream *stream = stream_of(fd);
    pthread_mutex_lock(&stream->lock);
    int status = ticket > stream->finished ? EAGAIN : ticket <= stream->last_failed ? stream->write_error : 0;
    pthread_mutex_unlock(&stream->lock);
    return status;
}

/* ---- Starting and exiting ---- */

/* The lines that remain in the queue are reported as skipped, because the process is about to end. */
static void flush_stream(struct stream *stream)
{
    pthread_mutex_lock(&stream->lock);
    uint64_t finished = stream->finished;
    for (int idle_ms = 0; stream->first != NULL && idle_ms < FLUSH_IDLE_MS_MAX; finished = stream->finished) {
        pthread_mutex_unlock(&stream->lock);
        (void)poll(NULL, 0, FLUSH_POLL_MS);
        pthread_mutex_lock(&stream->lock);
        idle_ms = stream->finished == finished ? idle_ms + FLUSH_POLL_MS : 0;
    }
    bool must_report = stream->is_skipping || stream->queued_lines > 0;
    uint64_t total = stream->skipped + stream->queued_lines;
    int error = stream->queued_lines > 0 ? EAGAIN : stream->skip_error;
    pthread_mutex_unlock(&stream->lock);
    if (must_report) on_skip(stream->fd, total, error);
}

void console_flush(void)
{
    for (size_t i = 0; i < ARRAY_COUNT(streams); i++) flush_stream(&streams[i]);
}

/* The child has no writer threads, and the parent prints the queued text. */
static void reset_in_child(void)
{
    for (size_t i = 0; i < ARRAY_COUNT(streams); i++) {
        while (streams[i].first != NULL) dequeue(&streams[i]);
        streams[i] = (struct stream)STREAM(streams[i].fd);
    }
    on_skip = NULL;
}

static void register_handlers(void)
{
    (void)pthread_atfork(lock_streams, unlock_streams, reset_in_child);
    (void)atexit(console_flush);
}

void console_start(console_skip_fn report)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    sigset_t all, before;
    if (on_skip != NULL) return;
    on_skip = report;
    (void)pthread_once(&once, register_handlers);
    (void)sigfillset(&all);
    (void)pthread_sigmask(SIG_SETMASK, &all, &before); /* The threads must not receive the signals of the process. */
    for (size_t i = 0; i < ARRAY_COUNT(streams); i++) {
        struct stat status;
        pthread_t thread;
        streams[i].is_queued = fstat(streams[i].fd, &status) == 0 && !S_ISREG(status.st_mode) &&
                               pthread_create(&thread, NULL, write_queue, &streams[i]) == 0;
        if (streams[i].is_queued) (void)pthread_detach(thread);
    }
    (void)pthread_sigmask(SIG_SETMASK, &before, NULL);
}
