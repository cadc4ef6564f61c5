/* Tests the Raft rules and the workarounds for libraft's defects. Node 1 runs the core, and each test injects the
 * messages of the other nodes. The test also decides when time passes and when disk writes complete. */
#include "raft/core.h"

#include <string.h>

#include "common/base/mem.h"
#include "raft/message_codec.h"
#include "tests/unit/test.h"

#define HEARTBEAT_MS 10u
#define ELECTION_MS 100u

struct rig {
    struct core core;
    uint64_t now_ms;
    raft_term stored_term;
    raft_id stored_vote;
    raft_index writes[64]; /* Last index of each append in flight, oldest first. */
    unsigned writes_count, installs;
    struct raft_message sent[5]; /* The last message to each node. Its payload must not be used. */
};

/* ---- Effects ---- */

static uint64_t now_ms(void *self)
{
    return ((struct rig *)self)->now_ms;
}

static void store_vote(void *self, raft_term term, raft_id vote)
{
    ((struct rig *)self)->stored_term = term;
    ((struct rig *)self)->stored_vote = vote;
}

static void append(void *self, struct entry_position before, const struct raft_entry *entries UNUSED, unsigned count)
{
    struct rig *rig = self;
    INVARIANT(rig->writes_count < ARRAY_COUNT(rig->writes));
    rig->writes[rig->writes_count++] = before.index + count;
}

static void install(void *self, struct raft_snapshot *snapshot)
{
    ((struct rig *)self)->installs++;
    snapshot_files_free(snapshot);
}

static void send_message(void *self, const struct raft_message *message)
{
    ((struct rig *)self)->sent[message->server_id] = *message;
}

static void on_fatal(void *self UNUSED, const char *reason)
{
    panic_at(__FILE__, __LINE__, reason);
}

/* ---- Test driver ---- */

/* `roles` has one letter for each node: v for a voter and s for a standby. */
static struct raft_configuration members_of(const char *roles)
{
    struct raft_configuration members = {0};
    for (unsigned i = 0; roles[i] != '\0'; i++)
        INVARIANT(raft_configuration_add(&members, i + 1, (char[]){(char)('1' + i), '\0'},
                                         roles[i] == 'v' ? RAFT_VOTER : RAFT_STANDBY) == 0);
    return members;
}

/* Adds the entries described by `script`, such as "2 2:vvs". Each word is a term. Roles make it a configuration. */
static void add_entries(struct log_content *log, const char *script)
{
    for (char *end; *script != '\0'; script = end) {
        OWNED(bytes_buffer) payload = {0};
        raft_term term = strtoull(script, &end, 10);
        char roles[8] = "";
        if (*end == ':') {
            size_t length = strcspn(++end, " ");
            struct raft_configuration members = members_of(memcpy(roles, end, length));
            configuration_encode(&payload, &members);
            raft_configuration_close(&members);
            end += length;
        }
        log_content_add(log, term, roles[0] != '\0' ? RAFT_CHANGE : RAFT_COMMAND, bytes_buffer_view(&payload));
    }
}

static struct rig *rig_open(struct log_loaded loaded, const char *script, struct entry_position acknowledged)
{
    struct rig *rig = mem_zalloc(sizeof *rig);
    struct core_options options = {.id = 1,
                                   .heartbeat_ms = HEARTBEAT_MS,
                                   .election_ms = ELECTION_MS,
                                   .acknowledged = acknowledged,
                                   .io = {rig, now_ms, store_vote, append, install, send_message, on_fatal}};
    rig->now_ms = 1;
    add_entries(&loaded.log, script);
    core_init(&rig->core, &options, &loaded);
    core_start(&rig->core);
    return rig;
}

static struct rig *rig_new(raft_term term, const char *script)
{
    return rig_open((struct log_loaded){.term = term}, script, (struct entry_position){0});
}

static void rig_free(struct rig *rig)
{
    core_free(&rig->core);
    free(rig);
}

static void complete_write(struct rig *rig)
{
    raft_index index = rig->writes[0];
    INVARIANT(rig->writes_count > 0);
    memmove(rig->writes, rig->writes + 1, --rig->writes_count * sizeof index);
    core_appended(&rig->core, 1, index);
}

static void complete_writes(struct rig *rig)
{
    while (rig->writes_count > 0) complete_write(rig);
}

