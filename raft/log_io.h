/* Implements libraft's `struct raft_io` on top of log_store. All functions and callbacks run on the loop thread.
 *
 * Storage guarantees:
 * - Appends complete in order, each after all earlier ones are on disk. They are never cancelled.
 * - The libuv thread pool writes one batch at a time. Appends queued in the meantime form the next batch.
 * - If a write fails, all later writes fail too. No more messages are sent or received, and the owner is notified once.
 *   libraft itself would continue.
 *
 * Additions to libraft 0.15.0:
 * - The clock can be advanced to start an election immediately.
 * - The owner is notified after every call that may have changed libraft's state.
 * - Sending never fails synchronously, because libraft would double-free memory or shut down.
 * - The rules in core_rules.h are enforced.
 * - The election timeout is extended if the disk is too slow to store votes in time.
 * - The first late tick is skipped, so that queued messages are read before a peer times out. */
#pragma once

#include <raft.h>
#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "common/base/text.h"

struct log_io;

struct log_io_options { /* All callbacks except `send` and `on_damage` may be NULL. */
    uv_loop_t *loop; /* borrowed */
    const char *directory; /* borrowed for the call */
    bool is_new; /* An empty directory is expected and does not indicate data loss. */
    bool has_others; /* Other members are configured, even if a damaged log lists only this node. */
    uint64_t file_bytes; /* Segment size, or 0 for LOG_FILE_BYTES. */
    uint32_t check_ms; /* Interval between background checks of closed segments and snapshots. */
    uint64_t seed;
    void *self;
    /* Sends a message and calls req->cb after this call has returned. Returns false if sending is impossible, in which
     * case it does not call req->cb. */
    bool (*send)(void *self, struct raft_io_send *req, const struct raft_message *message);
    /* Called before libraft handles a message. Return true to consume the message, which must then have no payload. */
    bool (*on_message)(void *self, const struct raft_message *message);
    void (*on_step)(void *self); /* Called after libraft returns and its state may have changed. */
    void (*on_fail)(void *self); /* Called once, on a fatal error. See log_io_failure for the message. */
    /* Reports the latency of an append, from submission until the entries are on disk. */
    void (*on_written)(void *self, double seconds);
    /* Called when the next segment or a snapshot cannot be written because the disk is full or failing. The active
     * segment is still usable. Called with a NULL `why` when preallocation succeeds again. */
    void (*on_disk_pressure)(void *self, const char *why);
    /* Called when a segment or snapshot is found damaged. The next applied entry triggers a snapshot that replaces the
     * file. Called with NULL once the repair is verified. */
    void (*on_damage)(void *self, const char *reason);
};

/* Returns 0, or ERR_IO with a message in *why. Free *out with log_io_free. */
MUST_CHECK int log_io_open(struct log_io **out, const struct log_io_options *options, struct text_builder *why);
/* Returns the interface to pass to raft_init. It is owned by `log`. */
struct raft_io *log_io_raft_io(struct log_io *log);
/* Delivers a message from another member and takes ownership of its payload. */
void log_io_receive(struct log_io *log, struct raft_message *message);
/* Sends a message through the same path as libraft's own messages. */
void log_io_send(struct log_io *log, struct raft_io_send *req, const struct raft_message *message, raft_io_send_cb cb);
/* Advances the clock past the election timeout and ticks libraft, which starts an election. With `is_muted`, no vote
 * requests are sent. The node then only drops its leader, which allows it to grant votes. */
void log_io_expire(struct log_io *log, bool is_muted);
void log_io_step(struct log_io *log); /* Runs the on_step callback. Call after changing libraft's state directly. */
bool log_io_may_elect(struct log_io *log);
bool log_io_is_late(const struct log_io *log); /* True if the last tick was late because the loop stalled. */
/* True if this node has never voted or followed a leader, so it may bootstrap a cluster. Valid after raft_init. */
bool log_io_is_blank(const struct log_io *log);
/* True from the detection of a damaged file until its repair is verified. */
bool log_io_is_damaged(const struct log_io *log);
/* Appends a description of any damage found at startup. Returns false if acknowledged entries were lost. The node does
 * not vote until it has received them again. */
bool log_io_explain(const struct log_io *log, struct text_builder *out);
/* Stops all further appends and messages. Only the first failure reason is recorded. */
void log_io_fail(struct log_io *log, const char *reason);
const char *log_io_failure(const struct log_io *log); /* Returns the failure message, or "" if there is none. */
/* Call after libraft is closed, or if it was never initialized. Accepts NULL. */
void log_io_free(struct log_io *log);
