#include "raft/core.h"

#include <limits.h>
#include <string.h>

#include "common/base/mem.h"
#include "raft/message_codec.h"
#include "raft/transport.h"

_Static_assert(RAFT_VERSION_NUMBER == 2201, "perun requires libraft 0.22.1; run `.ci/install build`");

#define INSTALL_TIMEOUT_MS 5000u /* Time before a lost snapshot is resent. libraft's default is 30 s. */
#define ANY_ADDRESS "" /* libraft requires addresses, but the transport routes by id. */

/* ---- Queries ---- */

raft_term core_term_at(const struct core *core, raft_index index)
{
    return log_content_at(&core->log, index).term;
}

const struct raft_entry *core_entry_at(const struct core *core, raft_index index)
{
    INVARIANT(index > core->log.before.index && index <= core_last_index(core));
    return &core->log.entries[index - core->log.before.index - 1];
}

struct raft_snapshot_metadata core_metadata_at(const struct core *core, raft_index index)
{
    struct raft_snapshot_metadata metadata = {.index = index, .term = core_term_at(core, index)};
    for (; index > core->log.before.index && index > core->snapshot.configuration_index; index--) {
        const struct raft_entry *entry = core_entry_at(core, index);
        if (entry->type != RAFT_CHANGE) continue;
        INVARIANT(configuration_decode(&metadata.configuration, bytes_of(entry->buf.base, entry->buf.len)) == 0);
        metadata.configuration_index = index;
        return metadata;
    }
    metadata.configuration = configuration_copy(&core->snapshot.configuration);
    metadata.configuration_index = core->snapshot.configuration_index;
    return metadata;
}

raft_index core_match_index(const struct core *core, raft_id id)
{
    raft_index index;
    return raft_match_index(&core->raft, id, &index) == 0 ? index : 0;
}

const struct raft_server *core_server(const struct core *core, raft_id id)
{
    for (unsigned i = 0; i < core->members.n; i++)
        if (core->members.servers[i].id == id) return &core->members.servers[i];
    return NULL;
}

bool core_is_voter(const struct core *core, raft_id id)
{
    const struct raft_server *server = core_server(core, id);
    return server != NULL && server->role == RAFT_VOTER;
}

unsigned core_voters(const struct core *core)
{
    unsigned voters = 0;
    for (unsigned i = 0; i < core->members.n; i++) voters += core->members.servers[i].role == RAFT_VOTER;
    return voters;
}

static uint64_t now_ms(const struct core *core)
{
    return core->options.io.now_ms(core->options.io.self);
}

static struct core_follower *follower_of(struct core *core, raft_id id)
{
    return &core->followers[transport_number(id) % ARRAY_COUNT(core->followers)];
}

static bool has_lost_entries(struct core *core)
{
    struct entry_position *acknowledged = &core->options.acknowledged;
    if (!log_position_is_before(log_content_at(&core->log, core->stored_index), *acknowledged))
        *acknowledged = (struct entry_position){0};
    return acknowledged->index != 0;
}

/* ---- Effects ---- */

static void set_vote(struct core *core, raft_term term, raft_id vote)
{
    if (term == core->term && vote == core->vote) return;
    if (term != core->term) {
        core->leader = 0;
        core->is_election_due = false;
    }
    core->term = term;
    core->vote = vote;
    core->options.io.store_vote(core->options.io.self, term, vote);
}

/* True for a response to a commit notification that acknowledges nothing new. */
static bool is_redundant(struct core *core, const struct raft_append_entries_result *result)
{
    struct entry_position position = {.term = result->term, .index = result->last_log_index};
    if (result->rejected != 0) return false;
    if (core->is_commit_only && !log_position_is_before(core->confirmed, position)) return true;
    core->confirmed = position;
    return false;
}

