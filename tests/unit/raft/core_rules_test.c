/* Tests the workarounds for cases in which libraft alone would violate the Raft protocol. Node 1 runs libraft on
 * log_io, and each test injects the messages of nodes 2 and 3. Disk writes complete only while the test runs the event
 * loop. */
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "common/base/mem.h"
#include "raft/core_rules.h"
#include "raft/log_io.h"
#include "raft/log_store.h"
#include "raft/message_codec.h"
#include "tests/unit/loop_until.h"
#include "tests/unit/test.h"

#define SENDS_MAX 64
#define HOUR_MS 3600000u /* Long enough that no timer expires during a test. */

struct rig {
    uv_loop_t loop;
    struct log_io *io;
    struct raft raft;
    struct raft_fsm fsm;
    char directory[32];
    unsigned written, wanted; /* Number of completed disk writes, and the number to wait for. */
    bool is_closed;
    struct raft_message sent; /* The last message sent. Its payload and address must not be used. */
    struct raft_io_send *sends[SENDS_MAX];
    unsigned sends_count;
    bool is_disconnected;
    struct raft_barrier barrier; /* The barrier that a new leader appends, as in replog.c. */
    raft_term barrier_term;
    bool has_barriers;
};

/* ---- Disk and network ---- */

static void three_voters(struct raft_configuration *configuration)
{
    raft_configuration_init(configuration);
    INVARIANT(raft_configuration_add(configuration, 1, "one", RAFT_VOTER) == 0);
    INVARIANT(raft_configuration_add(configuration, 2, "two", RAFT_VOTER) == 0);
    INVARIANT(raft_configuration_add(configuration, 3, "three", RAFT_VOTER) == 0);
}

/* Writes an initial log. Entry 1 is the configuration, followed by `count` entries of term `entries_term`. */
static void store_log(const char *directory, raft_term term, unsigned count, raft_term entries_term)
{
    static const uint8_t payload[8];
    struct disk disk;
    struct log_store store;
    struct raft_configuration configuration;
    struct bytes_buffer encoded = {0};
    struct text_builder why = {0};
    INVARIANT(disk_open(&disk, directory, &why) == 0 && log_store_open(&store, &disk, 1, 1, LOG_STORE_NEW, &why) == 0);
    three_voters(&configuration);
    configuration_encode(&encoded, &configuration);
    raft_configuration_close(&configuration);
    for (unsigned i = 0; i <= count; i++) {
        struct raft_entry entry = {
            .term = entries_term, .type = RAFT_COMMAND, .buf = {(void *)(uintptr_t)payload, sizeof payload}};
        if (i == 0) entry = (struct raft_entry){.term = 1, .type = RAFT_CHANGE, .buf = {encoded.data, encoded.length}};
        log_files_add(&store.log, log_store_track(&store, &entry, 1), &entry, 1);
    }
    INVARIANT(log_files_flush(&store.log, &why) == 0 && vote_file_set(&store.vote, term, 0, &why) == 0);
    bytes_buffer_free(&encoded);
    log_store_close(&store);
    disk_close(&disk);
}

static bool on_send(void *self, struct raft_io_send *req, const struct raft_message *message)
{
    struct rig *rig = self;
    INVARIANT(message->server_id != 0 && strlen(message->server_address) > 0);
    rig->sent = *message;
    if (rig->is_disconnected) return false;
    INVARIANT(rig->sends_count < SENDS_MAX);
    if (req->cb != NULL) rig->sends[rig->sends_count++] = req;
    return true;
}

static void on_written(void *self, double seconds)
{
    (void)seconds;
    ((struct rig *)self)->written++;
}

/* ---- State machine and callbacks ---- */

static int machine_apply(struct raft_fsm *fsm, const struct raft_buffer *buffer, void **result)
{
    (void)fsm, (void)buffer;
    *result = NULL;
    return 0;
}

static int machine_snapshot(struct raft_fsm *fsm, struct raft_buffer *buffers[], unsigned *n)
{
    (void)fsm;
    *buffers = raft_calloc(1, sizeof **buffers);
    **buffers = (struct raft_buffer){.base = raft_calloc(1, 8), .len = 8};
    *n = 1;
    return 0;
}

static int machine_restore(struct raft_fsm *fsm, struct raft_buffer *buffer)
{
    (void)fsm;
    raft_free(buffer->base);
    return 0;
}

