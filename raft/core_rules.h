/* Enforces Raft rules that libraft 0.15.0 violates, by adjusting the messages and state that libraft sees and the
 * responses that it sends. Loop thread only. References are to Ongaro and Ousterhout, "In Search of an Understandable
 * Consensus Algorithm", 2014.
 *
 * - A node votes once per term. During a leadership transfer, libraft grants a second vote to the chosen successor.
 * - A leader counts replicas only for entries of its own term (figure 8), and commits the highest entry that a majority
 *   has. libraft considers only its newest entry, which a majority never has under steady load.
 * - A follower acknowledges and applies only entries that are known to match the leader's log. libraft acknowledges its
 *   whole log and applies up to the leader's commit index, even if its own entries differ.
 * - Entries covered by a follower's snapshot are committed, so they match the leader's log. libraft cannot compare them
 *   and rejects the request, so a leader with an older snapshot would retry forever.
 * - No entries are accepted while truncated entries are still being written. If the truncated entries were resent,
 *   libraft would acknowledge them before they are on disk.
 * - A non-voter responds to vote requests. The candidate may already have the entry that promotes this node, and may
 *   need its vote.
 * - A rejected pre-vote reports the voter's term if that is higher. libraft echoes the candidate's term. A candidate
 *   with the longest log would never catch up with the term, and no other node can win its vote.
 * - A node starts no election while it installs a snapshot, because it has no usable state.
 * - A node that lost acknowledged entries neither votes nor starts elections until it has received them again. Those
 *   entries may no longer be stored on a majority. */
#pragma once

#include <raft.h>
#include <stdbool.h>

#include "common/base/bytes.h"
#include "raft/vote_file.h"

struct core_rules {
    struct raft *raft; /* borrowed */
    raft_term matched_term; /* The local log matches that of this term's leader up to matched_index. */
    raft_index matched_index;
    raft_index offered_index; /* New matched_index if libraft accepts the current message, or 0. */
    struct log_position confirmed; /* Position reported in the last AppendEntries response. */
    bool is_commit_only; /* The current message only advances the commit index. */
    raft_term own_term; /* Last term in which this node appended entries as leader. */
    raft_index own_index; /* Index of the first entry of own_term. */
    /* Number of appends in flight, and how many of the oldest of them started before a truncation. */
    unsigned appends, truncated_appends;
    raft_index saved_last_stored; /* Real value of raft->last_stored while that field is overridden. */
    bool is_last_stored_overridden;
    struct raft_server *overridden_server; /* This node's configuration entry while its role is overridden to voter. */
    int saved_role;
    bool is_installing; /* A snapshot from the leader is being installed. Ticks are suspended. */
    /* Position acknowledged before the restart but missing from the log. Zero if nothing is missing. */
    struct log_position acknowledged;
};

/* Call these before and after libraft handles a message. core_rules_begin may remove entries from the message. It
 * returns false if the message must be dropped. */
bool core_rules_begin(struct core_rules *rules, struct raft_message *message);
void core_rules_end(struct core_rules *rules);
/* Corrects an outgoing message. Returns false for a redundant response that need not be sent. */
bool core_rules_filter_response(struct core_rules *rules, struct raft_message *message);

void core_rules_append(struct core_rules *rules, unsigned entries_count);
/* Completes an append by calling `cb`. `term` is the term of the last entry written. */
void core_rules_appended(struct core_rules *rules, raft_term term, raft_io_append_cb cb, struct raft_io_append *req);
void core_rules_truncate(struct core_rules *rules);
void core_rules_store(struct core_rules *rules, bool replaces_log);
void core_rules_stored(struct core_rules *rules);

/* Returns the term of an entry, or 0 if the entry is not in the log. */
raft_term core_rules_term_of(const struct raft *raft, raft_index index);
unsigned core_rules_voters(const struct raft *raft);
/* Returns NULL if `id` is not in the configuration. */
struct raft_server *core_rules_server(const struct raft *raft, raft_id id);
raft_id core_rules_leader(const struct raft *raft); /* Returns the leader that this node follows, or 0. */
/* Returns false if this node must not start an election. The caller then stops ticking libraft. */
bool core_rules_may_elect(struct core_rules *rules);

/* Configuration history, used to roll back uncommitted membership changes.
 *
 * A change takes effect when it is appended and must be undone if its entry is replaced (Ongaro's dissertation, section
 * 4.1). libraft 0.15.0 searches its log for the previous configuration and crashes if that entry was compacted. After a
 * restart, it also treats every change as committed. This module keeps the last committed configuration and all later
 * ones, and rolls back before libraft tries to. */
struct core_membership {
    raft_index index; /* Index of the configuration's log entry. */
    struct bytes_buffer configuration; /* Output of configuration_encode. */
};

struct core_members { /* A zeroed struct is empty. */
    struct core_membership *items; /* The last committed configuration, followed by later ones. */
    size_t count;
};

void core_members_free(struct core_members *members);
/* Builds the history from the snapshot and entries loaded from disk. */
void core_members_load(struct core_members *members, const struct raft_snapshot *snapshot, raft_index start_index,
                       const struct raft_entry *entries, size_t count);
/* Marks the latest configuration as uncommitted if necessary. Call after libraft has loaded the log and before it
 * starts. */
void core_members_start(const struct core_members *members, struct raft *raft);
/* Records any configuration changes in `entries`, which start at `index`. */
void core_members_append(struct core_members *members, const struct raft *raft, raft_index index,
                         const struct raft_entry *entries, unsigned count);
/* Resets the history when a snapshot from the leader replaces the log. Also clears any pending membership change.
 * libraft would otherwise wait for it forever and, as leader, reject further changes. */
void core_members_replace(struct core_members *members, struct raft *raft, const struct raft_snapshot *snapshot);
/* Rolls back an uncommitted membership change if `args` replaces its entry. Call before libraft handles the message. */
void core_members_receive(struct core_members *members, struct raft *raft, const struct raft_append_entries *args);
