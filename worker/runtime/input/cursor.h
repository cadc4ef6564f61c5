/* A member's position in the input queue, and its log records, each of which first ends the current run of the cursor.
 * Each member owns its cursor. Only the feed's thread may call these functions. */
#pragma once

#include "worker/runtime/runner.h"

struct cursor { /* A pipeline's position in the input queue. It is part of the snapshot. */
    uint64_t is_behind; /* Unless this is 1, inputs reach the engine at once, and the other fields are 0. */
    uint64_t index; /* The index of the next input. */
    uint64_t sequence; /* The sequence number of the last input that was processed. */
    uint64_t time_ms; /* The wall-clock time that the engine has reached. */
};

/* Appends a record to the log, if there is one, and addresses it to the member. */
void member_log(struct member *member, struct input_record record);
static inline void runner_log(const struct runner *runner, struct input_record record)
{
    member_log(runner->member, record);
}
void feed_end_run(struct feed *feed, bool has_caught_up); /* Logs feed.run, if there is one. */
/* Call after the cursor has moved. Removes the inputs that no member needs. */
void cursor_finish(struct member *member, bool has_caught_up);
void cursor_start(struct member *member, uint64_t time_ms); /* Makes the member behind, unless it already is. */

bool cursor_can_advance(const struct runner *runner);
void cursor_advance(struct runner *runner); /* Processes one slice of the input queue. Primary only. */
MUST_CHECK int cursor_replay(struct runner *runner, const struct input_record *record); /* Applies INPUT_NEXT. */
bool cursor_take_retained(struct runner *runner, uint64_t time_ms); /* Applies INPUT_RETAINED, if it is valid. */