static void tick(struct rig *rig, unsigned count)
{
    for (unsigned i = 0; i < count; i++) {
        rig->now_ms += HEARTBEAT_MS;
        core_tick(&rig->core);
    }
}

static void receive(struct rig *rig, raft_id from, struct raft_message message)
{
    message.server_id = from;
    rig->sent[from] = (struct raft_message){0};
    core_receive(&rig->core, &message);
}

/* Injects an AppendEntries request from node 2, the leader of `term`. */
static void receive_entries(struct rig *rig, raft_term term, raft_index prev_index, raft_term prev_term,
                            raft_index commit, const char *script)
{
    struct log_content log = {0};
    add_entries(&log, script);
    size_t bytes = log.count * sizeof *log.entries;
    struct raft_append_entries request = {.term = term,
                                          .prev_log_index = prev_index,
                                          .prev_log_term = prev_term,
                                          .leader_commit = commit,
                                          .entries = bytes == 0 ? NULL : memcpy(mem_alloc(bytes), log.entries, bytes),
                                          .n_entries = (unsigned)log.count};
    receive(rig, 2, (struct raft_message){.type = RAFT_APPEND_ENTRIES, .append_entries = request});
    log_content_free(&log);
}

/* Injects a snapshot at index 50 from node 2, the leader of term 2. */
static void receive_snapshot(struct rig *rig)
{
    struct raft_install_snapshot snapshot = {.term = 2,
                                             .last_index = 50,
                                             .last_term = 2,
                                             .conf = members_of("vvv"),
                                             .conf_index = 1,
                                             .data = {mem_zalloc(8), 8}};
    receive(rig, 2, (struct raft_message){.type = RAFT_INSTALL_SNAPSHOT, .install_snapshot = snapshot});
}

static void receive_response(struct rig *rig, raft_id from, raft_index rejected, raft_index index)
{
    struct raft_append_entries_result result = {.term = rig->core.term, .rejected = rejected, .last_log_index = index};
    receive(rig, from, (struct raft_message){.type = RAFT_APPEND_ENTRIES_RESULT, .append_entries_result = result});
}

static void receive_timeout_now(struct rig *rig)
{
    raft_index last = core_last_index(&rig->core);
    struct raft_timeout_now request = {
        .term = rig->core.term, .last_log_index = last, .last_log_term = core_term_at(&rig->core, last)};
    receive(rig, 2, (struct raft_message){.type = RAFT_TIMEOUT_NOW, .timeout_now = request});
}

/* Delivers a message as the transport would, through the codec. */
static void receive_encoded(struct rig *rig, raft_id from, struct raft_message message)
{
    OWNED(bytes_buffer) encoded = {0};
    message_encode(&encoded, &message, 0, 0);
    INVARIANT(message_decode(&message, bytes_buffer_view(&encoded)) == 0);
    receive(rig, from, message);
}

static void receive_grant(struct rig *rig, raft_id from, raft_term term, bool is_pre_vote)
{
    struct raft_request_vote_result result = {.term = term, .vote_granted = true, .pre_vote = is_pre_vote};
    receive_encoded(rig, from, (struct raft_message){.type = RAFT_REQUEST_VOTE_RESULT, .request_vote_result = result});
}

/* The candidate's log ends at index 9 in term 3. */
static bool grants(struct rig *rig, raft_id candidate, raft_term term, bool is_pre_vote)
{
    struct raft_request_vote request = {
        .term = term, .candidate_id = candidate, .last_log_index = 9, .last_log_term = 3, .pre_vote = is_pre_vote};
    receive(rig, candidate, (struct raft_message){.type = RAFT_REQUEST_VOTE, .request_vote = request});
    const struct raft_message *sent = &rig->sent[candidate];
    return sent->type == RAFT_REQUEST_VOTE_RESULT && sent->request_vote_result.vote_granted;
}

/* The new leader's barrier is not written yet. */
static void elect(struct rig *rig)
{
    core_campaign(&rig->core);
    receive_grant(rig, 2, rig->core.term + 1, true);
    receive_grant(rig, 2, rig->core.term, false);
    INVARIANT(rig->core.state == RAFT_LEADER);
}