static void on_step(void *self)
{
    struct rig *rig = self;
    if (!rig->has_barriers || rig->raft.state != RAFT_LEADER || rig->barrier_term == rig->raft.current_term) return;
    rig->barrier_term = rig->raft.current_term;
    INVARIANT(raft_barrier(&rig->raft, &rig->barrier, NULL) == 0);
}

/* ---- Test driver ---- */

static void rig_start(struct rig *rig)
{
    struct text_builder why = {0};
    struct log_io_options options = {.loop = &rig->loop,
                                     .directory = rig->directory,
                                     .has_others = true,
                                     .file_bytes = 1u << 16,
                                     .check_ms = HOUR_MS,
                                     .seed = 1,
                                     .self = rig,
                                     .send = on_send,
                                     .on_step = on_step,
                                     .on_written = on_written};
    INVARIANT(log_io_open(&rig->io, &options, &why) == 0);
    rig->fsm = (struct raft_fsm){
        .version = 1, .apply = machine_apply, .snapshot = machine_snapshot, .restore = machine_restore};
    INVARIANT(raft_init(&rig->raft, log_io_raft_io(rig->io), &rig->fsm, 1, "one") == 0);
    raft_set_heartbeat_timeout(&rig->raft, HOUR_MS);
    raft_set_election_timeout(&rig->raft, 5 * HOUR_MS);
    INVARIANT(raft_start(&rig->raft) == 0);
}

/* Starts a node in `term`. Its log contains the configuration and `stored_count` entries of term `stored_term`. */
static struct rig *rig_new(raft_term term, unsigned stored_count, raft_term stored_term)
{
    struct rig *rig = mem_zalloc(sizeof *rig);
    (void)snprintf(rig->directory, sizeof rig->directory, "/tmp/perun-rules-XXXXXX");
    INVARIANT(mkdtemp(rig->directory) != NULL && uv_loop_init(&rig->loop) == 0);
    store_log(rig->directory, term, stored_count, stored_term);
    rig_start(rig);
    return rig;
}

static void finish_sends(struct rig *rig)
{
    for (unsigned i = 0; i < rig->sends_count; i++) rig->sends[i]->cb(rig->sends[i], 0);
    rig->sends_count = 0;
}

static bool is_written(void *arg)
{
    return ((struct rig *)arg)->written >= ((struct rig *)arg)->wanted;
}

/* Runs the loop until disk write number `i` (counting from 0) has completed. */
static void wait_for_write(struct rig *rig, unsigned i)
{
    rig->wanted = i + 1;
    CHECK(loop_until(&rig->loop, is_written, rig, TEST_TIMEOUT_MS));
    finish_sends(rig);
}

static void on_closed(struct raft *raft)
{
    container_of(raft, struct rig, raft)->is_closed = true;
}

static bool is_closed(void *arg)
{
    return ((struct rig *)arg)->is_closed;
}

static void remove_file(void *arg, const char *name)
{
    const struct disk *disk = arg;
    (void)disk->remove(disk->self, name);
}

static void rig_stop(struct rig *rig)
{
    finish_sends(rig);
    raft_close(&rig->raft, on_closed);
    CHECK(loop_until(&rig->loop, is_closed, rig, TEST_TIMEOUT_MS));
    log_io_free(rig->io);
    rig->is_closed = false;
}

static void rig_free(struct rig *rig)
{
    struct disk disk;
    struct text_builder why = {0};
    rig_stop(rig);
    INVARIANT(uv_loop_close(&rig->loop) == 0 && disk_open(&disk, rig->directory, &why) == 0 &&
              disk.list(disk.self, remove_file, &disk) == 0);
    disk_close(&disk);
    (void)rmdir(rig->directory);
    free(rig);
}

static void receive(struct rig *rig, raft_id from, struct raft_message message)
{
    message.server_id = from;
    message.server_address = from == 2 ? "two" : "three";
    log_io_receive(rig->io, &message);
    finish_sends(rig);
}

