/* Rules of Raft that the core of libraft 0.15.0 breaks, kept from outside: what it is shown, and what its answers say.
 *  - One vote a term. While leadership is being handed over the core gives a second one to the chosen successor.
 *  - A leader commits by counting copies of entries of its own term only (Raft, figure 8), and whatever a majority has, not just its
 *    newest entry, which under steady load a majority never has.
 *  - A follower confirms what it compared. The core confirms the end of its own log, foreign entries included; and it applies as
 *    far as the leader has committed, though its own entries there may be others.
 *  - What a follower's snapshot holds was committed, so the leader has it, too. The core finds nothing there to compare with and refuses: a
 *    leader whose own snapshot is older would try the same for ever.
 *  - Entries that were cut off while they were being written and come back would be confirmed unwritten: they wait.
 *  - Who does not vote yet answers all the same who asks for its vote: whoever asks may have the entry that makes it a voter, and need it.
 *  - While a snapshot replaces the log there is no state to lead with: no elections.
 *  - Who has lost entries that it had acknowledged follows, but neither votes nor asks for votes until it has them again: a majority that
 *    it was part of may no longer be one. */
#pragma once

#include <raft.h>
#include <stdbool.h>

#include "common/base/bytes.h"
#include "raft/vote_file.h"

struct core_rules {
    struct raft *raft;                   /* borrowed */
    raft_term matched_term;              /* our log is the leader's of this term up to matched_index */
    raft_index matched_index;
    raft_index offered_index;            /* what it would be if the message that the core handles now is accepted; 0: none */
    struct log_position confirmed;       /* what our last answer said */
    bool is_news;                        /* the message that the core handles now only says that more is committed */
    raft_term own_term;                  /* the last one in which we led and wrote */
    raft_index own_index;                /* our first entry of it */
    unsigned appends, cut_appends;       /* being written; how many of these, the oldest, hold entries that were cut off meanwhile */
    raft_index true_stored;              /* the core's last_stored, while it is shown another */
    bool is_showing_other;
    struct raft_server *shown_voter;     /* ourselves, while the core is shown a voter */
    int true_role;
    bool is_installing;                  /* the leader's snapshot replaces our log; no ticks meanwhile */
    struct log_position acknowledged;    /* before this start, and not yet there again; 0: all is there */
};

/* Around the core's handling of a message. begin may shorten the message; false: the core must not see it. */
bool core_rules_begin(struct core_rules *rules, struct raft_message *message);
void core_rules_end(struct core_rules *rules);
/* What the core is about to send. false: the leader does not wait for it, for it says nothing new. */
bool core_rules_answer(struct core_rules *rules, struct raft_message *message);

void core_rules_append(struct core_rules *rules, unsigned entries_count);
/* Calls `cb`: entries up to one of `term` are on disk. */
void core_rules_appended(struct core_rules *rules, raft_term term, raft_io_append_cb cb, struct raft_io_append *req);
void core_rules_truncate(struct core_rules *rules);
void core_rules_store(struct core_rules *rules, bool replaces_log);
void core_rules_stored(struct core_rules *rules);

raft_term core_rules_term_of(const struct raft *raft, raft_index index);       /* 0: not in the log any more, or not yet */
unsigned core_rules_voters(const struct raft *raft);
struct raft_server *core_rules_server(const struct raft *raft, raft_id id);    /* NULL: not in the configuration */
raft_id core_rules_leader(const struct raft *raft);                            /* whom it follows; 0: nobody */
/* No ticks for a follower: without them it never asks for votes. */
bool core_rules_may_elect(struct core_rules *rules);

/* What the core of libraft 0.15.0 forgets about members. A change of members counts from when it is written, and must be undone when its entry
 * turns out not to be committed (Raft, section 4.1). The core looks for what was before in its log, where that may be compacted (it crashes),
 * and after a restart it takes any change for a committed one (it stays with members that never were). So this keeps the last committed
 * configuration and those behind it, and undoes a change before the core notices. */
struct core_membership {
    raft_index index;                    /* of its entry */
    struct bytes_buffer configuration;   /* encoded */
};

struct core_members {                    /* zeroed is empty */
    struct core_membership *items;       /* the last committed one, then those behind it */
    size_t count;
};

void core_members_free(struct core_members *members);
/* What the io has loaded. */
void core_members_load(struct core_members *members, const struct raft_snapshot *snapshot, raft_index start_index, const struct raft_entry *entries,
                       size_t count);
/* The core has read the same and is about to start. */
void core_members_start(const struct core_members *members, struct raft *raft);
/* Entries are written from `index` on. */
void core_members_append(struct core_members *members, const struct raft *raft, raft_index index, const struct raft_entry *entries, unsigned count);
/* A snapshot of the leader replaces the log, and with it any change of members that is under way. The core would wait for that for ever, and refuse all
 * others once it leads. */
void core_members_replace(struct core_members *members, struct raft *raft, const struct raft_snapshot *snapshot);
/* Before the core sees entries that may replace a change of members. */
void core_members_receive(struct core_members *members, struct raft *raft, const struct raft_append_entries *args);