/* Returns the leader of term 3. Nodes 2 and 3 have its barrier, entry 2. */
static struct rig *leader_new(void)
{
    struct rig *rig = rig_new(2, "1:vvv");
    elect(rig);
    complete_writes(rig);
    receive_response(rig, 2, 0, 2);
    receive_response(rig, 3, 0, 2);
    return rig;
}

static void propose(struct rig *rig)
{
    core_submit(&rig->core, RAFT_COMMAND, bytes_of("12345678", 8));
}

static void compact(struct rig *rig, raft_index index, unsigned trailing)
{
    struct raft_snapshot *snapshot = snapshot_files_new(core_metadata_at(&rig->core, index), (struct raft_buffer){0});
    core_compact(&rig->core, snapshot, trailing);
    snapshot_files_free(snapshot);
}

static raft_index acknowledged(const struct rig *rig)
{
    return rig->sent[2].append_entries_result.last_log_index;
}

/* True if libraft itself regards node 1 as a voter. */
static bool campaigns(struct rig *rig)
{
    complete_writes(rig);
    core_campaign(&rig->core);
    return rig->core.state == RAFT_CANDIDATE;
}

/* ---- Voting ---- */

TEST(node_votes_once_per_term_during_a_leadership_transfer)
{
    struct rig *rig = leader_new();
    CHECK(core_transfer(&rig->core, 3));
    receive(rig, 2, (struct raft_message){.type = RAFT_APPEND_ENTRIES_RESULT, .append_entries_result = {.term = 4}});
    CHECK(grants(rig, 2, 4, false));
    CHECK(rig->stored_term == 4 && rig->stored_vote == 2);
    CHECK(!grants(rig, 3, 4, false)); /* Even the transfer target does not get a second vote in this term. */
    CHECK(grants(rig, 3, 5, false));
    rig_free(rig);
}

/* Each rig is node 1 and sees the other rig as node 2. */
static void forward(struct rig *from, struct rig *to)
{
    struct raft_message message = from->sent[2];
    if (message.type == RAFT_REQUEST_VOTE) message.request_vote.candidate_id = 2;
    if (message.type != 0) receive_encoded(to, 2, message);
}

TEST(node_with_the_longer_log_is_elected_by_a_voter_with_a_higher_term)
{
    for (raft_term voter_term = 2; voter_term <= 6; voter_term++) {
        struct rig *candidate = rig_new(2, "1:vvv 2");
        struct rig *voter =
            rig_open((struct log_loaded){.term = voter_term, .vote = 1}, "1:vvv", (struct entry_position){0});
        for (int round = 0; round < 3 && candidate->core.state != RAFT_LEADER; round++) {
            core_campaign(&candidate->core);
            for (int phase = 0; phase < 2 && candidate->core.state == RAFT_CANDIDATE; phase++) {
                forward(candidate, voter);
                forward(voter, candidate);
            }
        }
        CHECK_INT(candidate->core.state, RAFT_LEADER);
        rig_free(candidate);
        rig_free(voter);
    }
}

TEST(follower_votes_only_after_it_has_dismissed_its_leader)
{
    struct rig *rig = rig_new(2, "1:vvv");
    receive_entries(rig, 2, 1, 1, 1, "");
    CHECK(!grants(rig, 3, 3, true));
    core_dismiss_leader(&rig->core);
    CHECK(grants(rig, 3, 3, true));
    CHECK(grants(rig, 3, 3, false));
    CHECK_INT(rig->core.leader, 0);
    rig_free(rig);
}

TEST(early_election_starts_as_soon_as_the_pending_writes_complete)
{
    struct rig *rig = rig_new(2, "1:vvv");
    receive_entries(rig, 2, 1, 1, 1, "2");
    core_campaign(&rig->core);
    CHECK_INT(rig->core.state, RAFT_FOLLOWER);
    complete_write(rig);
    CHECK_INT(rig->core.state, RAFT_CANDIDATE);
    CHECK(rig->sent[3].type == RAFT_REQUEST_VOTE && rig->sent[3].request_vote.pre_vote);
    rig_free(rig);
}