/* Injects an AppendEntries request from node 2, the leader of `term`, with `count` entries of term `entries_term`. */
static void receive_entries(struct rig *rig, raft_term term, raft_index prev_index, raft_term prev_term,
                            raft_index commit, unsigned count, raft_term entries_term)
{
    struct raft_entry *entries = count == 0 ? NULL : raft_calloc(count, sizeof *entries);
    uint8_t *batch = count == 0 ? NULL : raft_calloc(count, 8);
    for (unsigned i = 0; i < count; i++)
        entries[i] =
            (struct raft_entry){.term = entries_term, .type = RAFT_COMMAND, .buf = {batch + 8 * i, 8}, .batch = batch};
    receive(rig, 2,
            (struct raft_message){.type = RAFT_IO_APPEND_ENTRIES,
                                  .append_entries = {.term = term,
                                                     .prev_log_index = prev_index,
                                                     .prev_log_term = prev_term,
                                                     .leader_commit = commit,
                                                     .entries = entries,
                                                     .n_entries = count}});
}

/* Injects a response in which node `from` acknowledges all entries up to `index`. */
static void receive_ack(struct rig *rig, raft_id from, raft_index index)
{
    receive(rig, from,
            (struct raft_message){.type = RAFT_IO_APPEND_ENTRIES_RESULT,
                                  .append_entries_result = {.term = rig->raft.current_term, .last_log_index = index}});
}

static void expire_election_timer(struct rig *rig)
{
    log_io_expire(rig->io, false);
    log_io_step(rig->io);
    finish_sends(rig);
}

static void elect(struct rig *rig)
{
    expire_election_timer(rig);
    receive(rig, 2,
            (struct raft_message){.type = RAFT_IO_REQUEST_VOTE_RESULT,
                                  .request_vote_result = {.term = rig->raft.current_term,
                                                          .vote_granted = true,
                                                          .pre_vote = raft_tribool_false}});
    INVARIANT(rig->raft.state == RAFT_LEADER);
}

static void propose(struct rig *rig, struct raft_apply *req)
{
    struct raft_buffer command = {.base = raft_calloc(1, 8), .len = 8};
    INVARIANT(raft_apply(&rig->raft, req, &command, 1, NULL) == 0);
    finish_sends(rig);
}

/* ---- Voting ---- */

static bool votes_for(struct rig *rig, raft_id candidate, raft_term term)
{
    rig->sent = (struct raft_message){0};
    receive(rig, candidate,
            (struct raft_message){
                .type = RAFT_IO_REQUEST_VOTE,
                .request_vote = {.term = term, .candidate_id = candidate, .last_log_index = 9, .last_log_term = 3}});
    return rig->sent.type == RAFT_IO_REQUEST_VOTE_RESULT && rig->sent.request_vote_result.vote_granted;
}

TEST(node_votes_once_per_term_during_a_leadership_transfer)
{
    struct rig *rig = rig_new(2, 0, 0);
    struct raft_transfer transfer;
    elect(rig);
    CHECK_INT(raft_transfer(&rig->raft, &transfer, 3, NULL), 0);
    receive(rig, 2,
            (struct raft_message){.type = RAFT_IO_APPEND_ENTRIES_RESULT,
                                  .append_entries_result = {.term = 4, .rejected = 1, .last_log_index = 1}});
    CHECK(votes_for(rig, 2, 4));
    CHECK(!votes_for(rig, 3, 4)); /* Even the transfer target does not get a second vote in this term. */
    CHECK(votes_for(rig, 3, 5));
    rig_free(rig);
}

/* Delivers the last message of `from` to `to`. Each rig is node 1 and sees the other rig as node 2. */
static void forward(struct rig *from, struct rig *to)
{
    struct raft_message message = from->sent;
    if (message.type == RAFT_IO_REQUEST_VOTE) message.request_vote.candidate_id = 2;
    receive(to, 2, message);
}

TEST(node_with_the_longer_log_is_elected_by_a_voter_with_a_higher_term)
{
    for (raft_term voter_term = 2; voter_term <= 6; voter_term++) {
        struct rig *candidate = rig_new(2, 1, 2), *voter = rig_new(voter_term - 1, 0, 0);
        expire_election_timer(voter); /* The voter votes for itself in voter_term. */
        raft_set_pre_vote(&candidate->raft, true);
        for (int round = 0; round < 3 && candidate->raft.state != RAFT_LEADER; round++) {
            expire_election_timer(candidate);
            for (int phase = 0; phase < 2 && candidate->raft.state == RAFT_CANDIDATE; phase++) {
                forward(candidate, voter);
                forward(voter, candidate);
            }
        }
        CHECK_INT(candidate->raft.state, RAFT_LEADER);
        rig_free(candidate);
        rig_free(voter);
    }
}

