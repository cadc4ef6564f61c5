/* A replicated log of opaque commands, built on libraft and libuv. The algorithm is Raft (Ongaro, "Consensus: Bridging
 * Theory and Practice", 2014).
 *
 * Unless noted otherwise, all functions and callbacks run on the loop thread. Functions that take `why` append an error
 * message to it on failure. */
#pragma once

#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "common/base/bytes.h"
#include "common/base/err.h"
#include "common/base/limits.h"
#include "common/base/text.h"
#include "common/net/tls.h"
#include "raft/status.h"

struct replog;

struct replog_machine { /* The replicated state machine. `self` must stay valid until on_closed runs. */
    void *self;
    /* Applies a command, which is borrowed for the call. All nodes apply commands in the same order and must return the
     * same result, either 0 or an enum err. The result is passed to the proposer's `done` callback. */
    int (*apply)(void *self, uint64_t index, struct bytes command);
    /* Serializes the state into *out, which the caller owns. Normally runs in a forked child, so it may only use memory
     * and its changes are discarded. */
    MUST_CHECK int (*snapshot)(void *self, struct bytes_buffer *out);
    /* Replaces the state with a snapshot. On ERR_CORRUPT, the state must be unchanged. */
    MUST_CHECK int (*restore)(void *self, struct bytes snapshot);
};

struct replog_peer {
    uint32_t id; /* Node number, starting at 1. */
    const char *address; /* Raft address as "host:port". May be "" in a single-node cluster. */
};

/* Optional callbacks for latency histograms. on_fsync measures from the submission of entries until they are on disk,
 * including queueing. on_commit measures from proposal until the command is applied. on_apply measures the apply
 * call. */
struct replog_observer {
    void *self;
    void (*on_fsync)(void *self, double seconds);
    void (*on_commit)(void *self, double seconds);
    void (*on_apply)(void *self, double seconds);
};

/* Returns the borrowed context with the certificate and CA for a new connection. Both sides must then present a
 * certificate, which replaces the pre-shared key as proof. Returns NULL to use the key. */
typedef struct tls_context *(*replog_certificates_fn)(void *self, bool is_server);

struct replog_options {
    uint32_t id; /* This node's number. */
    /* The known members, including this node. If the directory is empty, the member with the lowest number bootstraps
     * the cluster once all others report that they belong to no cluster. If a cluster already exists, its leader adds
     * the new nodes. */
    const struct replog_peer *peers;
    size_t peers_count;
    bool is_joining; /* Never bootstrap. Wait to be added to an existing cluster. */
    const char *bind; /* "address:port" to listen on once there is a second member. */
    /* At least one key. Outgoing connections try the first key first. Incoming connections may use any of them. */
    const struct tls_keys *keys;
    replog_certificates_fn certificates; /* Receives machine.self. May be NULL. */
    /* Data directory, which is created if missing and then locked. NULL selects a temporary directory in /dev/shm or
     * /tmp. */
    const char *directory;
    uint32_t heartbeat_ms;
    uint32_t election_ms;
    uint32_t snapshot_threshold; /* Entries between snapshots, or 0 for the default. */
    uint32_t log_file_bytes; /* Segment size, or 0 for the default. */
    uint32_t check_ms; /* Interval between background file checks, or 0 for the default. */
    uint64_t seed;
    /* `apply` and `restore` may be called during replog_open. machine.self is also passed to the callbacks below. */
    struct replog_machine machine;
    struct replog_observer observer;
    /* Called after the role, leader or term has changed. This node is reported as leader only after its barrier is
     * applied, when it is ready to serve requests. May be NULL. */
    void (*on_change)(void *self);
    /* Called after one or more entries have been applied. May be NULL. */
    void (*on_applied)(void *self);
    /* Called when another member's process appears to have exited because its port refuses connections. Repeats while
     * the member is down. May be NULL. */
    void (*on_peer_gone)(void *self, uint32_t id);
    struct net_loop *audit_loop; /* The argument of audit_log for refused clients. */
    /* Called with an error message after a disk error or corruption. The process must exit without calling
     * replog_close, which might never complete. If NULL, the process aborts. */
    void (*on_fatal)(void *self, const char *reason);
};

/* Opens the log. The caller owns *out. Returns ERR_CORRUPT if the directory is damaged or is a copy. Also fails if it
 * belongs to another node, or the port is in use. After a failure, keep running the loop so that its handles can close,
 * or exit. Sets SIGPIPE to ignored for the whole process. */
MUST_CHECK int replog_open(struct replog **out, uv_loop_t *loop, const struct replog_options *options,
                           struct text_builder *why);

/* Proposes a copy of `command`. If this returns 0, `done` runs exactly once, after the call has returned. Otherwise
 * `done` never runs. Errors include ERR_NOT_LEADER, ERR_CLOSED, and ERR_TOO_BIG above LIMIT_COMMAND_BYTES_MAX. */
MUST_CHECK int replog_propose(struct replog *log, struct bytes command, uint32_t timeout_ms, replog_done_fn done,
                              void *arg);
