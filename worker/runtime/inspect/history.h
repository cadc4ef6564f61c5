/* Reads one pipeline's past inputs from the history files of its feed, and converts them to the records of
 * common/history/stream.h. A reader does not touch the running feed. It blocks, and may move between threads. */
#pragma once

#include "common/history/stream.h"
#include "common/json/value.h"
#include "worker/runtime/runner.h"

struct history_query { /* The reader copies the strings and the array. */
    const char *feed_id; /* Names the files. It is the id of the carrier for a member of a shared feed. */
    const char *pipeline_id;
    uint64_t since_ms, until_ms;
    struct history_position after; /* The records up to here were read elsewhere. Zero at first. */
    struct history_position stop; /* Ends the stream like a gap, because the rest is read elsewhere. */
    /* The last position of some epochs, as a JSON array of [epoch, index], or NULL. Later records are ignored. */
    const struct json *takeovers;
    bool is_only_injected; /* Omits the records that every hash shard has. */
    bool wants_state; /* Starts the stream at the last snapshot before `since_ms`, and includes HISTORY_STATE. */
    bool is_primary; /* The log ends with the journal on this worker. */
    bool is_probe; /* Only HISTORY_BEGIN is needed. */
    /* The stream is one HISTORY_BEGIN. Its payload has each position at which a later epoch continued the log on this
     * worker. The index is UINT64_MAX if that epoch started with outdated state. */
    bool wants_takeovers;
};

struct history_reader;
/* `environment` is that of copy_program_build, and has the state directory. Does no I/O. */
struct history_reader *history_reader_new(const struct history_query *query, struct runner_spec environment);
/* Appends the next records, or none if it has only skipped others. Returns false at the end of the stream.
 *
 * The first record is HISTORY_BEGIN. Its time is later than `since_ms` if the history starts later, even after
 * `until_ms`. Its `detail` is 1 if the pipeline had no earlier input. Its payload is the position at which the stream
 * starts. That is zero if nothing is missing since `since_ms` or `after`, and HISTORY_NOWHERE if there is no record.
 *
 * The stream ends where the files on this worker lack records. A HISTORY_GAP then precedes HISTORY_END, with the last
 * position as its payload. That position always follows `after`. */
bool history_reader_next(struct history_reader *reader, struct bytes_buffer *out);
void history_reader_free(struct history_reader *reader); /* Accepts NULL. */