TEST(new_leader_does_not_commit_an_inherited_entry_that_is_still_being_written)
{
    struct rig *rig = rig_new(2, 0, 0);
    receive_entries(rig, 2, 1, 1, 1, 1, 2);
    elect(rig); /* The node campaigns with entry 2, which is not on disk yet. */
    receive_ack(rig, 2, 2);
    CHECK_INT(rig->raft.commit_index, 1);
    wait_for_write(rig, 0);
    CHECK_INT(rig->raft.commit_index, 1);
    rig_free(rig);
}

/* ---- Committing on the leader ---- */

TEST(entries_of_older_terms_commit_only_with_an_entry_of_the_current_term)
{
    struct rig *rig = rig_new(3, 1, 2);
    rig->has_barriers = true;
    elect(rig);
    receive_ack(rig, 2, 2);
    /* A majority has entry 2, but an entry of an older term can still be replaced (Raft paper, figure 8). */
    CHECK_INT(rig->raft.commit_index, 1);
    wait_for_write(rig, 0);
    CHECK_INT(rig->raft.commit_index, 1);
    receive_ack(rig, 3, 2);
    CHECK_INT(rig->raft.commit_index, 1);
    receive_ack(rig, 2, 3);
    CHECK_INT(rig->raft.commit_index, 3);
    rig_free(rig);
}

TEST(late_write_completion_does_not_commit_an_entry_of_an_older_term)
{
    struct rig *rig = rig_new(2, 0, 0);
    struct raft_apply apply;
    elect(rig);
    propose(rig, &apply); /* Appends entry 2 in term 3. Its disk write stays pending. */
    receive_entries(rig, 4, 1, 1, 1, 0, 0); /* Node 2 briefly becomes the leader. */
    elect(rig);
    receive_ack(rig, 2, 2);
    wait_for_write(rig, 0);
    CHECK_INT(rig->raft.commit_index, 1);
    CHECK_INT(rig->raft.last_stored, 2);
    propose(rig, &apply);
    wait_for_write(rig, 1);
    receive_ack(rig, 2, 3);
    CHECK_INT(rig->raft.commit_index, 3);
    rig_free(rig);
}

TEST(majority_index_is_committed_while_the_leader_has_newer_entries)
{
    struct rig *rig = rig_new(2, 0, 0);
    struct raft_apply applies[8];
    elect(rig);
    for (unsigned i = 0; i < 8; i++) {
        propose(rig, &applies[i]);
        wait_for_write(rig, i);
        if (i > 0) receive_ack(rig, 2, i + 1); /* The follower always lags by one entry. */
    }
    CHECK_INT(rig->raft.commit_index, 8);
    rig_free(rig);
}

TEST(send_failure_is_reported_to_the_leader_asynchronously)
{
    struct rig *rig = rig_new(2, 0, 0);
    struct raft_apply apply;
    elect(rig);
    receive_ack(rig, 2, 1);
    rig->is_disconnected = true;
    /* libraft frees the request in its callback but still uses it after the send call, so the callback must be
     * deferred. */
    propose(rig, &apply);
    wait_for_write(rig, 0);
    CHECK_INT(rig->raft.state, RAFT_LEADER);
    receive_ack(rig, 2, 2);
    CHECK_INT(rig->raft.commit_index, 2);
    rig_free(rig);
}

/* ---- Acknowledging and applying on a follower ---- */

TEST(heartbeat_acknowledges_and_commits_only_matching_entries)
{
    struct rig *rig = rig_new(3, 2, 2); /* Entries 2 and 3 came from a deposed leader. */
    receive_entries(rig, 3, 1, 1, 3, 0, 0);
    CHECK_INT(rig->sent.append_entries_result.last_log_index, 1);
    CHECK_INT(rig->raft.last_applied, 1);
    rig_free(rig);
}

TEST(commit_notification_gets_no_redundant_response)
{
    struct rig *rig = rig_new(2, 0, 0);
    receive_entries(rig, 2, 1, 1, 1, 2, 2);
    wait_for_write(rig, 0);
    CHECK_INT(rig->sent.append_entries_result.last_log_index, 3);
    rig->sent = (struct raft_message){0};
    receive_entries(rig, 2, 3, 2, 2, 0, 0);
    CHECK_INT(rig->raft.last_applied, 2);
    CHECK_INT(rig->sent.type, 0);
    /* A heartbeat always gets a response, so that the leader can track liveness. */
    receive_entries(rig, 2, 3, 2, 2, 0, 0);
    CHECK_INT(rig->sent.append_entries_result.last_log_index, 3);
    rig_free(rig);
}

