/* The Raft state machine of one node. It drives libraft through raft_step, keeps the entries and the configuration that
 * libraft does not keep, and works around libraft's defects (see README.md). It performs no I/O of its own.
 *
 * Section numbers refer to Ongaro, "Consensus: Bridging Theory and Practice", 2014. */
#pragma once

#include <raft.h>
#include <stdbool.h>
#include <stdint.h>

#include "common/base/limits.h"
#include "raft/log_store.h"

/* The effects of the core. The callbacks run inside core functions and must not call back into the core. */
struct core_io {
    void *self;
    uint64_t (*now_ms)(void *self);
    /* Stores the term and vote durably before it returns. After a failure, `send` must drop all messages. */
    void (*store_vote)(void *self, raft_term term, raft_id vote);
    /* Starts writing borrowed entries, which replace all entries after `before`. Report it with core_appended. */
    void (*append)(void *self, struct entry_position before, const struct raft_entry *entries, unsigned count);
    /* Takes a snapshot from the leader and starts replacing the log with it. Report it with core_installed. */
    void (*install)(void *self, struct raft_snapshot *snapshot);
    /* Sends a borrowed message. InstallSnapshot has only a term. The callback must add the newest snapshot. */
    void (*send)(void *self, const struct raft_message *message);
    void (*on_fatal)(void *self, const char *reason); /* The core must not be used afterwards, except to free it. */
};

struct core_options {
    raft_id id;
    unsigned heartbeat_ms, election_ms;
    unsigned seed;
    /* The last position that this node acknowledged before it restarted. Until the log reaches it again, the node
     * neither votes nor starts an election, because the missing entries may no longer be stored on a majority. */
    struct entry_position acknowledged;
    struct core_io io;
};

struct core_follower { /* The leader's view of another member. */
    uint64_t responded_ms; /* Time of its last response, or 0. */
    bool is_repairing; /* Entries that it lost were resent since the last tick. */
};

struct core { /* A zeroed struct is a node that has not started. */
    /* ---- Other modules may read these fields ---- */
    struct core_options options;
    enum raft_state state;
    raft_term term;
    raft_id vote;
    raft_id leader; /* The leader that this node follows, or 0. */
    uint64_t leader_heard_ms; /* Time of the last message from `leader`. */
    raft_id transferee; /* Target of this leader's leadership transfer, or 0. */
    raft_index barrier_index; /* The entry that this node appended when it last became leader. */
    raft_index commit_index;
    raft_index stored_index; /* The log is on disk up to this index. */
    struct log_content log;
    struct raft_snapshot_metadata snapshot; /* The newest snapshot. Its index is 0 if there is none. */
    bool is_installing; /* `snapshot` came from the leader and is not on disk yet. */
    struct raft_configuration members; /* The newest configuration. It takes effect before it is committed. */
    raft_index members_index;
    uint64_t members_version; /* Incremented whenever `members` is replaced. */

    /* ---- Private ---- */
    struct raft raft;
    uint64_t clock_offset_ms; /* Added to libraft's clock to expire its election timer early. */
    bool is_election_due; /* An election starts when the pending appends complete. */
    bool are_members_committed; /* libraft was notified that `members` is committed. */
    /* Number of appends in flight. The oldest `stale_appends` of them were truncated after `stale_index`. */
    unsigned appends, stale_appends;
    raft_index stale_index;
    struct entry_position confirmed; /* The leader's term and the index in the last successful response to it. */
    bool is_commit_only; /* The message being handled only advances the commit index. */
    struct core_follower followers[LIMIT_RAFT_NODES_MAX + 1];
};

/* Takes the entries of `loaded` and borrows its snapshot. Call core_start next. */
void core_init(struct core *core, const struct core_options *options, const struct log_loaded *loaded);
/* A sole voter becomes leader immediately, unless it has lost entries. */
void core_start(struct core *core);
void core_free(struct core *core);

/* ---- Events ---- */
void core_tick(struct core *core); /* Call once per heartbeat interval. */
void core_receive(struct core *core, struct raft_message *message); /* Takes the payload of a decoded message. */
/* Reports that the oldest `count` appends are on disk. `index` is the last entry of the newest of them. */
void core_appended(struct core *core, unsigned count, raft_index index);
void core_installed(struct core *core);
/* Reports that a snapshot of this node is on disk, and frees all but `trailing` of the entries that it covers. */
void core_compact(struct core *core, const struct raft_snapshot *snapshot, unsigned trailing);

/* ---- Requests ---- */
/* Appends a copy of `payload` at core_last_index. Requires core_can_submit. */
void core_submit(struct core *core, enum raft_entry_type type, struct bytes payload);
void core_submit_barrier(struct core *core);
/* Starts a leadership transfer, to any voter if `to` is 0. Returns false if there is no such voter. */
bool core_transfer(struct core *core, raft_id to);
/* Stops following the current leader until its next message. A node that follows a leader refuses to vote. */
void core_dismiss_leader(struct core *core);
/* Expires the election timer, unless this node leads. The pre-vote still protects a healthy leader. */
void core_campaign(struct core *core);
void core_set_election_timeout(struct core *core, unsigned election_ms);

/* ---- Queries ---- */
static inline bool core_can_submit(const struct core *core)
{
    return core->state == RAFT_LEADER && core->transferee == 0;
}
static inline raft_index core_last_index(const struct core *core)
{
    return core->log.before.index + core->log.count;
}
/* Returns 0 unless the entry is in the log or directly precedes it. */
raft_term core_term_at(const struct core *core, raft_index index);
const struct raft_entry *core_entry_at(const struct core *core, raft_index index); /* The entry must be in the log. */
/* Returns the metadata of a snapshot at `index`, which must be in the log. The caller closes its configuration. */
struct raft_snapshot_metadata core_metadata_at(const struct core *core, raft_index index);
raft_index core_match_index(const struct core *core, raft_id id); /* Returns 0 unless this node leads. */
const struct raft_server *core_server(const struct core *core, raft_id id); /* Returns NULL for a non-member. */
bool core_is_voter(const struct core *core, raft_id id);
unsigned core_voters(const struct core *core);