TEST(node_votes_before_it_has_received_its_own_promotion)
{
    struct rig *rig = rig_new(2, "1:svv");
    receive_entries(rig, 2, 1, 1, 1, "");
    CHECK(!grants(rig, 3, 3, true));
    core_dismiss_leader(&rig->core);
    CHECK(!grants(rig, 3, 1, false));
    CHECK(grants(rig, 3, 3, true));
    CHECK_INT(rig->core.term, 2);
    CHECK(grants(rig, 3, 3, false));
    CHECK(rig->stored_term == 3 && rig->stored_vote == 3);
    CHECK(!grants(rig, 2, 3, false));
    receive_entries(rig, 3, 1, 1, 1, "2:vvv");
    core_dismiss_leader(&rig->core);
    CHECK(!grants(rig, 2, 3, false)); /* The vote still counts after the promotion. */
    rig_free(rig);
}

TEST(nonvoter_rejects_a_candidate_with_an_older_log)
{
    struct rig *rig = rig_new(4, "1:svv 4");
    CHECK(!grants(rig, 3, 5, true));
    CHECK(!grants(rig, 3, 5, false));
    rig_free(rig);
}

TEST(nonvoter_does_not_vote_while_installing_a_snapshot)
{
    struct rig *rig = rig_new(2, "1:svv");
    receive_snapshot(rig);
    core_dismiss_leader(&rig->core);
    CHECK(!grants(rig, 3, 3, false));
    rig_free(rig);
}

TEST(late_pre_vote_is_not_counted_as_a_vote)
{
    struct rig *rig = rig_new(2, "1:vvv");
    core_campaign(&rig->core);
    receive_grant(rig, 2, 3, true);
    receive_grant(rig, 3, 3, true);
    CHECK_INT(rig->core.state, RAFT_CANDIDATE);
    rig_free(rig);
}

TEST(late_pre_vote_does_not_raise_the_term_of_a_follower)
{
    struct rig *rig = rig_new(2, "1:vvv");
    receive_grant(rig, 3, 3, true);
    CHECK_INT(rig->core.term, 2);
    rig_free(rig);
}

/* ---- Lost entries ---- */

TEST(node_that_lost_entries_takes_no_part_in_elections_until_it_has_them_again)
{
    struct rig *rig = rig_open((struct log_loaded){.term = 2}, "1:vvv 2", (struct entry_position){2, 3});
    CHECK(!grants(rig, 3, 3, true) && !grants(rig, 3, 3, false));
    receive_entries(rig, 2, 2, 2, 1, "");
    receive_timeout_now(rig);
    CHECK_INT(rig->core.state, RAFT_FOLLOWER);
    tick(rig, 100);
    CHECK(!campaigns(rig));
    receive_entries(rig, 2, 2, 2, 1, "2");
    core_dismiss_leader(&rig->core);
    CHECK(!grants(rig, 3, 3, true));
    complete_write(rig);
    CHECK(grants(rig, 3, 3, true));
    CHECK(campaigns(rig));
    rig_free(rig);
}

TEST(sole_voter_that_lost_entries_waits_for_the_members_that_they_added)
{
    struct raft_snapshot *snapshot =
        snapshot_files_new((struct raft_snapshot_metadata){1, 1, members_of("v"), 1}, (struct raft_buffer){0});
    struct entry_position lost = {1, 2};
    struct rig *rigs[] = {
        rig_open((struct log_loaded){.term = 1}, "1:v", lost),
        rig_open((struct log_loaded){.term = 1, .snapshot = snapshot, .log.before = {1, 1}}, "", lost)};
    for (size_t i = 0; i < ARRAY_COUNT(rigs); i++) {
        CHECK_INT(rigs[i]->core.state, RAFT_FOLLOWER);
        if (rigs[i]->core.state == RAFT_FOLLOWER) receive_entries(rigs[i], 2, 1, 1, 2, "1:vv");
        CHECK(campaigns(rigs[i]));
        rig_free(rigs[i]);
    }
    snapshot_files_free(snapshot);
}

TEST(sole_voter_with_a_standby_leads_in_a_new_term_after_a_restart)
{
    struct rig *rig = rig_new(1, "1:v 1:vs");
    CHECK_INT(rig->core.state, RAFT_LEADER);
    CHECK_INT(rig->stored_term, 2);
    CHECK_INT(core_term_at(&rig->core, 3), 2);
    rig_free(rig);
}