static void send_message(struct core *core, struct raft_message message)
{
    struct raft_append_entries *request = &message.append_entries;
    if (message.type == RAFT_APPEND_ENTRIES)
        request->entries =
            request->n_entries == 0 ? NULL : &core->log.entries[request->prev_log_index - core->log.before.index];
    if (message.type == RAFT_APPEND_ENTRIES_RESULT && is_redundant(core, &message.append_entries_result)) return;
    /* libraft echoes the candidate's term when it rejects a pre-vote. A candidate with the longest log would never
     * reach the voter's term, and no other node can win that candidate's vote. */
    if (message.type == RAFT_REQUEST_VOTE_RESULT && message.request_vote_result.term < core->term)
        message.request_vote_result.term = core->term;
    core->options.io.send(core->options.io.self, &message);
}

static void load_members(struct core *core)
{
    struct raft_snapshot_metadata newest = core_metadata_at(core, core_last_index(core));
    raft_configuration_close(&core->members);
    core->members = newest.configuration;
    core->members_index = newest.configuration_index;
    core->members_version++;
    core->are_members_committed = false;
}

/* Removes the entries after `kept`. The appends in flight then prove nothing about later indexes. */
static void truncate_log(struct core *core, raft_index kept)
{
    log_content_truncate(&core->log, kept + 1);
    if (core->stored_index > kept) core->stored_index = kept;
    if (core->stale_appends == 0 || core->stale_index > kept) core->stale_index = kept;
    core->stale_appends = core->appends;
}

static void append(struct core *core, raft_index index, const struct raft_entry *entries, unsigned count)
{
    bool has_changed_members = index <= core->members_index;
    if (index <= core_last_index(core)) truncate_log(core, index - 1);
    for (unsigned i = 0; i < count; i++) {
        log_content_add(&core->log, entries[i].term, entries[i].type,
                        bytes_of(entries[i].buf.base, entries[i].buf.len));
        has_changed_members |= entries[i].type == RAFT_CHANGE;
    }
    if (has_changed_members) load_members(core);
    core->appends++;
    core->options.io.append(core->options.io.self, log_content_at(&core->log, index - 1), entries, count);
    raft_free(entries[0].batch);
}

static struct raft_snapshot_metadata metadata_of(const struct raft_snapshot *snapshot)
{
    return (struct raft_snapshot_metadata){.index = snapshot->index,
                                           .term = snapshot->term,
                                           .configuration = configuration_copy(&snapshot->configuration),
                                           .configuration_index = snapshot->configuration_index};
}

static void set_snapshot(struct core *core, const struct raft_snapshot *snapshot)
{
    raft_configuration_close(&core->snapshot.configuration);
    core->snapshot = metadata_of(snapshot);
}

/* Returns a copy for libraft, which takes the configuration. */
static struct raft_snapshot_metadata copy_of_snapshot(const struct core *core)
{
    struct raft_snapshot_metadata copy = core->snapshot;
    copy.configuration = configuration_copy(&core->snapshot.configuration);
    return copy;
}

static void install(struct core *core, struct raft_snapshot *snapshot)
{
    truncate_log(core, 0);
    core->log.before = (struct entry_position){.term = snapshot->term, .index = snapshot->index};
    core->is_installing = true;
    set_snapshot(core, snapshot);
    core->options.io.install(core->options.io.self, snapshot);
}

/* ---- Stepping libraft ---- */

static int step(struct core *core, struct raft_event event);

static void commit_members(struct core *core)
{
    if (core->are_members_committed || core->is_installing || core->members_index == 0) return;
    core->are_members_committed = true;
    (void)step(core, (struct raft_event){.type = RAFT_CONFIGURATION,
                                         .configuration = {core->members_index, configuration_copy(&core->members)}});
}

/* A leader needs an entry of its own term to learn the commit index (section 6.4). libraft appends one only if the log
 * has uncommitted entries. */
static void on_elected(struct core *core, bool has_barrier)
{
    memset(core->followers, 0, sizeof core->followers);
    if (!has_barrier) core_submit_barrier(core);
    core->barrier_index = core_last_index(core);
}

