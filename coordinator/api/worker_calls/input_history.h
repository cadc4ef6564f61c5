/* Fetches the past inputs of the pipeline in a request's path from its workers, and merges its shards by time. The
 * result is a stream of common/history/stream.h. Event loop only. */
#pragma once

#include "common/history/stream.h"
#include "coordinator/api/request.h"

struct input_history_events { /* The callbacks may close the history. They never run inside the functions below. */
    void *self;
    /* Receives whole records, which are valid during the call. `is_last` is set if they end with HISTORY_END. */
    void (*on_records)(void *self, struct bytes records, bool is_last);
    /* Ends the history. The arguments are meant for request_fail. */
    void (*on_error)(void *self, unsigned status, const char *code, const char *message);
};

struct input_history;
/* Requests the first records. The times are wall-clock times. With `wants_state`, the records start at the last
 * snapshot before `since_ms` and include it. Close the result before `req` is freed. */
struct input_history *input_history_open(struct request *req, uint64_t since_ms, uint64_t until_ms, bool wants_state,
                                         const struct input_history_events *events);
void input_history_next(struct input_history *history); /* Requests one more call of a callback. */
void input_history_close(struct input_history *history); /* Accepts NULL. */
