/* A replicated log of opaque commands (Raft: Ongaro, "Consensus: Bridging Theory and Practice", 2014) over libraft and libuv.
 * It knows nothing of workers or pipelines. Everything of libraft stays in this folder. */
#pragma once

#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "common/base/bytes.h"
#include "common/base/err.h"
#include "common/base/limits.h"
#include "common/base/text.h"
#include "raft/status.h"

struct replog;                                                         /* opaque: fields live in replog.c */

struct replog_machine {                                                /* borrowed until on_closed */
    void *self;
    /* Borrows command; same order on every node. The result (0 or an enum err, by the machine's own rules) reaches only the
     * proposer's done callback; it must be the same on every node. */
    int (*apply)(void *self, uint64_t index, struct bytes command);
    /* Caller owns *out. Runs in a copy of the process, with nothing but its memory: what it changes is lost. */
    MUST_CHECK int (*snapshot)(void *self, struct bytes_buffer *out);
    MUST_CHECK int (*restore)(void *self, struct bytes snapshot);      /* ERR_CORRUPT leaves self untouched */
};

struct replog_peer {
    uint32_t id;                         /* from 1 */
    const char *address;                 /* "host:port" of the Raft port, numeric or a name; "" in a group of one */
};

#define REPLOG_KEYS_MAX 8u
struct replog_key {                      /* of the cluster: who has it is a member. Both parts are made from the secret */
    uint8_t name[8];                     /* public: which one it is */
    uint8_t key[32];
};

/* Seconds of the last operations for the histograms: fsync (entries handed to the disk until they are on it, the wait for entries in
 * front of them included), commit (proposed to applied), apply. Each may be NULL. */
struct replog_observer {
    void *self;
    void (*on_fsync)(void *self, double seconds);
    void (*on_commit)(void *self, double seconds);
    void (*on_apply)(void *self, double seconds);
};

struct replog_options {
    uint32_t id;                         /* own id */
    /* The members as far as they are known, own one included. On an empty directory the first of them begins the group, when all others have
     * said that they belong to none; else it, and all others, are taken in. One alone is a group of one. */
    const struct replog_peer *peers;
    size_t peers_count;
    bool is_joining;                     /* begins no group: waits until it is taken into one */
    const char *bind;                    /* "address:port" to listen on, from when there is a second member */
    const struct replog_key *keys;       /* at least one, but for a group of one; the first is shown, each is accepted */
    unsigned keys_count;
    const char *directory;               /* made if missing; locked; NULL: memory only (a directory of its own in /dev/shm or /tmp) */
    uint32_t heartbeat_ms;
    uint32_t election_ms;
    uint32_t snapshot_threshold;         /* entries between snapshots; 0: default */
    uint32_t log_file_bytes;             /* 0: default */
    uint32_t check_ms;                   /* between two files of the log or snapshots that are read once more; 0: default */
    uint64_t seed;
    /* apply and restore may run inside replog_open already. machine.self goes to the callbacks below. */
    struct replog_machine machine;
    struct replog_observer observer;
    /* Role, leader or term changed; called on the loop, after the change. A leader is announced only when its barrier is committed
     * and applied: from then on it may serve. May be NULL. */
    void (*on_change)(void *self);
    /* Entries were applied (after one or more machine.apply). May be NULL. */
    void (*on_applied)(void *self);
    /* The process of another member has ended: its connection closed, or was never made, and its port refuses a new one. Said again
     * while that lasts. May be NULL. */
    void (*on_peer_gone)(void *self, uint32_t id);
    /* The log cannot go on (disk error, corruption): the process must end, without replog_close, which may never be done then.
     * `what` is a sentence. */
    void (*on_fatal)(void *self, const char *what);                    /* NULL: the process is aborted */
};

/* 0 or an error with a sentence in *why (caller owns): damaged or foreign directory, port in use. The caller owns *out.
 * After an error the loop must still run for the handles made so far, until it is idle or the process ends.
 * Ignores SIGPIPE for the process. */