/* Passes an event to libraft and carries out the resulting update. Returns libraft's status. */
static int step(struct core *core, struct raft_event event)
{
    struct raft_update update;
    bool was_leader = core->state == RAFT_LEADER;
    event.time = now_ms(core) + core->clock_offset_ms;
    int rc = raft_step(&core->raft, &event, &update);
    if (rc != 0 && event.type != RAFT_TRANSFER) core->options.io.on_fatal(core->options.io.self, raft_strerror(rc));
    if (rc != 0) return rc;
    core->state = raft_state(&core->raft);
    core->commit_index = raft_commit_index(&core->raft);
    core->transferee = raft_transferee(&core->raft);
    if (core->state != RAFT_FOLLOWER) core->leader = 0;
    if (update.flags & (RAFT_UPDATE_CURRENT_TERM | RAFT_UPDATE_VOTED_FOR))
        set_vote(core, raft_current_term(&core->raft), raft_voted_for(&core->raft));
    if (update.flags & RAFT_UPDATE_ENTRIES) append(core, update.entries.index, update.entries.batch, update.entries.n);
    if (update.flags & RAFT_UPDATE_SNAPSHOT)
        install(core, snapshot_files_new(update.snapshot.metadata, update.snapshot.chunk));
    /* The next step overwrites the messages, so all nested steps come after this loop. */
    for (unsigned i = 0; i < update.messages.n; i++) send_message(core, update.messages.batch[i]);
    if (core->members_index <= core->commit_index) commit_members(core);
    if (core->state == RAFT_LEADER && !was_leader) on_elected(core, update.flags & RAFT_UPDATE_ENTRIES);
    return 0;
}

static void deliver(struct core *core, struct raft_message message)
{
    message.server_address = ANY_ADDRESS;
    (void)step(core, (struct raft_event){.type = RAFT_RECEIVE, .receive = {&message}});
}

/* libraft frees the `batch` of entries that it rejects, and returns the others in an update. The log keeps copies, so
 * the batch is only a placeholder, which `append` frees. */
static void add_placeholder_batch(struct raft_entry *entries, unsigned count)
{
    void *batch = count == 0 ? NULL : mem_alloc(1);
    for (unsigned i = 0; i < count; i++) entries[i].batch = batch;
}

/* Returns a response that acknowledges nothing. */
static struct raft_message empty_response(const struct core *core, raft_id peer)
{
    return (struct raft_message){
        .type = RAFT_APPEND_ENTRIES_RESULT, .server_id = peer, .append_entries_result = {.term = core->term}};
}

/* ---- Follower ---- */

static void skip_entries(struct raft_append_entries *request, struct entry_position to)
{
    raft_index distance = to.index - request->prev_log_index;
    unsigned count = distance < request->n_entries ? (unsigned)distance : request->n_entries;
    if (count > 0) request->entries += count;
    request->n_entries -= count;
    request->prev_log_index = to.index;
    request->prev_log_term = to.term;
}

static void deliver_entries(struct core *core, raft_id from, struct raft_append_entries request)
{
    /* libraft would lower its commit index to the end of the message. */
    raft_index end = request.prev_log_index + request.n_entries;
    if (request.leader_commit > end) request.leader_commit = end;
    /* A new configuration proves that the previous one is committed. Otherwise libraft would roll back both. */
    if (request.n_entries > 0 && request.entries[0].type == RAFT_CHANGE &&
        core->members_index <= request.prev_log_index &&
        core_term_at(core, request.prev_log_index) == request.prev_log_term)
        commit_members(core);
    add_placeholder_batch(request.entries, request.n_entries);
    core->is_commit_only = request.n_entries == 0 && request.leader_commit > core->commit_index;
    deliver(core, (struct raft_message){.type = RAFT_APPEND_ENTRIES, .server_id = from, .append_entries = request});
    core->is_commit_only = false;
}

static void receive_entries(struct core *core, raft_id from, struct raft_append_entries rest)
{
    /* Entries in the snapshot are committed, so they match. libraft cannot compare them and would reject them. */
    if (rest.prev_log_index < core->snapshot.index)
        skip_entries(&rest, log_content_at(&core->log, core->snapshot.index));
    do {
        /* libraft records a configuration under the first new index in the message, so each one starts a message. */
        struct raft_append_entries part = rest;
        for (unsigned i = 1; i < part.n_entries; i++)
            if (part.entries[i].type == RAFT_CHANGE) part.n_entries = i;
        deliver_entries(core, from, part);
        if (part.n_entries > 0)
            skip_entries(&rest, (struct entry_position){.term = part.entries[part.n_entries - 1].term,
                                                        .index = part.prev_log_index + part.n_entries});
    } while (rest.n_entries > 0);
}

