/* Reads one pipeline's past inputs from the history files of its feed, and converts them to the records of
 * common/history/stream.h. A reader does not touch the running feed. It blocks, and may move between threads. */
#pragma once

#include "worker/runtime/instance.h"

struct history_query { /* The strings are copied. */
    const char *feed_id; /* Names the files. It is the id of the carrier for a member of a shared feed. */
    const char *pipeline_id, *name;
    uint64_t since_ms, until_ms;
    bool is_only_injected; /* Omits the records that every hash shard has. */
};

struct history_reader;
/* `environment` is that of copy_program_build, and has the state directory. Does no I/O. */
struct history_reader *history_reader_new(const struct history_query *query, struct instance_spec environment);
/* Appends the next records, or none if it has only skipped others. Returns false after it has appended HISTORY_END.
 *
 * The first record is HISTORY_BEGIN. Its time is later than `since_ms` if the history starts later, even after
 * `until_ms`. Its `detail` is 1 if the pipeline had no earlier input. */
bool history_reader_next(struct history_reader *reader, struct bytes_buffer *out);
void history_reader_free(struct history_reader *reader); /* Accepts NULL. */