TEST(leader_resends_entries_that_a_follower_lost_after_acknowledging_them)
{
    struct rig *rig = leader_new();
    for (unsigned i = 0; i < 8; i++) propose(rig);
    complete_writes(rig);
    receive_response(rig, 2, 0, 10);
    receive_response(rig, 2, 10, 4);
    CHECK_INT(rig->sent[2].append_entries.prev_log_index, 4);
    CHECK_INT(rig->sent[2].append_entries.n_entries, 6);
    receive_response(rig, 2, 10, 4);
    CHECK_INT(rig->sent[2].type, 0); /* Entries are resent at most once per tick. */
    compact(rig, 10, 2);
    tick(rig, 1);
    receive_response(rig, 2, 10, 4);
    CHECK_INT(rig->sent[2].type, RAFT_INSTALL_SNAPSHOT);
    CHECK(rig->core.state == RAFT_LEADER && rig->core.term == 3);
    rig_free(rig);
}

/* ---- Leader ---- */

TEST(new_leader_appends_exactly_one_barrier)
{
    static const char *const logs[] = {"1:vvv", "1:vvv 2"};
    for (size_t i = 0; i < ARRAY_COUNT(logs); i++) {
        struct rig *rig = rig_new(2, logs[i]);
        elect(rig);
        CHECK_INT(core_last_index(&rig->core), i + 2);
        CHECK_INT(rig->core.barrier_index, i + 2);
        rig_free(rig);
    }
}

TEST(entries_of_older_terms_commit_only_with_an_entry_of_the_current_term)
{
    struct rig *rig = rig_new(3, "1:vvv 2");
    elect(rig);
    complete_write(rig);
    receive_response(rig, 2, 0, 2);
    receive_response(rig, 3, 0, 2);
    /* All nodes have entry 2, but an entry of an older term can still be replaced (Raft paper, figure 8). */
    CHECK_INT(rig->core.commit_index, 1);
    receive_response(rig, 2, 0, 3);
    CHECK_INT(rig->core.commit_index, 3);
    rig_free(rig);
}

TEST(majority_index_is_committed_while_the_leader_has_newer_entries)
{
    struct rig *rig = leader_new();
    for (raft_index index = 3; index <= 9; index++) {
        propose(rig);
        complete_write(rig);
        receive_response(rig, 2, 0, index - 1); /* The follower always lags by one entry. */
    }
    CHECK_INT(rig->core.commit_index, 8);
    rig_free(rig);
}

TEST(leader_sends_entries_without_waiting_for_acknowledgements)
{
    struct rig *rig = leader_new();
    for (unsigned i = 0; i < 1000; i++) {
        propose(rig);
        complete_write(rig);
    }
    CHECK_INT(rig->sent[2].append_entries.prev_log_index, 1001);
    CHECK_INT(rig->sent[2].append_entries.n_entries, 1);
    rig_free(rig);
}

TEST(leader_keeps_pipelining_to_a_follower_that_misses_a_tick)
{
    struct rig *rig = leader_new();
    tick(rig, 2);
    propose(rig);
    CHECK_INT(rig->sent[2].append_entries.n_entries, 1);
    tick(rig, 2 * ELECTION_MS / HEARTBEAT_MS);
    CHECK_INT(rig->core.state, RAFT_FOLLOWER); /* A leader without a majority still steps down. */
    rig_free(rig);
}

TEST(leadership_is_transferred_when_the_target_has_all_entries)
{
    struct rig *rig = leader_new();
    propose(rig);
    propose(rig);
    CHECK(core_transfer(&rig->core, 2));
    receive_response(rig, 2, 0, 3);
    receive_response(rig, 2, 0, 4);
    CHECK_INT(rig->sent[2].type, RAFT_TIMEOUT_NOW);
    CHECK_INT(rig->sent[2].timeout_now.last_log_index, 4);
    rig_free(rig);
}

/* ---- Follower ---- */

TEST(heartbeat_acknowledges_and_commits_only_matching_entries)
{
    struct rig *rig = rig_new(3, "1:vvv 2 2"); /* Entries 2 and 3 came from a deposed leader. */
    receive_entries(rig, 3, 1, 1, 3, "");
    CHECK_INT(acknowledged(rig), 1);
    CHECK_INT(rig->core.commit_index, 1);
    rig_free(rig);
}

