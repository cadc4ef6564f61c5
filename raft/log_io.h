/* Runs the disk operations of a log_store in the libuv thread pool. All functions and callbacks run on the loop thread.
 *
 * - Appends complete in order, each after all earlier ones are on disk. They are never cancelled.
 * - One batch is written at a time. Appends queued in the meantime form the next batch.
 * - If a write of the log fails, no later append completes.
 * - Closed segments and snapshots are verified in the background. */
#pragma once

#include <raft.h>
#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "common/base/forked_child.h"
#include "common/base/text.h"
#include "raft/log_store.h"

struct log_io;

struct log_io_options { /* No callback runs after log_io_close. */
    uv_loop_t *loop; /* borrowed */
    const char *directory; /* borrowed for the call */
    const char *mirror; /* borrowed for the call. See mirror.h. May be NULL. */
    raft_id id;
    bool is_new; /* An empty directory is expected and does not indicate data loss. */
    uint64_t file_bytes; /* Segment size, or 0 for LOG_FILE_BYTES. */
    uint32_t check_ms; /* Interval between background checks of closed segments and snapshots. */
    uint64_t seed;
    void *self;
    /* Reports that the oldest `count` appends are on disk. `index` is the last entry of the newest of them. */
    void (*on_appended)(void *self, unsigned count, raft_index index);
    /* Reports the latency of an append, from submission until the entries are on disk. */
    void (*on_written)(void *self, double seconds);
    /* Completes log_io_store_snapshot with 0, ERR_IO, or ERR_CLOSED if the child died. The snapshot is borrowed. */
    void (*on_snapshot_stored)(void *self, const struct raft_snapshot *snapshot, unsigned trailing, int status);
    void (*on_fail)(void *self, const char *reason); /* The log cannot be written any more. */
    /* Called when the next segment or a snapshot cannot be written because the disk is full or failing. The active
     * segment is still usable. Called with a NULL `why` when preallocation succeeds again. */
    void (*on_disk_pressure)(void *self, const char *why);
    /* Called when a segment or snapshot is found damaged. The next snapshot replaces the file. Called with NULL once
     * the repair is verified. */
    void (*on_damage)(void *self, const char *reason);
};

/* Opens the store. Returns 0, or ERR_IO or ERR_CORRUPT with a message in *why. */
MUST_CHECK int log_io_open(struct log_io **out, const struct log_io_options *options, struct text_builder *why);
/* Returns the store, which must be loaded before log_io_start. Afterwards the writer thread owns its `log` field. */
struct log_store *log_io_store(struct log_io *log);
void log_io_start(struct log_io *log);
/* Waits for the background tasks and frees the log. */
void log_io_close(struct log_io *log, void (*on_closed)(void *arg), void *arg);

/* Writes a copy of the entries, which replace all entries after `before`. */
void log_io_append(struct log_io *log, struct entry_position before, const struct raft_entry *entries, unsigned count);
/* Takes a snapshot and stores it, one at a time. If `child` is running, it supplies the data. The log keeps at least
 * `trailing` entries that the snapshot covers. If `trailing` is 0, the snapshot replaces the whole log, and a failure
 * is reported through on_fail instead. */
void log_io_store_snapshot(struct log_io *log, struct raft_snapshot *snapshot, struct forked_child child,
                           unsigned trailing);
/* Reads the newest snapshot. `done` takes it, or receives NULL if there is none. It also runs while closing. */
void log_io_read_snapshot(struct log_io *log, void (*done)(void *arg, struct raft_snapshot *snapshot), void *arg);

/* A file is DAMAGED until a snapshot replaces it, and REPLACED until the remaining files are verified. */
enum log_io_health { LOG_IO_INTACT, LOG_IO_DAMAGED, LOG_IO_REPLACED };
enum log_io_health log_io_health(const struct log_io *log);
