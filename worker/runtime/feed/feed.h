/* A feed is the part of a pipeline that outlives its versions: the input log with its journal and standby, and the
 * inputs that wait for the engine (docs/internals/adr/0018-edits-are-log-records.md). One instance at a time runs on
 * a feed. An edit or a takeover replaces that instance, and the feed continues.
 *
 * In a shared feed, that instance is the carrier, and the pipelines are its members
 * (docs/internals/adr/0019-shared-feeds.md). The feed keeps the last instance of each member, open or not, because that
 * instance has the member's state. A member does not keep its feed alive, so it must close before its carrier.
 *
 * Every instance is built with a feed of its own, which it gives up if it joins another. A feed belongs to the thread
 * that runs its instance. */
#pragma once

#include "worker/runtime/runner.h"

/* The instances of a feed have a reference each. These two functions are thread-safe. */
struct feed *feed_retain(struct feed *feed);
void feed_release(struct feed *feed); /* The last release requires that the log is closed or was never opened. */

struct replication *feed_replication(const struct feed *feed);
/* Returns the instance that the log has most recently started. NULL until a standby has received a program. */
struct instance *feed_instance(const struct feed *feed);
/* True if `next` may join the feed, because it stores its state in the same way. Thread-safe. */
bool feed_fits(const struct feed *feed, const struct instance *next);
/* Prepares an instance that has no state for instance_edit or instance_promote. Thread-safe. */
void feed_join(struct feed *feed, struct instance *next);

/* Like instance_write_state and instance_read_state, but these include the members of a carrier. Reading also queues
 * `removed` for the saved alarms that the instance does not continue. */
void feed_write_state(const struct instance *instance, struct bytes_buffer *out);
MUST_CHECK int feed_read_state(struct instance *instance, struct bytes in, struct text_builder *reset_streams);
void feed_import_share(struct instance *instance, struct bytes snapshot); /* Likewise, for reshard_import. */

/* ---- Following a log. The feed then builds its instances from the programs in the log. ---- */

struct standby_failure_events {
    /* Runs on the data thread. `status` is STANDBY_DISK_FAILED or STANDBY_BUFFER_FULL. May be NULL. */
    void (*on_failed)(void *self, enum replication_status status);
    void *self;
};
/* Prepares the feed of `assigned` to be a standby, and returns a new reference to it. The feed no longer refers to that
 * instance, which can join it again for a takeover. */
struct feed *feed_follow(struct instance *assigned, struct data_thread *thread, struct standby_failure_events events);
void feed_stop_following(struct feed *feed); /* Ends the calls of `events`. */
/* Creates a feed for the replay of a journal with this program. `environment` supplies everything but the assignment.
 * On error, *why contains a message. */
MUST_CHECK int feed_create_replay(struct feed **out, struct instance_spec environment, struct bytes program,
                                  struct text_builder *why);
/* Frees the instance of a feed that followed a log, and releases the feed. */
void feed_discard(struct feed *feed);

/* ---- Replacing the instance. Data thread only, after feed_join. ---- */

/* Replaces the feed's open instance with `next`. The previous instance closes the connections that `next` cannot use,
 * and then sends REPORT_REPLACED and REPORT_CLOSED. `next` opens its other connections in instance_connect. */
void instance_edit(struct instance *next);
/* Like instance_open, but continues from the state of a standby whose link is closed. */
void instance_promote(struct instance *next);
/* Like instance_open, for a member. It continues from the state that the feed has for its pipeline id, if any. */
void instance_open_member(struct instance *next);
/* Replaces instance_handoff.members of an open carrier. */
void instance_set_members(struct instance *carrier, struct text ids);
/* Call on the control loop for REPORT_REPLACED, before the instance is freed or its successor is edited. */
void instance_disown_channels(struct instance *replaced);