TEST(commit_index_never_decreases)
{
    struct rig *rig = rig_new(2, "1:vvv 2 2 2");
    receive_entries(rig, 2, 4, 2, 3, "");
    receive_entries(rig, 2, 2, 2, 4, "");
    CHECK_INT(rig->core.commit_index, 3);
    rig_free(rig);
}

TEST(commit_notification_gets_no_redundant_response)
{
    struct rig *rig = rig_new(2, "1:vvv");
    receive_entries(rig, 2, 1, 1, 1, "2 2");
    complete_write(rig);
    CHECK_INT(acknowledged(rig), 3);
    receive_entries(rig, 2, 3, 2, 2, "");
    CHECK_INT(rig->core.commit_index, 2);
    CHECK_INT(rig->sent[2].type, 0);
    /* A heartbeat always gets a response, so that the leader can track liveness. */
    receive_entries(rig, 2, 3, 2, 2, "");
    CHECK_INT(acknowledged(rig), 3);
    rig_free(rig);
}

TEST(entries_are_acknowledged_in_order_after_they_are_written)
{
    struct rig *rig = rig_new(2, "1:vvv");
    receive_entries(rig, 2, 1, 1, 1, "2");
    receive_entries(rig, 2, 2, 2, 1, "2 2");
    CHECK_INT(rig->sent[2].type, 0);
    complete_write(rig);
    CHECK_INT(acknowledged(rig), 2);
    complete_write(rig);
    CHECK_INT(acknowledged(rig), 4);
    rig_free(rig);
}

TEST(write_of_a_truncated_entry_acknowledges_nothing)
{
    struct rig *rig = rig_new(2, "1:vvv");
    receive_entries(rig, 2, 1, 1, 1, "2");
    receive_entries(rig, 3, 1, 1, 1, "3"); /* A second leader replaces entry 2. */
    receive_entries(rig, 4, 1, 1, 1, "2"); /* A third leader resends the original entry 2. */
    for (raft_index i = 0; i < 3; i++) {
        complete_write(rig);
        receive_entries(rig, 4, 2, 2, 1, "");
        CHECK_INT(acknowledged(rig), i < 2 ? 1 : 2);
    }
    rig_free(rig);
}

TEST(second_truncation_also_invalidates_the_older_writes)
{
    struct rig *rig = rig_new(2, "1:vvv 2");
    receive_entries(rig, 2, 2, 2, 1, "2 2");
    receive_entries(rig, 3, 3, 2, 1, "3"); /* Replaces entry 4. */
    receive_entries(rig, 4, 1, 1, 1, "4 4 4"); /* Replaces all but entry 1. */
    for (raft_index i = 0; i < 3; i++) {
        complete_write(rig);
        CHECK_INT(rig->core.stored_index, i < 2 ? 1 : 4);
    }
    rig_free(rig);
}

TEST(response_to_a_deposed_leader_acknowledges_nothing)
{
    struct rig *rig = rig_new(3, "1:vvv");
    for (int is_snapshot = 0; is_snapshot < 2; is_snapshot++) {
        receive_entries(rig, 3, 1, 1, 1, ""); /* Leaves a plausible index on the stack. */
        if (is_snapshot)
            receive_snapshot(rig);
        else
            receive_entries(rig, 2, 1, 1, 1, "2");
        CHECK_INT(rig->sent[2].append_entries_result.term, 3);
        CHECK_INT(rig->sent[2].append_entries_result.rejected, 0);
        CHECK_INT(acknowledged(rig), 0);
    }
    rig_free(rig);
}

/* ---- Snapshots ---- */

TEST(node_does_not_campaign_while_installing_a_snapshot)
{
    struct rig *rig = rig_new(2, "1:vvv");
    receive_entries(rig, 2, 1, 1, 1, "2");
    receive_snapshot(rig);
    receive_snapshot(rig);
    CHECK_INT(rig->installs, 1);
    complete_write(rig); /* The snapshot has replaced this entry. */
    CHECK_INT(rig->core.stored_index, 0);
    tick(rig, 100);
    receive_timeout_now(rig);
    CHECK_INT(rig->core.state, RAFT_FOLLOWER);
    core_installed(&rig->core);
    CHECK_INT(acknowledged(rig), 50);
    CHECK(campaigns(rig));
    rig_free(rig);
}