static void receive_from_leader(struct core *core, struct raft_message *message, raft_term term)
{
    /* libraft's own response has an uninitialized index, which the sender would trust if it leads again by then. */
    if (term < core->term) {
        send_message(core, empty_response(core, message->server_id));
        return;
    }
    if (message->type == RAFT_APPEND_ENTRIES) {
        receive_entries(core, message->server_id, message->append_entries);
    } else if (!core->is_installing) { /* libraft would ignore and leak a second snapshot. */
        deliver(core, *message);
        message->install_snapshot = (struct raft_install_snapshot){0}; /* libraft took the payload. */
    }
    if (term != core->term) return;
    core->leader = message->server_id;
    core->leader_heard_ms = now_ms(core);
    core->is_election_due = false;
}

/* ---- Voter ---- */

/* libraft denies every vote on a non-voter. The candidate may already have the entry that promotes this node, and may
 * need its vote (section 4.1). */
static void vote_as_nonvoter(struct core *core, raft_id candidate, const struct raft_request_vote *request)
{
    struct entry_position theirs = {.term = request->last_log_term, .index = request->last_log_index};
    if (!request->disrupt_leader || request->term < core->term || core->is_installing ||
        log_position_is_before(theirs, log_content_at(&core->log, core_last_index(core))))
        return;
    if (!request->pre_vote) set_vote(core, request->term, request->candidate_id);
    struct raft_request_vote_result grant = {
        .term = request->term, .vote_granted = true, .pre_vote = request->pre_vote};
    send_message(core, (struct raft_message){
                           .type = RAFT_REQUEST_VOTE_RESULT, .server_id = candidate, .request_vote_result = grant});
}

static void receive_vote_request(struct core *core, struct raft_message message)
{
    struct raft_request_vote *request = &message.request_vote;
    /* libraft has no record of a vote that this node cast before its promotion. */
    bool has_voted = request->term == core->term && core->vote != 0 && core->vote != request->candidate_id;
    if (has_lost_entries(core) || (has_voted && !request->pre_vote)) return;
    /* libraft keeps its leader until its own election timer expires, even in a later term. */
    if (core->state != RAFT_LEADER && core->leader == 0) request->disrupt_leader = true;
    deliver(core, message);
    if (!core_is_voter(core, core->options.id)) vote_as_nonvoter(core, message.server_id, request);
}

/* ---- Leader ---- */

/* Resends the entries after `index`, or the snapshot, to a follower that lost entries after it acknowledged them.
 * libraft never lowers a match index. It would ignore the rejection or abort. */
static void repair_follower(struct core *core, raft_id id, raft_index index)
{
    struct raft_message message = {.type = RAFT_APPEND_ENTRIES, .server_id = id};
    if (follower_of(core, id)->is_repairing) return;
    follower_of(core, id)->is_repairing = true;
    if (index < core->log.before.index) {
        message.type = RAFT_INSTALL_SNAPSHOT;
        message.install_snapshot = (struct raft_install_snapshot){.term = core->term};
    } else {
        message.append_entries = (struct raft_append_entries){.term = core->term,
                                                              .prev_log_index = index,
                                                              .prev_log_term = core_term_at(core, index),
                                                              .leader_commit = core->commit_index,
                                                              .n_entries = (unsigned)(core_last_index(core) - index)};
    }
    send_message(core, message);
}

static void receive_response(struct core *core, struct raft_message message)
{
    const struct raft_append_entries_result *result = &message.append_entries_result;
    raft_id from = message.server_id;
    raft_index match = core_match_index(core, from), last = core_last_index(core);
    raft_index held = result->last_log_index < result->rejected ? result->last_log_index : result->rejected - 1;
    if (result->term == core->term) follower_of(core, from)->responded_ms = now_ms(core);
    if (result->term == core->term && result->rejected != 0 && held < match) {
        repair_follower(core, from, held);
        return;
    }
    deliver(core, message);
    /* libraft sends TimeoutNow once, at the first response. The transferee ignores it while it has entries to write. */
    if (core->transferee == from && match < last && core_match_index(core, from) == last) {
        struct raft_timeout_now request = {
            .term = core->term, .last_log_index = last, .last_log_term = core_term_at(core, last)};
        send_message(core, (struct raft_message){.type = RAFT_TIMEOUT_NOW, .server_id = from, .timeout_now = request});
    }
}

