/* The actions that wait until their input is committed. The feed owns the queue. An action borrows its channel until it
 * has run or deferred_forget has dropped it. Data thread only. */
#pragma once

#include "worker/runtime/runner.h"

struct deferred_queue {
    struct bytes_buffer actions;
    size_t from;
    uint32_t count;
    uint64_t committed; /* The number of committed records. */
    bool was_full;
};

/* These queue an action until all records so far are committed. They require replication_is_deferring. */
void defer_outputs(struct channel *channel, uint64_t count); /* Applies to the newest outputs of the queue. */
void defer_commit(struct channel *channel, uint64_t number);
void defer_ack(struct channel *channel, uint64_t ack, bool is_duplicate);
void defer_unmute(struct channel *channel);
void defer_queued_outputs(struct runner *runner); /* Delays unsent outputs until the current records commit. */
void defer_start(struct channel *source); /* Sets is_start_committed of a member. */
bool deferred_has_capacity(struct deferred_queue *queue);
/* Runs the actions that depend only on the first `count` records. Returns true if there may have been any. */
bool deferred_release(struct feed *feed, uint64_t count);
/* True if a record that concerns the runner awaits a standby's acknowledgement or a pending sync. */
bool runner_has_unacked(const struct runner *runner);
bool runner_is_committed(const struct runner *runner); /* True if none of its effects waits for a commit. */

/* Drops the actions of the member's channels. Of `keep`, which may be NULL, it drops only the outputs. */
void deferred_forget(struct member *member, const struct runner *keep);
bool deferred_regained_capacity(struct deferred_queue *queue); /* True once after the queue was full. */
/* Drops the actions of the previous runner, and defers all unsent outputs until the records so far are committed. */
void deferred_continue(struct runner *runner);
void runner_forget_deferred(const struct runner *runner); /* For a member that has closed. Its outputs stay queued. */
void deferred_close(struct runner *runner);