TEST(truncated_entry_is_accepted_again_only_after_its_pending_write_completes)
{
    struct rig *rig = rig_new(2, 0, 0);
    receive_entries(rig, 2, 1, 1, 1, 1, 2); /* The first leader sends entry 2, whose write stays pending. */
    receive_entries(rig, 3, 1, 1, 1, 1, 3); /* A second leader replaces entry 2. */
    receive_entries(rig, 4, 1, 1, 1, 1, 2); /* A third leader resends the original entry 2. */
    CHECK_INT(rig->sent.append_entries_result.last_log_index, 1);
    CHECK_INT(rig->raft.follower_state.current_leader.id, 2);
    wait_for_write(rig, 0);
    CHECK_INT(rig->sent.append_entries_result.last_log_index, 1);
    receive_entries(rig, 4, 1, 1, 1, 1, 2);
    wait_for_write(rig, 1);
    CHECK_INT(rig->sent.append_entries_result.last_log_index, 1);
    wait_for_write(rig, 2);
    CHECK_INT(rig->sent.append_entries_result.last_log_index, 2);
    CHECK_INT(rig->raft.last_stored, 2);
    rig_free(rig);
}

TEST(entries_are_acknowledged_in_order_after_they_are_written)
{
    struct rig *rig = rig_new(2, 0, 0);
    receive_entries(rig, 2, 1, 1, 1, 1, 2);
    receive_entries(rig, 2, 2, 2, 1, 2, 2);
    CHECK(rig->sent.append_entries_result.last_log_index <= 1);
    while (rig->raft.last_stored < 4 && rig->written < 2) {
        wait_for_write(rig, rig->written);
        CHECK_INT(rig->sent.append_entries_result.last_log_index, rig->raft.last_stored);
    }
    CHECK_INT(rig->raft.last_stored, 4);
    rig_free(rig);
}

TEST(write_completion_sends_no_response_if_the_leader_is_unknown)
{
    struct rig *rig = rig_new(2, 0, 0);
    receive_entries(rig, 2, 1, 1, 1, 1, 2);
    expire_election_timer(rig); /* The leader times out before node 3 requests a vote. */
    CHECK(votes_for(rig, 3, 9));
    CHECK(rig->raft.state == RAFT_FOLLOWER && rig->raft.follower_state.current_leader.id == 0);
    wait_for_write(rig, 0);
    CHECK_INT(rig->raft.last_stored, 2);
    rig_free(rig);
}

TEST(failure_to_send_a_response_is_harmless)
{
    struct rig *rig = rig_new(2, 0, 0);
    rig->is_disconnected = true;
    receive_entries(rig, 2, 5, 2, 1, 1, 2);
    CHECK_INT(rig->raft.state, RAFT_FOLLOWER);
    expire_election_timer(rig);
    CHECK_INT(rig->raft.state, RAFT_CANDIDATE);
    rig_free(rig);
}

/* ---- Snapshots ---- */

static void receive_snapshot(struct rig *rig)
{
    struct raft_message message = {.type = RAFT_IO_INSTALL_SNAPSHOT,
                                   .install_snapshot = {.term = 2,
                                                        .last_index = 50,
                                                        .last_term = 2,
                                                        .conf_index = 1,
                                                        .data = {.base = raft_calloc(1, 8), .len = 8}}};
    three_voters(&message.install_snapshot.conf);
    receive(rig, 2, message);
}

static bool has_snapshot(void *arg)
{
    return ((struct rig *)arg)->sent.append_entries_result.last_log_index == 50;
}

static void store_snapshot(struct rig *rig)
{
    CHECK(loop_until(&rig->loop, has_snapshot, rig, TEST_TIMEOUT_MS));
    finish_sends(rig);
}

TEST(node_does_not_campaign_while_installing_a_snapshot)
{
    struct rig *rig = rig_new(2, 0, 0);
    receive_snapshot(rig);
    expire_election_timer(rig);
    receive(rig, 2,
            (struct raft_message){.type = RAFT_IO_TIMEOUT_NOW,
                                  .timeout_now = {.term = 2, .last_log_index = 50, .last_log_term = 2}});
    CHECK_INT(rig->raft.state, RAFT_FOLLOWER);
    store_snapshot(rig);
    CHECK_INT(rig->sent.append_entries_result.last_log_index, 50);
    expire_election_timer(rig);
    CHECK_INT(rig->raft.state, RAFT_CANDIDATE);
    rig_free(rig);
}

