/* Runs replication_write_snapshot in a forked child, so that the data thread keeps processing while a large state is
 * serialized. Data thread only. */
#pragma once

#include "worker/replication/replication.h"

#define SNAPSHOT_INLINE_BYTES (1u << 20) /* A smaller state takes only a few milliseconds to write or read inline. */

struct fork_snapshot;
struct fork_snapshot_events {
    void *self;
    /* Receives the snapshot as of fork_snapshot_begin, or NULL if the child failed or timed out. The callback may take
     * ownership of the buffer. */
    void (*done)(void *self, struct bytes_buffer *bytes);
    /* Stores the snapshot before `done` is called. Runs on the thread pool. `store` and `drop` may both be NULL. */
    void (*store)(void *target, struct bytes bytes);
    void (*drop)(void *target); /* Frees `target`. Called last, even after a failure or cancellation. */
    void *target;
};

/* Starts a snapshot. If the state is small or the fork fails, it is serialized inline for `store`. Without `store`, the
 * result is then NULL, and the caller should write the snapshot itself. */
struct fork_snapshot *fork_snapshot_begin(struct replication *replication, const struct fork_snapshot_events *events);
/* Kills the child and suppresses the `done` callback. Accepts NULL. */
void fork_snapshot_cancel(struct fork_snapshot *snapshot);
/* Frees a buffer, using the thread pool if it is large. Unmapping 100 MB takes several milliseconds. */
void snapshot_free_async(uv_loop_t *loop, struct bytes_buffer *bytes);
