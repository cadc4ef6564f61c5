/* The core of libraft over log_io, whose disk says that something is written only while the test runs the loop, and over a network that does nothing
 * by itself: the test says what the other members, 2 and 3, say. Each test is a way in which the core alone breaks a rule of Raft. */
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
#define HOUR_MS 3600000u                 /* no timer runs out by itself */

struct rig {
    uv_loop_t loop;
    struct log_io *io;
    struct raft raft;
    struct raft_fsm fsm;
    char directory[32];
    unsigned written, wanted;            /* writes that are on disk */
    bool is_closed;
    struct raft_message sent;            /* the last one; without payload and address */
    struct raft_io_send *sends[SENDS_MAX];
    unsigned sends_count;
    bool is_cut_off;
    struct raft_barrier barrier;         /* of a new leader, as replog.c does it */
    raft_term barrier_term;
    bool has_barriers;
};

/* ---- disk and network ---- */

static void three_voters(struct raft_configuration *configuration)
{
    raft_configuration_init(configuration);
    INVARIANT(raft_configuration_add(configuration, 1, "one", RAFT_VOTER) == 0);
    INVARIANT(raft_configuration_add(configuration, 2, "two", RAFT_VOTER) == 0);
    INVARIANT(raft_configuration_add(configuration, 3, "three", RAFT_VOTER) == 0);
}

