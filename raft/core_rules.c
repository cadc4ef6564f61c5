#include "raft/core_rules.h"

#include <stdlib.h>
#include <string.h>

#include "common/base/macros.h"
#include "common/base/mem.h"
#include "raft/message_codec.h"

raft_term core_rules_term_of(const struct raft *raft, raft_index index)
{
    const struct raft_log *entries = &raft->log;
    if (index == 0) return 0;
    if (index == entries->snapshot.last_index) return entries->snapshot.last_term;
    size_t count = entries->back >= entries->front ? entries->back - entries->front
                                                   : entries->size - entries->front + entries->back;
    if (index <= entries->offset || index > entries->offset + count) return 0;
    return entries->entries[(entries->front + (size_t)(index - entries->offset) - 1) % entries->size].term;
}

unsigned core_rules_voters(const struct raft *raft)
{
    unsigned voters = 0;
    for (unsigned i = 0; i < raft->configuration.n; i++) voters += raft->configuration.servers[i].role == RAFT_VOTER;
    return voters;
}

struct raft_server *core_rules_server(const struct raft *raft, raft_id id)
{
    for (unsigned i = 0; i < raft->configuration.n; i++)
        if (raft->configuration.servers[i].id == id) return &raft->configuration.servers[i];
    return NULL;
}

raft_id core_rules_leader(const struct raft *raft)
{
    return raft->state == RAFT_FOLLOWER ? raft->follower_state.current_leader.id : 0;
}

/* ---- Follower: tracking the log prefix that matches the leader ---- */

static void offer(struct core_rules *rules, const struct raft_message *message)
{
    raft_term term;
    if (message->type == RAFT_IO_APPEND_ENTRIES) {
        term = message->append_entries.term;
        rules->offered_index = message->append_entries.prev_log_index + message->append_entries.n_entries;
    } else if (message->type == RAFT_IO_INSTALL_SNAPSHOT) {
        term = message->install_snapshot.term;
        rules->offered_index = message->install_snapshot.last_index;
    } else {
        return;
    }
    if (term > rules->matched_term) {
        rules->matched_term = term;
        rules->matched_index = 0;
    } else if (term < rules->matched_term) {
        rules->offered_index = 0;
    }
}

/* Advances matched_index. Called when libraft acknowledges or stores data, which means that its consistency check
 * passed. */
static void accept_offer(struct core_rules *rules)
{
    if (rules->offered_index > rules->matched_index) rules->matched_index = rules->offered_index;
    rules->offered_index = 0;
}

bool core_rules_filter_response(struct core_rules *rules, struct raft_message *message)
{
    struct raft_append_entries_result *result = &message->append_entries_result;
    if (message->type == RAFT_IO_REQUEST_VOTE_RESULT && message->request_vote_result.term < rules->raft->current_term)
        message->request_vote_result.term = rules->raft->current_term;
    if (message->type != RAFT_IO_APPEND_ENTRIES_RESULT || result->rejected != 0) return true;
    accept_offer(rules);
    if (result->term != rules->matched_term)
        result->last_log_index = 0;
    else if (result->last_log_index > rules->matched_index)
        result->last_log_index = rules->matched_index;
    bool is_redundant = rules->is_commit_only && rules->confirmed.term == result->term &&
                        rules->confirmed.index == result->last_log_index;
    rules->confirmed = (struct log_position){.term = result->term, .index = result->last_log_index};
    return !is_redundant;
}

static void drop_entries(struct raft_message *message, raft_index count)
{
    struct raft_append_entries *args = &message->append_entries;
    if (count < args->n_entries) {
        args->n_entries -= (unsigned)count;
        /* All entries share one batch allocation, so nothing is freed here. */
        memmove(args->entries, args->entries + count, args->n_entries * sizeof *args->entries);
        return;
    }
    message_free_payload(message);
    args->entries = NULL;
    args->n_entries = 0;
}

static void skip_snapshot(const struct raft *raft, struct raft_message *message)
{
    struct raft_append_entries *args = &message->append_entries;
    raft_index snapshot_index = raft->log.snapshot.last_index;
    if (args->prev_log_index >= snapshot_index || core_rules_term_of(raft, args->prev_log_index) != 0) return;
    drop_entries(message, snapshot_index - args->prev_log_index);
    args->prev_log_index = snapshot_index;
    args->prev_log_term = raft->log.snapshot.last_term;
}

/* Removes entries that are already in the snapshot or cannot be accepted yet, and caps the commit index. The leader
 * resends entries that were not accepted. */
static void trim_entries(struct core_rules *rules, struct raft_message *message)
{
    struct raft_append_entries *args = &message->append_entries;
    if (message->type != RAFT_IO_APPEND_ENTRIES) return;
    skip_snapshot(rules->raft, message);
    if (rules->truncated_appends > 0) drop_entries(message, args->n_entries);
    raft_index verified_index = args->prev_log_index + args->n_entries;
    if (args->leader_commit > verified_index) args->leader_commit = verified_index;
}

/* ---- Voters ---- */