TEST(follower_with_a_newer_snapshot_than_the_leader_resumes_from_its_snapshot)
{
    struct rig *rig = rig_new(2, "1:vvv");
    receive_snapshot(rig);
    core_installed(&rig->core);
    receive_entries(rig, 3, 46, 2, 46, "2 2");
    CHECK_INT(rig->sent[2].append_entries_result.rejected, 0);
    CHECK_INT(acknowledged(rig), 50);
    receive_entries(rig, 3, 46, 2, 46, "2 2 2 2 2 2");
    complete_writes(rig);
    CHECK_INT(acknowledged(rig), 52);
    rig_free(rig);
}

/* ---- Membership changes ---- */

/* Elects node 1 and submits a change. This aborts if libraft still waits for an earlier change to commit. */
static void check_accepts_change(struct rig *rig)
{
    struct log_content change = {0};
    complete_writes(rig);
    elect(rig);
    add_entries(&change, "1:vvs");
    core_submit(&rig->core, RAFT_CHANGE, bytes_of(change.entries[0].buf.base, change.entries[0].buf.len));
    CHECK_INT(core_voters(&rig->core), 2);
    log_content_free(&change);
}

TEST(snapshot_clears_a_pending_membership_change_that_it_covers)
{
    struct rig *rig = rig_new(2, "1:vvv");
    receive_entries(rig, 2, 1, 1, 1, "2:vvvs");
    receive_snapshot(rig);
    complete_writes(rig);
    core_installed(&rig->core);
    CHECK_INT(rig->core.members.n, 3);
    check_accepts_change(rig);
    rig_free(rig);
}

TEST(membership_change_inside_a_message_is_committed)
{
    struct rig *rig = rig_new(2, "1:vvv");
    receive_entries(rig, 2, 1, 1, 3, "2 2:vvvs");
    check_accepts_change(rig);
    rig_free(rig);
}

TEST(membership_change_inside_a_message_is_rolled_back)
{
    struct rig *rig = rig_new(2, "1:svv");
    receive_entries(rig, 2, 1, 1, 1, "2 2:vvv");
    receive_entries(rig, 3, 2, 2, 1, "3");
    CHECK(!core_is_voter(&rig->core, 1));
    CHECK(!campaigns(rig));
    rig_free(rig);
}

TEST(repeated_or_rejected_membership_change_does_not_commit_the_pending_change)
{
    struct rig *rig = rig_new(2, "1:svv");
    receive_entries(rig, 2, 1, 1, 1, "2:vvv");
    receive_entries(rig, 2, 1, 1, 1, "2:vvv");
    receive_entries(rig, 3, 2, 3, 1, "3:svvs"); /* This leader has a different entry 2. */
    receive_entries(rig, 3, 1, 1, 1, "3");
    CHECK(!campaigns(rig));
    rig_free(rig);
}

TEST(rollback_keeps_the_previous_membership_change)
{
    struct rig *rig = rig_new(2, "1:svv");
    receive_entries(rig, 2, 1, 1, 1, "2:vvv");
    receive_entries(rig, 2, 2, 2, 2, "2:vvvs");
    receive_entries(rig, 3, 2, 2, 2, "3");
    CHECK_INT(rig->core.members.n, 3);
    CHECK(campaigns(rig));
    rig_free(rig);
}

TEST(membership_change_is_rolled_back_after_the_previous_configuration_was_compacted)
{
    struct rig *rig = rig_new(2, "1:vvv 2 2 2 2");
    receive_entries(rig, 2, 5, 2, 5, "");
    compact(rig, 5, 1);
    receive_entries(rig, 2, 5, 2, 5, "2:svv");
    CHECK_INT(core_voters(&rig->core), 2);
    receive_entries(rig, 3, 5, 2, 5, "3");
    CHECK_INT(core_voters(&rig->core), 3);
    CHECK(campaigns(rig));
    rig_free(rig);
}

TEST(membership_change_is_rolled_back_after_a_restart)
{
    struct rig *rig = rig_new(2, "1:vvv 2:svv");
    CHECK_INT(core_voters(&rig->core), 2);
    receive_entries(rig, 3, 1, 1, 1, "3");
    CHECK_INT(core_voters(&rig->core), 3);
    CHECK(campaigns(rig));
    rig_free(rig);
}