MUST_CHECK int replog_open(struct replog **out, uv_loop_t *loop, const struct replog_options *options, struct text_builder *why);

/* Copies command. ERR_TOO_BIG above LIMIT_COMMAND_BYTES_MAX, ERR_NOT_LEADER, ERR_CLOSED: then done never runs. Otherwise done
 * runs once, on the loop, never inside this call. */
MUST_CHECK int replog_propose(struct replog *log, struct bytes command, uint32_t timeout_ms, replog_done_fn done, void *arg);
/* done(0) when everything committed before this call is applied here and we were still leader: a linearizable read may follow. NULL: nobody
 * waits. */
MUST_CHECK int replog_barrier(struct replog *log, uint32_t timeout_ms, replog_done_fn done, void *arg);

void replog_status(const struct replog *log, struct replog_status *out);
struct replog_member {
    uint32_t id;
    const char *address;                 /* copied; "host:port" of its Raft port, or NULL */
    bool is_removed;                     /* it is to leave, or has left */
    bool is_spare;                       /* it is to copy the log and not to vote, if it does not vote already */
};
/* Who should be in the group: whoever leads brings it there, one change at a time. Those who are in it and not named here stay. */
void replog_want_members(struct replog *log, const struct replog_member *members, size_t count);
/* Opens the Raft port if it is not open yet, because somebody is to come. ERR_IO, ERR_INVALID with a sentence. */
MUST_CHECK int replog_listen(struct replog *log, struct text_builder *why);
size_t replog_peers(const struct replog *log, struct replog_peer_status *out, size_t out_max);
/* From now on these. Connections that were made with others end. */
void replog_set_keys(struct replog *log, const struct replog_key *keys, unsigned count);
/* Hands leadership to `to_id` (0: the follower that is furthest). done(0) when somebody else leads, ERR_TIMEOUT, ERR_NOT_LEADER,
 * ERR_BUSY (one is under way), ERR_INVALID (no such voter). NULL: nobody waits. Meanwhile proposals are refused with ERR_NOT_LEADER. */
void replog_transfer(struct replog *log, uint32_t to_id, uint32_t timeout_ms, replog_done_fn done, void *arg);

/* When most members of a group are gone for good: makes the node whose data directory this is a group of its own, with the entries that it has,
 * up to *index of *term. `address` is that of its Raft port; NULL: only looks. *damage gets a sentence if it has lost what it had acknowledged.
 * The others must come back empty. ERR_BUSY, ERR_NOT_FOUND, ERR_OBSOLETE, ERR_CORRUPT, ERR_IO. */
MUST_CHECK int replog_recover(const char *directory, const char *address, uint64_t *index, uint64_t *term, struct text_builder *damage,
                              struct text_builder *why);
/* Makes `directory`, which must be empty or missing, that of node `id`: alone in its group, with `state` (of machine.snapshot) as that after entry
 * `index`. ERR_CONFLICT: somebody has it; ERR_BUSY, ERR_IO. */
MUST_CHECK int replog_begin(const char *directory, uint32_t id, struct bytes state, uint64_t index, struct text_builder *why);
/* Visits the newest snapshot in `directory`, then each command after it, without modifying or locking the directory.
 * `data` is borrowed for the call. If the log is missing or unreadable, nothing is visited; replog_open reports why. */
typedef void (*replog_visit_fn)(void *arg, bool is_snapshot, struct bytes data);
void replog_inspect(const char *directory, replog_visit_fn visit, void *arg);
/* The end of every error message about an obsolete data directory. */
#define REPLOG_OBSOLETE_ADVICE "It was not modified. Use the version that wrote it, or start with an empty --data-dir"
/* The number of the node whose data directory this is; 0: it is new, or not one. */
uint32_t replog_stored_id(const char *directory);

void replog_close(struct replog *log, void (*on_closed)(void *arg), void *arg);    /* NULL log: on_closed at once */