static bool is_second_vote(const struct raft *raft, const struct raft_message *message)
{
    const struct raft_request_vote *request = &message->request_vote;
    return message->type == RAFT_IO_REQUEST_VOTE && !request->pre_vote && request->term == raft->current_term &&
           raft->voted_for != 0 && raft->voted_for != request->candidate_id;
}

static void override_role(struct core_rules *rules, const struct raft_message *message)
{
    struct raft_server *own = core_rules_server(rules->raft, rules->raft->id);
    if (message->type != RAFT_IO_REQUEST_VOTE || own == NULL || own->role == RAFT_VOTER) return;
    rules->overridden_server = own;
    rules->saved_role = own->role;
    own->role = RAFT_VOTER;
}

static bool has_lost_entries(struct core_rules *rules)
{
    if (rules->acknowledged.index == 0) return false;
    raft_index stored = rules->raft->last_stored;
    struct log_position last = {.term = core_rules_term_of(rules->raft, stored), .index = stored};
    if (!log_position_is_before(last, rules->acknowledged)) rules->acknowledged = (struct log_position){0};
    return rules->acknowledged.index != 0;
}

static bool is_election_message(const struct raft_message *message)
{
    return message->type == RAFT_IO_REQUEST_VOTE || message->type == RAFT_IO_TIMEOUT_NOW;
}

bool core_rules_may_elect(struct core_rules *rules)
{
    return !rules->is_installing && !has_lost_entries(rules);
}

/* ---- Leader: commit rules ---- */

static raft_index match_of(const struct raft *raft, unsigned i, const struct raft_message *response)
{
    raft_index match = raft->leader_state.progress[i].match_index,
               confirmed = response->append_entries_result.last_log_index;
    return raft->configuration.servers[i].id == response->server_id && confirmed > match ? confirmed : match;
}

static bool has_majority(const struct raft *raft, raft_index index, const struct raft_message *response)
{
    unsigned have = 0;
    for (unsigned i = 0; i < raft->configuration.n; i++)
        have += raft->configuration.servers[i].role == RAFT_VOTER && match_of(raft, i, response) >= index;
    return have > core_rules_voters(raft) / 2;
}

/* Returns the highest index stored on a majority of voters, taking this response into account. */
static raft_index majority_index(const struct raft *raft, const struct raft_message *response)
{
    raft_index best = 0;
    for (unsigned i = 0; i < raft->configuration.n; i++) {
        raft_index index = match_of(raft, i, response);
        if (index > best && has_majority(raft, index, response)) best = index;
    }
    return best;
}

/* On a response, libraft commits either up to last_stored or not at all, and ignores the entry's term. Temporarily set
 * last_stored to the highest index that is safe to commit. */
static void override_last_stored(struct core_rules *rules, const struct raft_message *message)
{
    struct raft *raft = rules->raft;
    const struct raft_append_entries_result *result = &message->append_entries_result;
    if (message->type != RAFT_IO_APPEND_ENTRIES_RESULT || raft->state != RAFT_LEADER) return;
    if (result->term != raft->current_term || result->rejected != 0) return;
    raft_index common = majority_index(raft, message);
    bool has_own = rules->own_term == raft->current_term && common >= rules->own_index;
    rules->saved_last_stored = raft->last_stored;
    rules->is_last_stored_overridden = true;
    if (!has_own || common < raft->commit_index)
        raft->last_stored = raft->commit_index;
    else if (common < raft->last_stored)
        raft->last_stored = common;
}

/* ---- Message hooks ---- */

bool core_rules_begin(struct core_rules *rules, struct raft_message *message)
{
    if (is_second_vote(rules->raft, message)) return false;
    if (rules->is_installing && message->type == RAFT_IO_TIMEOUT_NOW) return false;
    if (is_election_message(message) && has_lost_entries(rules)) return false;
    trim_entries(rules, message);
    rules->is_commit_only = message->type == RAFT_IO_APPEND_ENTRIES && message->append_entries.n_entries == 0 &&
                            message->append_entries.leader_commit > rules->raft->commit_index;
    offer(rules, message);
    override_last_stored(rules, message);
    override_role(rules, message);
    return true;
}

void core_rules_end(struct core_rules *rules)
{
    rules->offered_index = 0;
    rules->is_commit_only = false;
    if (rules->is_last_stored_overridden) rules->raft->last_stored = rules->saved_last_stored;
    rules->is_last_stored_overridden = false;
    if (rules->overridden_server != NULL) rules->overridden_server->role = rules->saved_role;
    rules->overridden_server = NULL;
}

/* ---- Storage hooks ---- */

void core_rules_append(struct core_rules *rules, unsigned entries_count)
{
    struct raft *raft = rules->raft;
    accept_offer(rules);
    rules->appends++;
    if (raft->state != RAFT_LEADER || rules->own_term == raft->current_term) return;
    rules->own_term = raft->current_term;
    rules->own_index = raft_last_index(raft) - entries_count + 1;
}

/* A write from an earlier term may complete after this node has become leader again. Hide the leader role during the
 * callback, so that libraft does not commit those entries by counting replicas. */
