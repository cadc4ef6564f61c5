/* Supplies the engine with the time, with clock steps, and with the listening state of each source. All three pass
 * through the input log, so that a standby and a journal reproduce them.
 *
 * A source is listening for LISTENING_MS after an input or an answered ping (listening.h). The engine measures silence
 * and advances the watermark only while its sources are listening. Only changes of that state are logged.
 *
 * A shared feed has one clock and one source, which belong to the carrier. */
#pragma once

#include "worker/runtime/runner.h"

#define LISTENING_MS 2000u

struct channel_listening { /* Times are monotonic. */
    bool is_tracked; /* The channel has inputs, and the program depends on listening. */
    enum pipeline_listening observed;
    enum pipeline_listening applied; /* The last state that was passed to the engine or to the input queue. */
    bool is_in_gap; /* No message has been processed since a gap in the input queue. */
    uint64_t until_ms; /* When `observed` expires. */
    uint64_t ping_at_ms;
    uint64_t logged_pause_ms; /* Start of the current pause if it was logged, otherwise 0. */
};

struct timekeeping {
    uint64_t monotonic_ms, wall_ms; /* The last clock reading. */
    bool has_restarted; /* The engine has accounted for the downtime since its state was written. */
    uint32_t tracked_count; /* Number of tracked channels. */
    uint64_t records; /* Number of changes passed to the engine. */
    uint64_t pauses;
    uint64_t quiet_ms; /* The loop time at which a source last answered a ping without sending an input first. */
    uint64_t next_pause_log_ms;
    bool is_repeating; /* The current record is repeated for a member that was edited. */
};

/* Call when the runner opens or its state is replaced. The time since the state was written counts as downtime. */
void timekeeping_start(struct runner *runner);
/* Call instead after an edit, which is no downtime for the connections that it passes on. */
void timekeeping_continue(struct runner *runner);
/* Ends the listening time before a graceful close, except for the connections that an edit passes on. */
void timekeeping_stop(struct runner *runner);
/* Returns the wall-clock time for the next call into the engine, after applying any clock step and listening change.
 * This can produce outputs, so runner_batch_end must follow. */
uint64_t timekeeping_read(struct runner *runner);
/* Like timekeeping_read, but also records an input, an answered ping or a disconnect. */
uint64_t timekeeping_observe(struct channel *channel, enum pipeline_listening state);
void timekeeping_on_partitions(void *self,
                               struct partition_report report); /* Implements connection_events.on_partitions. */
/* Returns the engine's current wall-clock time without side effects. It excludes steps that are not yet applied. */
uint64_t timekeeping_peek(const struct runner *runner);
/* Makes the runner fall behind, and adds the current time to the input queue. */
void timekeeping_queue_clock(struct runner *runner);
/* False if no record may be broadcast now. The engine must not change within a message or during a pause, but the input
 * queue can. */
bool timekeeping_accepts_changes(const struct runner *runner);
