/* A feed is the part of a pipeline that outlives its versions: the input log with its journal and standby, and the
 * inputs that wait for the engine (docs/internals/feeds.md). One runner at a time runs on
 * a feed. An edit or a takeover replaces that runner, and the feed continues.
 *
 * In a shared feed, that runner is the carrier, and the pipelines are its members
 * (docs/internals/feeds.md). The feed keeps the last runner of each member, open or not, because that
 * runner has the member's state. A member does not keep its feed alive, so it must close before its carrier.
 *
 * Every runner is built with a feed of its own, which it gives up if it joins another. A feed belongs to the thread
 * that runs its runner. */
#pragma once

#include "worker/runtime/runner.h"

/* The runners of a feed have a reference each. These two functions are thread-safe. */
struct feed *feed_retain(struct feed *feed);
void feed_release(struct feed *feed); /* The last release requires that the log is closed or was never opened. */

struct replication *feed_replication(const struct feed *feed);
/* Returns the runner that the log has most recently started. NULL until a standby has received a program. */
struct runner *feed_runner(const struct feed *feed);
/* True if `next` may join the feed, because it stores its state in the same way. Thread-safe. */
bool feed_fits(const struct feed *feed, const struct runner *next);
/* Prepares a runner that has no state for runner_edit or runner_promote. Thread-safe. */
void feed_join(struct feed *feed, struct runner *next);
void feed_keep_input_files(struct feed *feed); /* No file of the input queue is emptied before the next snapshot. */

/* Like runner_write_state and runner_read_state, but these include the members of a carrier. Reading also queues
 * `removed` for the saved alarms that the runner does not continue. */
void feed_write_state(const struct runner *runner, struct bytes_buffer *out);
MUST_CHECK int feed_read_state(struct runner *runner, struct bytes in, struct text_builder *reset_streams);
void feed_import_share(struct runner *runner, struct bytes snapshot); /* Likewise, for reshard_import. */

/* ---- Following a log. The feed then builds its runners from the programs in the log. ---- */

struct standby_failure_events {
    /* Runs on the data thread. `status` is STANDBY_DISK_FAILED or STANDBY_BUFFER_FULL. May be NULL. */
    void (*on_failed)(void *self, enum replication_status status);
    void *self;
};
/* Prepares the feed of `assigned` to be a standby, and returns a new reference to it. The feed no longer refers to that
 * runner, which can join it again for a takeover. */
struct feed *feed_follow(struct runner *assigned, struct data_thread *thread, struct standby_failure_events events);
void feed_stop_following(struct feed *feed); /* Ends the calls of `events`. */
/* Creates a feed for the replay of a journal with this program. `environment` supplies everything but the assignment.
 * On error, *why contains a message. */
MUST_CHECK int feed_create_replay(struct feed **out, struct runner_spec environment, struct bytes program,
                                  struct text_builder *why);
/* Frees the runner of a feed that followed a log, and releases the feed. */
void feed_discard(struct feed *feed);

/* ---- Replacing the runner. Data thread only, after feed_join. ---- */

/* Replaces the feed's open runner with `next`. The previous runner closes the connections that `next` cannot use,
 * and then sends REPORT_REPLACED and REPORT_CLOSED. `next` opens its other connections in runner_connect. */
void runner_edit(struct runner *next);
/* Like runner_open, but continues from the state of a standby whose link is closed. */
void runner_promote(struct runner *next);
/* Like runner_open, for a member. It continues from the state that the feed has for its pipeline id, if any. */
void runner_open_member(struct runner *next);
/* Replaces runner_handoff.members of an open carrier, and applies run_assignment.cleared to its closed members. */
void runner_set_members(struct runner *carrier, struct text ids, struct text cleared);
/* Call on the control loop for REPORT_REPLACED, before the runner is freed or its successor is edited. */
void runner_disown_channels(struct runner *replaced);