/* Confirms leadership and waits until all previously committed entries are applied locally. A read is linearizable once
 * `done` reports status 0. `done` may be NULL. Returns 0, ERR_NOT_LEADER or ERR_CLOSED. */
MUST_CHECK int replog_barrier(struct replog *log, uint32_t timeout_ms, replog_done_fn done, void *arg);

void replog_status(const struct replog *log, struct replog_status *out);
struct replog_member {
    uint32_t id;
    const char *address; /* Raft address as "host:port", or NULL. The string is copied. */
    bool is_removed; /* The member should be removed, or has been removed. */
    bool is_spare; /* Replicate to the member but do not promote it. An existing voter is not demoted. */
};
/* Sets the desired membership, which the leader applies one change at a time. Existing members that are not listed stay
 * in the cluster. */
void replog_set_desired_members(struct replog *log, const struct replog_member *members, size_t count);
/* Opens the Raft port, if necessary, so that another node can join. Returns 0, ERR_IO or ERR_INVALID. */
MUST_CHECK int replog_listen(struct replog *log, struct text_builder *why);
/* Stores the status of up to `out_max` other members and returns their count. */
size_t replog_peers(const struct replog *log, struct replog_peer_status *out, size_t out_max);
/* Returns false if a desired member's last greeting shows that it does not support `format`. */
bool replog_peers_support(const struct replog *log, uint32_t format);
/* Call when the applied state has `format`. From then on, peers that do not support it are refused, and so are such
 * versions when they open the directory. A lower format has no effect. Blocks while it rewrites the directory's marker.
 * After ERR_IO, the log remains usable, and the next call tries again. */
MUST_CHECK int replog_raise_format(struct replog *log, uint32_t format, struct text_builder *why);
/* Replaces the pre-shared keys and closes connections that use a removed key. */
void replog_set_keys(struct replog *log, const struct tls_keys *keys);
/* Transfers leadership to `to_id`, or to the most up-to-date follower if `to_id` is 0. During the transfer, proposals
 * fail with ERR_NOT_LEADER.
 *
 * `done` may be NULL. It receives 0 once another node leads, or ERR_TIMEOUT, ERR_NOT_LEADER, ERR_BUSY (a transfer is in
 * progress) or ERR_INVALID (no such voter). */
void replog_transfer(struct replog *log, uint32_t to_id, uint32_t timeout_ms, replog_done_fn done, void *arg);

struct replog_inspection { /* What a stopped node has stored. */
    uint32_t id;
    uint32_t members; /* The size of the cluster, or 0 if damage hides it. */
    uint64_t index, term; /* The last entry before any damage. */
    uint64_t later_count, lost_count; /* The entries known to follow it, and the unreadable ones among them. */
    bool is_complete; /* No acknowledged entry can be missing. */
    struct text_builder damage; /* Empty if no file is damaged. The caller must free it, even after a failure. */
};
/* Reads the directory of a stopped node without changing it. Passes all readable entries to `machine`, whether or not
 * they were committed. In a single-node cluster, this includes those after a gap. `machine` may be NULL. Returns 0,
 * ERR_BUSY, ERR_NOT_FOUND, ERR_CORRUPT, ERR_IO or an error of replog_check_format. */
MUST_CHECK int replog_inspect(const char *directory, const struct replog_machine *machine,
                              struct replog_inspection *out, struct text_builder *why);
/* Turns a stopped node into a single-node cluster with the Raft address `address`. Other nodes must rejoin with empty
 * directories. Unless `state` is empty, it replaces the readable entries as in replog_create. The previous files are
 * kept in the folders *.old-TIME. Returns the errors of replog_inspect. */
MUST_CHECK int replog_recover(const char *directory, const char *address, struct bytes state, uint64_t index,
                              struct text_builder *why);
/* Initializes an empty or missing directory as a single-node cluster for node `id`. `state` is the output of
 * machine.snapshot in the given format, and becomes the snapshot at `index`. Returns 0, ERR_BUSY, ERR_IO, or
 * ERR_CONFLICT if the directory is not empty. */
MUST_CHECK int replog_create(const char *directory, uint32_t id, uint32_t format, struct bytes state, uint64_t index,
                             struct text_builder *why);
/* Returns the number of the node that owns `directory`, or 0 if it is unused or not a data directory. */
uint32_t replog_stored_id(const char *directory);
/* Returns true if replog_open refuses `directory` because it is a copy. */
bool replog_needs_recovery(const char *directory);
/* Returns ERR_OBSOLETE if `directory` has a log of a format below CONTROL_FORMAT_OLDEST, or ERR_UNSUPPORTED for one
 * above CONTROL_FORMAT, and appends a message to *why. Such a log cannot be opened or recovered. Otherwise returns 0.
 */
MUST_CHECK int replog_check_format(const char *directory, struct text_builder *why);

/* Closes and frees the log asynchronously. If `log` is NULL, calls on_closed immediately. */
void replog_close(struct replog *log, void (*on_closed)(void *arg), void *arg);
