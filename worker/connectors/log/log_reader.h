/* Reads the partitions of a log on a thread, and merges their records by timestamp. A record waits while another
 * partition may have an older one, so a replay has the order of the original arrivals and makes no event late.
 *
 * A job without filters only connects and commits request.saved. The first job with filters seeks, and each later one
 * produces a batch. After a failure, the reader can only be closed. */
#pragma once

#include "worker/connectors/log/log_job.h"
#include "worker/connectors/log/log_seek.h"

#define LOG_CHECK_MS 1000u /* The interval of commits, and of checks for lag and lost positions. */

struct log_batch { /* A zeroed struct is empty. */
    struct bytes_buffer records;
    size_t taken_bytes;
    uint32_t count; /* The number of records that are not taken yet. */
};

/* Takes the next record, which borrows from the batch. Sets the topic, headers, payload and position. */
void log_batch_take(struct log_batch *batch, struct connection_message *message);

struct log_reader {
    struct log_job job;
    /* Requests. */
    struct log_seek_request request;
    bool should_fetch; /* Requires an empty batch. */
    bool should_check; /* Query the end of each partition even if no check is due. */
    bool is_owner; /* The coordinators have just assigned or confirmed this epoch, so the seek ignores a higher one. */
    bool should_wait; /* A seek that depends on predecessors must not start reading. */
    /* The server refused the previous reader. The start then includes a fetch, so that a lasting refusal is a failed
     * attempt, which keeps its error and extends the backoff. */
    bool was_refused;
    bool should_commit; /* The owner has changed `committed` in seek.partitions. */
    /* Results. */
    bool is_started; /* Stays false while a position is lost, unless on_data_loss allows that. */
    struct log_seek seek; /* Its positions are those after `batch`. */
    struct log_batch batch;
    uint64_t lag_records; /* Excludes `batch`. */
    bool has_read_initial_records; /* All records that existed at the start were put into batches. */
    uint64_t checked_ms; /* The monotonic time at which the ends of the partitions were last queried, or 0. */
    /* The remaining fields are private. */
    struct log_buffer *buffers;
    struct text_builder headers;
    uint64_t epoch;
    uint64_t counted_ms, verified_ms;
    int64_t checked_wall_ms;
    bool was_blocked; /* Some job could not fetch, because of backpressure or a pause. */
};

/* Borrows `like` for the call. Free the reader with job_thread_close. */
struct log_reader *log_reader_open(const struct connection *like, void (*on_done)(void *self, const char *error),
                                   void *self);