/* Entry 1 is the configuration; entries 2 to 1 + count are of entries_term. */
static void store_log(const char *directory, raft_term term, unsigned count, raft_term entries_term)
{
    static const uint8_t payload[8];
    struct disk disk;
    struct log_store store;
    struct raft_configuration configuration;
    struct bytes_buffer encoded = { 0 };
    struct text_builder why = { 0 };
    INVARIANT(disk_open(&disk, directory, &why) == 0 && log_store_open(&store, &disk, 1, 1, LOG_STORE_NEW, &why) == 0);
    three_voters(&configuration);
    configuration_encode(&encoded, &configuration);
    raft_configuration_close(&configuration);
    for (unsigned i = 0; i <= count; i++) {
        struct raft_entry entry = { .term = entries_term, .type = RAFT_COMMAND, .buf = { (void *)(uintptr_t)payload, sizeof payload } };
        if (i == 0) entry = (struct raft_entry){ .term = 1, .type = RAFT_CHANGE, .buf = { encoded.data, encoded.length } };
        log_files_add(&store.log, log_store_take(&store, &entry, 1), &entry, 1);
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
    if (rig->is_cut_off) return false;
    INVARIANT(rig->sends_count < SENDS_MAX);
    if (req->cb != NULL) rig->sends[rig->sends_count++] = req;
    return true;
}

static void on_written(void *self, double seconds)
{
    (void)seconds;
    ((struct rig *)self)->written++;
}

/* ---- the machine and the owner ---- */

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
    **buffers = (struct raft_buffer){ .base = raft_calloc(1, 8), .len = 8 };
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

/* ---- driving it ---- */

static void rig_start(struct rig *rig)
{
    struct text_builder why = { 0 };
    struct log_io_options options = { .loop = &rig->loop, .directory = rig->directory, .has_others = true, .file_bytes = 1u << 16, .check_ms = HOUR_MS,
                                      .seed = 1, .self = rig, .send = on_send, .on_step = on_step, .on_written = on_written };
    INVARIANT(log_io_open(&rig->io, &options, &why) == 0);
    rig->fsm = (struct raft_fsm){ .version = 1, .apply = machine_apply, .snapshot = machine_snapshot, .restore = machine_restore };
    INVARIANT(raft_init(&rig->raft, log_io_of_core(rig->io), &rig->fsm, 1, "one") == 0);
    raft_set_heartbeat_timeout(&rig->raft, HOUR_MS);
    raft_set_election_timeout(&rig->raft, 5 * HOUR_MS);
    INVARIANT(raft_start(&rig->raft) == 0);
}

/* In `term`, with entries 2 to 1 + stored_count of stored_term behind the configuration. */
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

/* The i-th write is on disk. */
static void written(struct rig *rig, unsigned i)
{
    rig->wanted = i + 1;
    CHECK(loop_until(&rig->loop, is_written, rig, TEST_PATIENCE_MS));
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
    CHECK(loop_until(&rig->loop, is_closed, rig, TEST_PATIENCE_MS));
    log_io_free(rig->io);
    rig->is_closed = false;
}

static void rig_free(struct rig *rig)
{
    struct disk disk;
    struct text_builder why = { 0 };
    rig_stop(rig);
    INVARIANT(uv_loop_close(&rig->loop) == 0 && disk_open(&disk, rig->directory, &why) == 0 && disk.each(disk.self, remove_file, &disk) == 0);
    disk_close(&disk);
    (void)rmdir(rig->directory);
    free(rig);
}

static void hear(struct rig *rig, raft_id from, struct raft_message message)
{
    message.server_id = from;
    message.server_address = from == 2 ? "two" : "three";
    log_io_receive(rig->io, &message);
    finish_sends(rig);
}

/* `count` new entries of entries_term, the leader being in `term`. */
static void hear_entries(struct rig *rig, raft_term term, raft_index prev_index, raft_term prev_term, raft_index commit, unsigned count, raft_term entries_term)
{
    struct raft_entry *entries = count == 0 ? NULL : raft_calloc(count, sizeof *entries);
    uint8_t *batch = count == 0 ? NULL : raft_calloc(count, 8);
    for (unsigned i = 0; i < count; i++)
        entries[i] = (struct raft_entry){ .term = entries_term, .type = RAFT_COMMAND, .buf = { batch + 8 * i, 8 }, .batch = batch };
    hear(rig, 2, (struct raft_message){ .type = RAFT_IO_APPEND_ENTRIES, .append_entries = {
        .term = term, .prev_log_index = prev_index, .prev_log_term = prev_term, .leader_commit = commit, .entries = entries, .n_entries = count } });
}

/* `from` has our entries up to `index`. */
static void hear_copies(struct rig *rig, raft_id from, raft_index index)
{
    hear(rig, from, (struct raft_message){ .type = RAFT_IO_APPEND_ENTRIES_RESULT,
                                           .append_entries_result = { .term = rig->raft.current_term, .last_log_index = index } });
}

static void run_out_of_patience(struct rig *rig)
{
    log_io_expire(rig->io, false);
    log_io_step(rig->io);
    finish_sends(rig);
}

static void elect(struct rig *rig)
{
    run_out_of_patience(rig);
    hear(rig, 2, (struct raft_message){ .type = RAFT_IO_REQUEST_VOTE_RESULT, .request_vote_result = {
        .term = rig->raft.current_term, .vote_granted = true, .pre_vote = raft_tribool_false } });
    INVARIANT(rig->raft.state == RAFT_LEADER);
}

static void propose(struct rig *rig, struct raft_apply *req)
{
    struct raft_buffer command = { .base = raft_calloc(1, 8), .len = 8 };
    INVARIANT(raft_apply(&rig->raft, req, &command, 1, NULL) == 0);
    finish_sends(rig);
}

/* ---- votes ---- */

static bool votes_for(struct rig *rig, raft_id candidate, raft_term term)
{
    rig->sent = (struct raft_message){ 0 };
    hear(rig, candidate, (struct raft_message){ .type = RAFT_IO_REQUEST_VOTE, .request_vote = {
        .term = term, .candidate_id = candidate, .last_log_index = 9, .last_log_term = 3 } });
    return rig->sent.type == RAFT_IO_REQUEST_VOTE_RESULT && rig->sent.request_vote_result.vote_granted;
}

TEST(who_hands_over_leadership_still_has_one_vote_a_term)
{
    struct rig *rig = rig_new(2, 0, 0);
    struct raft_transfer transfer;
    elect(rig);
    CHECK_INT(raft_transfer(&rig->raft, &transfer, 3, NULL), 0);
    hear(rig, 2, (struct raft_message){ .type = RAFT_IO_APPEND_ENTRIES_RESULT,
                                        .append_entries_result = { .term = 4, .rejected = 1, .last_log_index = 1 } });
    CHECK(votes_for(rig, 2, 4));
    CHECK(!votes_for(rig, 3, 4));                    /* the chosen successor */
    CHECK(votes_for(rig, 3, 5));
    rig_free(rig);
}

TEST(a_candidate_commits_nothing_by_entries_that_it_has_not_written)
{
    struct rig *rig = rig_new(2, 0, 0);
    hear_entries(rig, 2, 1, 1, 1, 1, 2);
    elect(rig);                                      /* it claims entry 2, which is being written */
    hear_copies(rig, 2, 2);
    CHECK_INT(rig->raft.commit_index, 1);
    written(rig, 0);
    CHECK_INT(rig->raft.commit_index, 1);
    rig_free(rig);
}

/* ---- what a leader commits ---- */

TEST(entries_of_older_terms_are_committed_with_the_first_of_the_own_term)
{
    struct rig *rig = rig_new(3, 1, 2);
    rig->has_barriers = true;
    elect(rig);
    hear_copies(rig, 2, 2);
    CHECK_INT(rig->raft.commit_index, 1);            /* a majority has entry 2, of term 2: it can still be replaced (Raft, figure 8) */
    written(rig, 0);
    CHECK_INT(rig->raft.commit_index, 1);
    hear_copies(rig, 3, 2);
    CHECK_INT(rig->raft.commit_index, 1);
    hear_copies(rig, 2, 3);
    CHECK_INT(rig->raft.commit_index, 3);
    rig_free(rig);
}

TEST(an_old_entry_of_a_leader_that_leads_again_is_not_counted_when_its_write_ends_at_last)
{
    struct rig *rig = rig_new(2, 0, 0);
    struct raft_apply apply;
    elect(rig);
    propose(rig, &apply);                            /* entry 2, of term 3: its write takes long */
    hear_entries(rig, 4, 1, 1, 1, 0, 0);             /* somebody else leads for a moment */
    elect(rig);
    hear_copies(rig, 2, 2);
    written(rig, 0);
    CHECK_INT(rig->raft.commit_index, 1);
    CHECK_INT(rig->raft.last_stored, 2);
    propose(rig, &apply);
    written(rig, 1);
    hear_copies(rig, 2, 3);
    CHECK_INT(rig->raft.commit_index, 3);
    rig_free(rig);
}

TEST(what_a_majority_has_is_committed_though_the_leader_has_newer_entries)
{
    struct rig *rig = rig_new(2, 0, 0);
    struct raft_apply applies[8];
    elect(rig);
    for (unsigned i = 0; i < 8; i++) {
        propose(rig, &applies[i]);
        written(rig, i);
        if (i > 0) hear_copies(rig, 2, i + 1);       /* always one behind */
    }
    CHECK_INT(rig->raft.commit_index, 8);
    rig_free(rig);
}

TEST(a_leader_is_told_later_of_what_could_not_be_sent)
{
    struct rig *rig = rig_new(2, 0, 0);
    struct raft_apply apply;
    elect(rig);
    hear_copies(rig, 2, 1);
    rig->is_cut_off = true;
    propose(rig, &apply);                            /* the core frees the request when it is told, and uses it after the call */
    written(rig, 0);
    CHECK_INT(rig->raft.state, RAFT_LEADER);
    hear_copies(rig, 2, 2);
    CHECK_INT(rig->raft.commit_index, 2);
    rig_free(rig);
}

/* ---- what a follower confirms and applies ---- */

TEST(a_heartbeat_confirms_and_commits_only_what_it_proves)
{
    struct rig *rig = rig_new(3, 2, 2);              /* entries 2 and 3 are of a deposed leader */
    hear_entries(rig, 3, 1, 1, 3, 0, 0);
    CHECK_INT(rig->sent.append_entries_result.last_log_index, 1);
    CHECK_INT(rig->raft.last_applied, 1);
    rig_free(rig);
}

TEST(news_of_what_is_committed_are_answered_only_if_the_answer_says_something_new)
{
    struct rig *rig = rig_new(2, 0, 0);
    hear_entries(rig, 2, 1, 1, 1, 2, 2);
    written(rig, 0);
    CHECK_INT(rig->sent.append_entries_result.last_log_index, 3);
    rig->sent = (struct raft_message){ 0 };
    hear_entries(rig, 2, 3, 2, 2, 0, 0);
    CHECK_INT(rig->raft.last_applied, 2);
    CHECK_INT(rig->sent.type, 0);
    hear_entries(rig, 2, 3, 2, 2, 0, 0);             /* a heartbeat: whoever leads must know that we are there */
    CHECK_INT(rig->sent.append_entries_result.last_log_index, 3);
    rig_free(rig);
}

TEST(entries_that_were_cut_off_while_being_written_come_back_only_afterwards)
{
    struct rig *rig = rig_new(2, 0, 0);
    hear_entries(rig, 2, 1, 1, 1, 1, 2);             /* being written ... */
    hear_entries(rig, 3, 1, 1, 1, 1, 3);             /* ... cut off by a second leader ... */
    hear_entries(rig, 4, 1, 1, 1, 1, 2);             /* ... and sent again by a third */
    CHECK_INT(rig->sent.append_entries_result.last_log_index, 1);
    CHECK_INT(rig->raft.follower_state.current_leader.id, 2);
    written(rig, 0);
    CHECK_INT(rig->sent.append_entries_result.last_log_index, 1);
    hear_entries(rig, 4, 1, 1, 1, 1, 2);
    written(rig, 1);
    CHECK_INT(rig->sent.append_entries_result.last_log_index, 1);
    written(rig, 2);
    CHECK_INT(rig->sent.append_entries_result.last_log_index, 2);
    CHECK_INT(rig->raft.last_stored, 2);
    rig_free(rig);
}

TEST(entries_are_confirmed_in_their_order_and_when_they_are_written)
{
    struct rig *rig = rig_new(2, 0, 0);
    hear_entries(rig, 2, 1, 1, 1, 1, 2);
    hear_entries(rig, 2, 2, 2, 1, 2, 2);
    CHECK(rig->sent.append_entries_result.last_log_index <= 1);
    while (rig->raft.last_stored < 4 && rig->written < 2) {
        written(rig, rig->written);
        CHECK_INT(rig->sent.append_entries_result.last_log_index, rig->raft.last_stored);
    }
    CHECK_INT(rig->raft.last_stored, 4);
    rig_free(rig);
}

TEST(nobody_is_told_of_entries_whose_leader_is_no_longer_known)
{
    struct rig *rig = rig_new(2, 0, 0);
    hear_entries(rig, 2, 1, 1, 1, 1, 2);
    run_out_of_patience(rig);                        /* the leader is gone, somebody else asks for our vote */
    CHECK(votes_for(rig, 3, 9));
    CHECK(rig->raft.state == RAFT_FOLLOWER && rig->raft.follower_state.current_leader.id == 0);
    written(rig, 0);
    CHECK_INT(rig->raft.last_stored, 2);
    rig_free(rig);
}

TEST(an_answer_that_cannot_be_sent_harms_nobody)
{
    struct rig *rig = rig_new(2, 0, 0);
    rig->is_cut_off = true;
    hear_entries(rig, 2, 5, 2, 1, 1, 2);
    CHECK_INT(rig->raft.state, RAFT_FOLLOWER);
    run_out_of_patience(rig);
    CHECK_INT(rig->raft.state, RAFT_CANDIDATE);
    rig_free(rig);
}

/* ---- snapshots ---- */

static void hear_snapshot(struct rig *rig)
{
    struct raft_message message = { .type = RAFT_IO_INSTALL_SNAPSHOT, .install_snapshot = {
        .term = 2, .last_index = 50, .last_term = 2, .conf_index = 1, .data = { .base = raft_calloc(1, 8), .len = 8 } } };
    three_voters(&message.install_snapshot.conf);
    hear(rig, 2, message);
}

static bool has_snapshot(void *arg)
{
    return ((struct rig *)arg)->sent.append_entries_result.last_log_index == 50;
}

static void store_snapshot(struct rig *rig)
{
    CHECK(loop_until(&rig->loop, has_snapshot, rig, TEST_PATIENCE_MS));
    finish_sends(rig);
}

TEST(nobody_leads_with_half_a_snapshot)
{
    struct rig *rig = rig_new(2, 0, 0);
    hear_snapshot(rig);
    run_out_of_patience(rig);
    hear(rig, 2, (struct raft_message){ .type = RAFT_IO_TIMEOUT_NOW, .timeout_now = { .term = 2, .last_log_index = 50, .last_log_term = 2 } });
    CHECK_INT(rig->raft.state, RAFT_FOLLOWER);
    store_snapshot(rig);
    CHECK_INT(rig->sent.append_entries_result.last_log_index, 50);
    run_out_of_patience(rig);
    CHECK_INT(rig->raft.state, RAFT_CANDIDATE);
    rig_free(rig);
}

/* The leader of term 2 takes in a fourth member. All before that entry is committed. */
static void hear_change(struct rig *rig, raft_index prev_index, raft_term prev_term)
{
    struct raft_configuration members;
    struct bytes_buffer encoded = { 0 };
    three_voters(&members);
    INVARIANT(raft_configuration_add(&members, 4, "four", RAFT_VOTER) == 0);
    configuration_encode(&encoded, &members);
    raft_configuration_close(&members);
    struct raft_entry *entry = raft_calloc(1, sizeof *entry);
    *entry = (struct raft_entry){ .term = 2, .type = RAFT_CHANGE, .buf = { raft_calloc(1, encoded.length), encoded.length } };
    memcpy(entry->buf.base, encoded.data, encoded.length);
    entry->batch = entry->buf.base;
    bytes_buffer_free(&encoded);
    hear(rig, 2, (struct raft_message){ .type = RAFT_IO_APPEND_ENTRIES, .append_entries = {
        .term = 2, .prev_log_index = prev_index, .prev_log_term = prev_term, .leader_commit = prev_index, .entries = entry, .n_entries = 1 } });
}

/* A change of members is heard of, and before it is known to be committed comes a snapshot from behind it. */
TEST(a_change_of_members_that_a_snapshot_holds_is_no_longer_under_way)
{
    struct rig *rig = rig_new(2, 0, 0);
    hear_change(rig, 1, 1);
    written(rig, 0);
    CHECK_INT(rig->raft.configuration_uncommitted_index, 2);
    hear_snapshot(rig);
    store_snapshot(rig);
    CHECK_INT(rig->raft.configuration_uncommitted_index, 0);           /* else it would refuse every change once it leads */
    rig_free(rig);
}

static bool is_compacted(void *arg)
{
    return core_rules_term_of(&((struct rig *)arg)->raft, 1) == 0;
}

TEST(a_change_of_members_is_undone_though_the_members_before_are_compacted)
{
    struct rig *rig = rig_new(2, 0, 0);
    raft_set_snapshot_threshold(&rig->raft, 20);
    raft_set_snapshot_trailing(&rig->raft, 5);
    hear_entries(rig, 2, 1, 1, 1, 40, 2);
    written(rig, 0);
    hear_entries(rig, 2, 41, 2, 41, 0, 0);
    CHECK(loop_until(&rig->loop, is_compacted, rig, TEST_PATIENCE_MS));
    hear_change(rig, 41, 2);
    written(rig, rig->written);
    CHECK_INT(rig->raft.configuration.n, 4);
    hear_entries(rig, 3, 41, 2, 41, 1, 3);
    CHECK_INT(rig->raft.configuration.n, 3);
    rig_free(rig);
}

TEST(a_change_of_members_is_undone_after_a_restart)
{
    struct rig *rig = rig_new(2, 0, 0);
    hear_change(rig, 1, 1);
    written(rig, 0);
    rig_stop(rig);
    rig_start(rig);
    CHECK_INT(rig->raft.configuration.n, 4);
    hear_entries(rig, 3, 1, 1, 1, 1, 3);
    CHECK_INT(rig->raft.configuration.n, 3);
    rig_free(rig);
}

TEST(who_has_a_newer_snapshot_than_its_leader_follows_from_there)
{
    struct rig *rig = rig_new(2, 0, 0);
    hear_snapshot(rig);
    store_snapshot(rig);
    hear_entries(rig, 3, 46, 2, 46, 2, 2);           /* it has a snapshot up to 46, and knows of nothing here but that */
    CHECK_INT(rig->sent.append_entries_result.rejected, 0);
    CHECK_INT(rig->sent.append_entries_result.last_log_index, 50);
    hear_entries(rig, 3, 46, 2, 46, 6, 2);
    written(rig, 0);
    CHECK_INT(rig->sent.append_entries_result.last_log_index, 52);
    rig_free(rig);
}