/* libraft stops pipelining to a follower that has not responded since the previous tick, which delays the next entry
 * until a heartbeat is due. Repeat a response for two thirds of the election timeout, or at least two heartbeats. */
static void tick_followers(struct core *core)
{
    for (unsigned i = 0; i < core->members.n; i++) {
        raft_id id = core->members.servers[i].id;
        struct core_follower *follower = follower_of(core, id);
        follower->is_repairing = false;
        if (follower->responded_ms != 0 && now_ms(core) - follower->responded_ms <= core->options.election_ms * 2 / 3)
            deliver(core, empty_response(core, id));
    }
}

/* ---- Events ---- */

void core_receive(struct core *core, struct raft_message *message)
{
    switch (message->type) {
    case RAFT_APPEND_ENTRIES: receive_from_leader(core, message, message->append_entries.term); break;
    case RAFT_INSTALL_SNAPSHOT: receive_from_leader(core, message, message->install_snapshot.term); break;
    case RAFT_APPEND_ENTRIES_RESULT: receive_response(core, *message); break;
    case RAFT_REQUEST_VOTE: receive_vote_request(core, *message); break;
    case RAFT_REQUEST_VOTE_RESULT:
        /* On a follower, libraft may adopt the future term of a late pre-vote, which would depose the leader. */
        if (core->state == RAFT_CANDIDATE) deliver(core, *message);
        break;
    case RAFT_TIMEOUT_NOW:
        if (!has_lost_entries(core)) deliver(core, *message);
        break;
    }
    message_free_payload(message);
}

void core_tick(struct core *core)
{
    if (core->state == RAFT_LEADER) tick_followers(core);
    if (!has_lost_entries(core)) (void)step(core, (struct raft_event){.type = RAFT_TIMEOUT});
}

void core_appended(struct core *core, unsigned count, raft_index index)
{
    if (count <= core->stale_appends && index > core->stale_index) index = core->stale_index;
    core->stale_appends -= count < core->stale_appends ? count : core->stale_appends;
    core->appends -= count;
    if (index <= core->stored_index) return;
    core->stored_index = index;
    (void)step(core, (struct raft_event){.type = RAFT_PERSISTED_ENTRIES, .persisted_entries = {index}});
    if (core->is_election_due) core_campaign(core);
}

void core_installed(struct core *core)
{
    core->is_installing = false;
    core->stored_index = core->snapshot.index;
    load_members(core);
    (void)step(core, (struct raft_event){.type = RAFT_PERSISTED_SNAPSHOT,
                                         .persisted_snapshot = {.metadata = copy_of_snapshot(core), .last = true}});
}

void core_compact(struct core *core, const struct raft_snapshot *snapshot, unsigned trailing)
{
    set_snapshot(core, snapshot);
    if (snapshot->index > core->log.before.index + trailing) log_content_drop(&core->log, snapshot->index - trailing);
    (void)step(core, (struct raft_event){.type = RAFT_SNAPSHOT, .snapshot = {copy_of_snapshot(core), trailing}});
}

/* ---- Requests ---- */

void core_submit(struct core *core, enum raft_entry_type type, struct bytes payload)
{
    struct raft_entry entry = {
        .term = core->term, .type = type, .buf = {.base = (void *)(uintptr_t)payload.data, .len = payload.length}};
    add_placeholder_batch(&entry, 1);
    INVARIANT(step(core, (struct raft_event){.type = RAFT_SUBMIT, .submit = {&entry, 1}}) == 0);
}

void core_submit_barrier(struct core *core)
{
    static const uint8_t zeros[8];
    core_submit(core, RAFT_BARRIER, bytes_of(zeros, sizeof zeros));
}