/* Injects a configuration entry of term 2 that adds a fourth member. All earlier entries are marked as committed. */
static void receive_member_change(struct rig *rig, raft_index prev_index, raft_term prev_term)
{
    struct raft_configuration members;
    struct bytes_buffer encoded = {0};
    three_voters(&members);
    INVARIANT(raft_configuration_add(&members, 4, "four", RAFT_VOTER) == 0);
    configuration_encode(&encoded, &members);
    raft_configuration_close(&members);
    struct raft_entry *entry = raft_calloc(1, sizeof *entry);
    *entry =
        (struct raft_entry){.term = 2, .type = RAFT_CHANGE, .buf = {raft_calloc(1, encoded.length), encoded.length}};
    memcpy(entry->buf.base, encoded.data, encoded.length);
    entry->batch = entry->buf.base;
    bytes_buffer_free(&encoded);
    receive(rig, 2,
            (struct raft_message){.type = RAFT_IO_APPEND_ENTRIES,
                                  .append_entries = {.term = 2,
                                                     .prev_log_index = prev_index,
                                                     .prev_log_term = prev_term,
                                                     .leader_commit = prev_index,
                                                     .entries = entry,
                                                     .n_entries = 1}});
}

/* The node receives a membership change, and then a snapshot that covers the change before it is committed locally. */
TEST(snapshot_clears_a_pending_membership_change_that_it_covers)
{
    struct rig *rig = rig_new(2, 0, 0);
    receive_member_change(rig, 1, 1);
    wait_for_write(rig, 0);
    CHECK_INT(rig->raft.configuration_uncommitted_index, 2);
    receive_snapshot(rig);
    store_snapshot(rig);
    /* Otherwise the node would reject all membership changes as leader. */
    CHECK_INT(rig->raft.configuration_uncommitted_index, 0);
    rig_free(rig);
}

static bool is_compacted(void *arg)
{
    return core_rules_term_of(&((struct rig *)arg)->raft, 1) == 0;
}

TEST(membership_change_is_rolled_back_after_the_previous_configuration_was_compacted)
{
    struct rig *rig = rig_new(2, 0, 0);
    raft_set_snapshot_threshold(&rig->raft, 20);
    raft_set_snapshot_trailing(&rig->raft, 5);
    receive_entries(rig, 2, 1, 1, 1, 40, 2);
    wait_for_write(rig, 0);
    receive_entries(rig, 2, 41, 2, 41, 0, 0);
    CHECK(loop_until(&rig->loop, is_compacted, rig, TEST_TIMEOUT_MS));
    receive_member_change(rig, 41, 2);
    wait_for_write(rig, rig->written);
    CHECK_INT(rig->raft.configuration.n, 4);
    receive_entries(rig, 3, 41, 2, 41, 1, 3);
    CHECK_INT(rig->raft.configuration.n, 3);
    rig_free(rig);
}

TEST(membership_change_is_rolled_back_after_a_restart)
{
    struct rig *rig = rig_new(2, 0, 0);
    receive_member_change(rig, 1, 1);
    wait_for_write(rig, 0);
    rig_stop(rig);
    rig_start(rig);
    CHECK_INT(rig->raft.configuration.n, 4);
    receive_entries(rig, 3, 1, 1, 1, 1, 3);
    CHECK_INT(rig->raft.configuration.n, 3);
    rig_free(rig);
}

TEST(follower_with_a_newer_snapshot_than_the_leader_resumes_from_its_snapshot)
{
    struct rig *rig = rig_new(2, 0, 0);
    receive_snapshot(rig);
    store_snapshot(rig);
    /* The new leader sends entries after index 46, which the local snapshot already covers. */
    receive_entries(rig, 3, 46, 2, 46, 2, 2);
    CHECK_INT(rig->sent.append_entries_result.rejected, 0);
    CHECK_INT(rig->sent.append_entries_result.last_log_index, 50);
    receive_entries(rig, 3, 46, 2, 46, 6, 2);
    wait_for_write(rig, 0);
    CHECK_INT(rig->sent.append_entries_result.last_log_index, 52);
    rig_free(rig);
}