void core_rules_appended(struct core_rules *rules, raft_term term, raft_io_append_cb cb, struct raft_io_append *req)
{
    struct raft *raft = rules->raft;
    bool is_old = raft->state == RAFT_LEADER && term != raft->current_term;
    rules->appends--;
    if (rules->truncated_appends > 0) rules->truncated_appends--;
    if (is_old) raft->state = RAFT_CANDIDATE;
    cb(req, 0);
    if (is_old) raft->state = RAFT_LEADER;
}

void core_rules_truncate(struct core_rules *rules)
{
    rules->truncated_appends = rules->appends;
}

void core_rules_store(struct core_rules *rules, bool replaces_log)
{
    accept_offer(rules);
    rules->is_installing = replaces_log;
}

void core_rules_stored(struct core_rules *rules)
{
    rules->is_installing = false;
}

/* ---- Membership changes ---- */

static void truncate_history(struct core_members *members, size_t at)
{
    while (members->count > at) bytes_buffer_free(&members->items[--members->count].configuration);
}

void core_members_free(struct core_members *members)
{
    truncate_history(members, 0);
    free(members->items);
    *members = (struct core_members){0};
}

static void add(struct core_members *members, raft_index index, struct bytes configuration)
{
    members->items = mem_realloc_array(members->items, members->count + 1, sizeof *members->items);
    struct core_membership *last = &members->items[members->count++];
    *last = (struct core_membership){.index = index};
    bytes_buffer_append(&last->configuration, configuration.data, configuration.length);
}

static void add_entry(struct core_members *members, raft_index index, const struct raft_entry *entry)
{
    if (entry->type == RAFT_CHANGE) add(members, index, bytes_of(entry->buf.base, entry->buf.len));
}

static void prune_history(struct core_members *members, raft_index commit_index)
{
    size_t old = 0;
    while (old + 1 < members->count && members->items[old + 1].index <= commit_index)
        bytes_buffer_free(&members->items[old++].configuration);
    if (old == 0) return;
    members->count -= old;
    memmove(members->items, members->items + old, members->count * sizeof *members->items);
}

static void reset_from_snapshot(struct core_members *members, const struct raft_snapshot *snapshot)
{
    struct bytes_buffer encoded = {0};
    configuration_encode(&encoded, &snapshot->configuration);
    truncate_history(members, 0);
    add(members, snapshot->configuration_index, bytes_buffer_view(&encoded));
    bytes_buffer_free(&encoded);
}

void core_members_replace(struct core_members *members, struct raft *raft, const struct raft_snapshot *snapshot)
{
    reset_from_snapshot(members, snapshot);
    raft->configuration_uncommitted_index = 0;
}

void core_members_load(struct core_members *members, const struct raft_snapshot *snapshot, raft_index start_index,
                       const struct raft_entry *entries, size_t count)
{
    if (snapshot != NULL) reset_from_snapshot(members, snapshot);
    for (size_t i = 0; i < count; i++)
        if (members->count == 0 || start_index + i > members->items[members->count - 1].index)
            add_entry(members, start_index + i, &entries[i]);
}

void core_members_start(const struct core_members *members, struct raft *raft)
{
    if (members->count < 2 || raft->configuration_index <= raft->commit_index) return;
    raft->configuration_uncommitted_index = raft->configuration_index;
    raft->configuration_index = members->items[members->count - 2].index;
}

void core_members_append(struct core_members *members, const struct raft *raft, raft_index index,
                         const struct raft_entry *entries, unsigned count)
{
    prune_history(members, raft->commit_index);
    for (unsigned i = 0; i < count; i++) add_entry(members, index + i, &entries[i]);
}

/* Returns the index of the first local entry that conflicts with `args`, or 0 if there is no conflict. */
static raft_index first_replaced(const struct raft *raft, const struct raft_append_entries *args)
{
    if (args->term < raft->current_term) return 0;
    if (args->prev_log_index > 0 && core_rules_term_of(raft, args->prev_log_index) != args->prev_log_term) return 0;
    for (unsigned i = 0; i < args->n_entries; i++) {
        raft_term ours = core_rules_term_of(raft, args->prev_log_index + 1 + i);
        if (ours != args->entries[i].term) return ours == 0 ? 0 : args->prev_log_index + 1 + i;
    }
    return 0;
}

void core_members_receive(struct core_members *members, struct raft *raft, const struct raft_append_entries *args)
{
    if (raft->configuration_uncommitted_index == 0) return;
    raft_index conflict_index = first_replaced(raft, args);
    if (conflict_index == 0 || raft->configuration_uncommitted_index < conflict_index) return;
    size_t kept = members->count;
    while (kept > 1 && members->items[kept - 1].index >= conflict_index) kept--;
    truncate_history(members, kept);
    raft_configuration_close(&raft->configuration);
    INVARIANT(configuration_decode(&raft->configuration, bytes_buffer_view(&members->items[kept - 1].configuration)) ==
              0);
    raft->configuration_uncommitted_index = 0;
}