bool core_transfer(struct core *core, raft_id to)
{
    return step(core, (struct raft_event){.type = RAFT_TRANSFER, .transfer = {to}}) == 0;
}

void core_dismiss_leader(struct core *core)
{
    core->leader = 0;
}

void core_campaign(struct core *core)
{
    /* libraft starts no election while entries are being written. It would wait for another whole timeout. */
    core->is_election_due = core->state == RAFT_FOLLOWER && core->stored_index < core_last_index(core);
    if (core->is_election_due || core->state == RAFT_LEADER) return;
    core->clock_offset_ms += 2 * (uint64_t)core->options.election_ms + 1;
    core_tick(core);
}

void core_set_election_timeout(struct core *core, unsigned election_ms)
{
    if (election_ms != core->options.election_ms) raft_set_election_timeout(&core->raft, election_ms);
    core->options.election_ms = election_ms;
}

/* ---- Starting and freeing ---- */

void core_init(struct core *core, const struct core_options *options, const struct log_loaded *loaded)
{
    *core = (struct core){
        .options = *options, .state = RAFT_FOLLOWER, .term = loaded->term, .vote = loaded->vote, .log = loaded->log};
    core->stored_index = core_last_index(core);
    if (loaded->snapshot != NULL) set_snapshot(core, loaded->snapshot);
    load_members(core);
    INVARIANT(raft_init(&core->raft, NULL, NULL, options->id, ANY_ADDRESS) == 0);
    raft_seed(&core->raft, options->seed);
    raft_set_election_timeout(&core->raft, options->election_ms);
    raft_set_heartbeat_timeout(&core->raft, options->heartbeat_ms);
    raft_set_install_snapshot_timeout(&core->raft, INSTALL_TIMEOUT_MS);
    raft_set_max_inflight_entries(&core->raft, UINT_MAX); /* The transport limits its queue in bytes. */
    raft_set_pre_vote(&core->raft, true);
}

static void start_libraft(struct core *core, struct raft_snapshot_metadata snapshot)
{
    (void)step(core, (struct raft_event){.type = RAFT_START,
                                         .start = {.term = core->term,
                                                   .voted_for = core->vote,
                                                   .metadata = snapshot.index == 0 ? NULL : &snapshot,
                                                   .start_index = core->log.before.index + 1,
                                                   .entries = core->log.entries,
                                                   .n_entries = (unsigned)core->log.count}});
}

/* Starts with a configuration that has no voters. The lost entries may have added other voters, and libraft would elect
 * a sole voter without waiting for a tick. The log itself is unchanged. */
static void start_demoted(struct core *core)
{
    struct raft_snapshot_metadata snapshot = core->snapshot;
    for (unsigned i = 0; i < core->members.n; i++) core->members.servers[i].role = RAFT_STANDBY;
    if (core->members_index == snapshot.configuration_index) {
        snapshot.configuration = configuration_copy(&core->members);
        start_libraft(core, snapshot);
        return;
    }
    struct raft_buffer *payload = &core->log.entries[core->members_index - core->log.before.index - 1].buf;
    struct raft_buffer original = *payload;
    INVARIANT(raft_configuration_encode(&core->members, payload) == 0);
    start_libraft(core, copy_of_snapshot(core));
    raft_free(payload->base);
    *payload = original;
}

void core_start(struct core *core)
{
    bool is_sole_voter = core_voters(core) == 1 && core_is_voter(core, core->options.id);
    if (is_sole_voter && has_lost_entries(core)) {
        start_demoted(core);
        return;
    }
    /* A sole voter would lead again in its old term. It may have sent entries of that term that it never stored. */
    if (is_sole_voter && core->members.n > 1) set_vote(core, core->term + 1, core->options.id);
    start_libraft(core, copy_of_snapshot(core));
}

void core_free(struct core *core)
{
    if (core->state == RAFT_UNAVAILABLE) return;
    raft_close(&core->raft, NULL);
    log_content_free(&core->log);
    raft_configuration_close(&core->snapshot.configuration);
    raft_configuration_close(&core->members);
    *core = (struct core){0};
}
