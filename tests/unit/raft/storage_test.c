/* Tests data directory ownership, snapshots, follower catch-up and the handling of disk errors and corruption. */
#include <fcntl.h>
#include <glob.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <unistd.h>

#include "common/base/mem.h"
#include "raft/disk.h"
#include "raft/message_codec.h"
#include "raft/replog_internal.h"
#include "tests/unit/raft/cluster.h"
#include "tests/unit/test.h"

static char *path_in(const struct node *node, const char *name)
{
    struct text_builder path = {0};
    text_append_format(&path, "%s/%s", node->directory, name);
    return text_builder_take(&path);
}

static bool contains(const struct text_builder *why, const char *expected)
{
    return strstr(text_builder_cstr(why), expected) != NULL;
}

TEST(data_directory_has_mode_0700)
{
    struct cluster cluster;
    struct stat info;
    cluster_init(&cluster, 1);
    cluster_open_all(&cluster);
    CHECK_INT(stat(cluster.nodes[0].directory, &info), 0);
    CHECK_INT(info.st_mode & 0777, 0700);
    cluster_free(&cluster);
}

TEST(a_directory_of_another_node_is_refused)
{
    struct cluster cluster;
    struct text_builder why = {0};
    cluster_init(&cluster, 3);
    cluster_open_all(&cluster);
    for (unsigned i = 0; i < 3; i++) node_close(&cluster.nodes[i]);
    mem_replace(&cluster.nodes[0].directory, cluster.nodes[1].directory);
    CHECK_INT(node_open(&cluster.nodes[0], &why), ERR_CONFLICT);
    CHECK(contains(&why, "belongs to node 2, but this is node 1"));
    text_builder_free(&why);
    cluster_free(&cluster);
}

TEST(directory_with_unrelated_files_is_rejected)
{
    struct cluster cluster;
    struct text_builder why = {0};
    cluster_init(&cluster, 1);
    char *file = path_in(&cluster.nodes[0], "letter");
    CHECK(mkdir(cluster.nodes[0].directory, 0700) == 0 && close(open(file, O_CREAT | O_WRONLY, 0600)) == 0);
    CHECK_INT(node_open(&cluster.nodes[0], &why), ERR_CONFLICT);
    CHECK(contains(&why, "is not empty and is not a perun data directory"));
    free(file);
    text_builder_free(&why);
    cluster_free(&cluster);
}

TEST(data_directory_cannot_be_opened_twice)
{
    struct cluster cluster;
    struct text_builder why = {0};
    cluster_init(&cluster, 1);
    cluster_open_all(&cluster);
    struct node second = {.cluster = &cluster, .id = 1, .directory = cluster.nodes[0].directory};
    CHECK_INT(node_open(&second, &why), ERR_BUSY);
    CHECK(contains(&why, "in use by another process"));
    text_builder_free(&why);
    cluster_free(&cluster);
}

TEST(used_data_directory_with_a_missing_log_is_rejected)
{
    struct cluster cluster;
    struct text_builder why = {0};
    cluster_init(&cluster, 1);
    cluster_open_all(&cluster);
    CHECK(cluster_wait_leader(&cluster) != NULL);
    node_close(&cluster.nodes[0]);
    char *log = path_in(&cluster.nodes[0], "raft"), *temporary = path_in(&cluster.nodes[0], "aside");
    CHECK_INT(rename(log, temporary), 0);
    char *mirror = path_in(&cluster.nodes[0], "mirror/vote");
    CHECK_INT(unlink(mirror), 0);
    free(mirror);
    CHECK_INT(node_open(&cluster.nodes[0], &why), ERR_CORRUPT);
    CHECK(contains(&why, "is missing or incomplete"));
    free(log);
    free(temporary);
    text_builder_free(&why);
    cluster_free(&cluster);
}

static void flip_in(const struct node *node, const char *folder, const char *name, long offset)
{
    OWNED(text_builder) path = {0};
    text_append_format(&path, "%s/%s/%s", node->directory, folder, name);
    file_flip_bit(text_builder_cstr(&path), offset);
}

TEST(a_flipped_bit_anywhere_in_the_marker_is_refused)
{
    struct cluster cluster;
    struct stat status;
    cluster_init(&cluster, 1);
    cluster_open_all(&cluster);
    node_close(&cluster.nodes[0]);
    char *marker = path_in(&cluster.nodes[0], "node");
    CHECK_INT(stat(marker, &status), 0);
    for (long at = 0; at < status.st_size; at++) {
        OWNED(text_builder) why = {0};
        file_flip_bit(marker, at);
        CHECK_INT(node_open(&cluster.nodes[0], &why), ERR_CORRUPT);
        CHECK(contains(&why, "marker"));
        file_flip_bit(marker, at);
    }
    free(marker);
    cluster_free(&cluster);
}

static struct node *stopped_sole_node(struct cluster *cluster, uint32_t snapshot_threshold)
{
    cluster_init(cluster, 1);
    cluster->snapshot_threshold = snapshot_threshold;
    cluster_open_all(cluster);
    struct node *node = cluster_wait_leader(cluster);
    for (unsigned i = 0; i < 100; i++) INVARIANT(node_propose(node, &i, sizeof i, NULL) == 0);
    node_close(node);
    return node;
}

static size_t count_files(const struct node *node, const char *pattern, char **last)
{
    glob_t found;
    char *path = path_in(node, pattern);
    size_t count = glob(path, 0, NULL, &found) == 0 ? found.gl_pathc : 0;
    if (last != NULL && count > 0) mem_replace(last, found.gl_pathv[count - 1]);
    globfree(&found);
    free(path);
    return count;
}

enum damage { FLIPPED, ZEROED_TAIL, TRUNCATED, DELETED, DAMAGES };

static void damage_file(const char *path, enum damage damage, long offset)
{
    struct stat status;
    INVARIANT(stat(path, &status) == 0);
    if (damage == FLIPPED) file_flip_bit(path, offset);
    if (damage == ZEROED_TAIL || damage == TRUNCATED) INVARIANT(truncate(path, offset) == 0);
    if (damage == ZEROED_TAIL) INVARIANT(truncate(path, status.st_size) == 0);
    if (damage == DELETED) INVARIANT(unlink(path) == 0);
}

TEST(a_sole_node_repairs_any_damaged_file_and_keeps_it)
{
    static const struct {
        const char *folder, *file; /* NULL selects the segment with the commands. */
        long offset;
        uint32_t snapshot_threshold;
    } places[] = {{"raft", NULL, 0, 0},      {"raft", NULL, 2000, 0},    {"raft", "log-*1", 60, 0},
                  {"raft", "vote", 8200, 0}, {"raft", "snap-*", 60, 60}, {"mirror", NULL, 2000, 0}};
    for (size_t i = 0; i < ARRAY_COUNT(places) * DAMAGES; i++) {
        struct cluster cluster;
        OWNED(text_builder) pattern = {0}, kept = {0};
        size_t at = i / DAMAGES;
        struct node *node = stopped_sole_node(&cluster, places[at].snapshot_threshold);
        uint64_t hash = node->hash;
        char *path = node_log_file(node);
        text_append_format(&pattern, "%s/%s", places[at].folder, places[at].file == NULL ? path : places[at].file);
        text_append_format(&kept, "%s.old-*", places[at].folder);
        CHECK_INT(count_files(node, pattern.data, &path), 1);
        damage_file(path, (enum damage)(i % DAMAGES), places[at].offset);
        /* Without its snapshot, the log is still complete. */
        bool is_harmless = places[at].snapshot_threshold != 0 && i % DAMAGES == DELETED;
        for (int start = 0; start < 2; start++) {
            CHECK_INT(node_open(node, NULL), 0);
            CHECK(cluster_wait_leader(&cluster) == node && node->commands == 100 && node->hash == hash);
            node_close(node);
            CHECK_INT(count_files(node, "*.old-*", NULL), !is_harmless);
            CHECK_INT(count_files(node, kept.data, NULL), !is_harmless);
        }
        free(path);
        cluster_free(&cluster);
    }
}

TEST(a_mirror_that_an_interrupted_recovery_leaves_is_not_part_of_the_new_log)
{
    struct cluster cluster;
    OWNED(text_builder) why = {0};
    struct replog_inspection found;
    struct node *node = stopped_sole_node(&cluster, 0);
    char *mirror = path_in(node, "mirror"), *previous = NULL;
    CHECK_INT(replog_recover(node->directory, node->address, bytes_of("state", 5), 5, &why), 0);
    CHECK_INT(count_files(node, "mirror.old-*", &previous), 1);
    CHECK_INT(renameat2(AT_FDCWD, previous, AT_FDCWD, mirror, RENAME_EXCHANGE), 0);
    CHECK_INT(replog_inspect(node->directory, NULL, &found, &why), 0);
    CHECK(found.is_complete && found.index == 5);
    text_builder_free(&found.damage);
    CHECK_INT(count_files(node, "raft/snap-*", &previous), 1);
    damage_file(previous, FLIPPED, 60);
    CHECK_INT(replog_inspect(node->directory, NULL, &found, &why), 0);
    CHECK(!found.is_complete && found.index == 0);
    text_builder_free(&found.damage);
    free(mirror);
    free(previous);
    cluster_free(&cluster);
}

TEST(a_sole_node_whose_log_and_mirror_are_damaged_does_not_start_and_names_the_file)
{
    struct cluster cluster;
    OWNED(text_builder) why = {0};
    struct replog_inspection found;
    struct node *node = stopped_sole_node(&cluster, 0);
    char *segment = node_log_file(node);
    flip_in(node, "raft", "log-000000000001", 60); /* The entry that lists the members. */
    flip_in(node, "mirror", segment, 2000);
    CHECK_INT(node_open(node, &why), ERR_CORRUPT);
    CHECK(contains(&why, segment) && contains(&why, "is damaged and cannot be used"));
    CHECK_INT(replog_inspect(node->directory, NULL, &found, &why), 0);
    CHECK(found.members == 1 && !found.is_complete && found.index > 1);
    CHECK(found.index + found.later_count > 100 && found.lost_count == 0); /* Each copy has what the other lacks. */
    text_builder_free(&found.damage);
    free(segment);
    cluster_free(&cluster);
}

TEST(port_in_use_is_reported)
{
    struct cluster cluster;
    struct text_builder why = {0};
    cluster_init(&cluster, 3);
    CHECK_INT(node_open(&cluster.nodes[0], NULL), 0);
    struct replog_peer peers[] = {{.id = 1, .address = "127.0.0.1:21998"}, {.id = 2, .address = "127.0.0.1:21999"}};
    struct replog_options options = {.id = 2,
                                     .peers = peers,
                                     .peers_count = 2,
                                     .keys = &cluster_key,
                                     .bind = cluster.nodes[0].address,
                                     .heartbeat_ms = 30,
                                     .election_ms = 300,
                                     .directory = cluster.nodes[1].directory};
    struct replog *log = NULL;
    CHECK_INT(replog_open(&log, &cluster.loop, &options, &why), ERR_IO);
    CHECK(contains(&why, "cannot listen on"));
    CHECK(contains(&why, "in use"));
    text_builder_free(&why);
    cluster_free(&cluster);
}

TEST(invalid_options_are_rejected_with_a_message)
{
    uv_loop_t loop;
    struct text_builder why = {0};
    struct replog *log = NULL;
    struct replog_peer peers[] = {{.id = 1, .address = "127.0.0.1:21998"}, {.id = 1, .address = "127.0.0.1:21999"}};
    struct replog_options options = {
        .id = 1, .peers = peers, .peers_count = 2, .keys = &cluster_key, .heartbeat_ms = 30, .election_ms = 300};
    uv_loop_init(&loop);
    CHECK_INT(replog_open(&log, &loop, &options, &why), ERR_INVALID);
    CHECK(contains(&why, "two Raft peers have the id 1"));
    peers[1].id = 2;
    CHECK_INT(replog_open(&log, &loop, &options, &why), ERR_INVALID);
    options.bind = "somewhere:21998";
    CHECK_INT(replog_open(&log, &loop, &options, &why), ERR_INVALID);
    CHECK(contains(&why, "an IP address"));
    options.bind = "127.0.0.1:21998";
    options.id = 7;
    CHECK_INT(replog_open(&log, &loop, &options, &why), ERR_INVALID);
    options.id = 1;
    options.election_ms = 60;
    CHECK_INT(replog_open(&log, &loop, &options, &why), ERR_INVALID);
    CHECK(log == NULL);
    text_builder_free(&why);
    uv_run(&loop, UV_RUN_DEFAULT);
    CHECK_INT(uv_loop_close(&loop), 0);
}

TEST(in_memory_log_is_empty_after_a_restart)
{
    struct cluster cluster;
    cluster_init(&cluster, 1);
    struct node *node = &cluster.nodes[0];
    free(node->directory);
    node->directory = NULL;
    cluster_open_all(&cluster);
    CHECK_INT(node_propose(cluster_wait_leader(&cluster), "x", 1, NULL), 0);
    node_close(node);
    CHECK_INT(node_open(node, NULL), 0);
    (void)cluster_wait_leader(&cluster);
    CHECK_INT(node->commands, 0);
    cluster_free(&cluster);
}

TEST(maximum_size_commands_are_persisted_and_larger_commands_are_rejected)
{
    struct cluster cluster;
    struct outcome outcome = {0};
    cluster_init(&cluster, 3);
    cluster.election_ms = 3000; /* Three nodes handle megabytes of data on one thread, which delays heartbeats. */
    struct node *leader = cluster_bootstrap(&cluster);
    uint8_t *big = mem_zalloc(LIMIT_COMMAND_BYTES_MAX + 1);
    for (size_t i = 0; i < LIMIT_COMMAND_BYTES_MAX; i++) big[i] = (uint8_t)(i * 7 + 1);
    CHECK_INT(replog_propose(leader->log, bytes_of(big, LIMIT_COMMAND_BYTES_MAX + 1), 1000, outcome_done, &outcome),
              ERR_TOO_BIG);
    CHECK_INT(replog_propose(leader->log, bytes_of(NULL, 0), 1000, outcome_done, &outcome), ERR_INVALID);
    struct node *follower = cluster_follower(&cluster);
    node_close(follower);
    for (unsigned i = 0; i < 5; i++) CHECK_INT(node_propose(leader, big, LIMIT_COMMAND_BYTES_MAX - i, NULL), 0);
    CHECK_INT(node_open(follower, NULL), 0); /* The follower must catch up on 20 MiB of entries at once. */
    CHECK(cluster_wait_equal(&cluster));
    CHECK_INT(follower->commands, 5);
    uint64_t hash = leader->hash;
    for (unsigned i = 0; i < 3; i++) node_close(&cluster.nodes[i]);
    cluster_open_all(&cluster);
    leader = cluster_wait_leader(&cluster);
    CHECK(cluster_wait_equal(&cluster));
    CHECK(leader->hash == hash && leader->commands == 5);
    CHECK_INT(outcome.calls, 0);
    free(big);
    cluster_free(&cluster);
}

TEST(commands_of_every_length_survive_a_restart)
{
    struct cluster cluster;
    uint8_t bytes[80];
    cluster_init(&cluster, 1);
    cluster_open_all(&cluster);
    struct node *node = cluster_wait_leader(&cluster);
    memset(bytes, 'b', sizeof bytes);
    for (size_t length = 1; length <= sizeof bytes; length++) CHECK_INT(node_propose(node, bytes, length, NULL), 0);
    uint64_t hash = node->hash;
    node_close(node);
    CHECK_INT(node_open(node, NULL), 0);
    (void)cluster_wait_leader(&cluster);
    CHECK(node->hash == hash && node->commands == sizeof bytes);
    cluster_free(&cluster);
}

TEST(restarted_follower_catches_up_from_the_log)
{
    struct cluster cluster;
    cluster_init(&cluster, 3);
    struct node *leader = cluster_bootstrap(&cluster), *follower = cluster_follower(&cluster);
    node_close(follower);
    for (unsigned i = 0; i < 100; i++) CHECK_INT(node_propose(leader, &i, sizeof i, NULL), 0);
    CHECK_INT(node_open(follower, NULL), 0);
    CHECK(cluster_wait_equal(&cluster));
    CHECK_INT(follower->commands, 100);
    CHECK_INT(follower->restores, 0);
    cluster_free(&cluster);
}

static uint64_t snapshot_index(const struct node *node)
{
    struct replog_status status;
    replog_status(node->log, &status);
    return status.snapshot_index;
}

static bool have_snapshots(const struct cluster *cluster, uint64_t index)
{
    for (unsigned i = 0; i < cluster->count; i++) {
        if (cluster->nodes[i].log != NULL && snapshot_index(&cluster->nodes[i]) < index) return false;
    }
    return true;
}

/* Proposes commands until every running node has a snapshot at `index` or later. Returns the number of commands, which
 * varies because snapshots are written in the background. */
static uint64_t propose_until_snapshots(struct node *leader, uint64_t index)
{
    uint64_t proposed = 0;
    for (; !have_snapshots(leader->cluster, index); proposed++)
        INVARIANT(node_propose(leader, &proposed, sizeof proposed, NULL) == 0);
    return proposed;
}

TEST(follower_catches_up_from_a_snapshot_after_log_compaction)
{
    struct cluster cluster;
    struct replog_status status;
    cluster_init(&cluster, 3);
    cluster.snapshot_threshold = 16;
    struct node *leader = cluster_bootstrap(&cluster), *follower = cluster_follower(&cluster);
    uint64_t proposed = 0;
    /* Retry if queued messages let the follower catch up without a snapshot. */
    for (unsigned i = 0; i < 10 && follower->restores == 0; i++) {
        node_close(follower);
        proposed += propose_until_snapshots(leader, proposed + 100);
        CHECK_INT(node_open(follower, NULL), 0);
        CHECK(cluster_wait_equal(&cluster));
        CHECK_INT(follower->commands, proposed);
    }
    CHECK(follower->restores > 0); /* Several snapshots may have been queued for the follower. */
    replog_status(follower->log, &status);
    CHECK(status.snapshot_index > 16);
    CHECK(status.applied_term > 0);
    cluster_free(&cluster);
}

TEST(repeated_requests_for_a_snapshot_start_one_transfer)
{
    struct cluster cluster;
    cluster_init(&cluster, 3);
    struct node *leader = cluster_bootstrap(&cluster), *follower = cluster_follower(&cluster);
    struct raft_message request = {.type = RAFT_INSTALL_SNAPSHOT, .server_id = follower->log->directory.node};
    unsigned tasks = cluster.loop.active_reqs.count;
    for (unsigned i = 0; i < 3; i++) replog_send(leader->log, &request);
    CHECK_INT(cluster.loop.active_reqs.count, tasks + 1); /* Each transfer starts by reading the snapshot. */
    cluster_free(&cluster);
}

static bool has_read_snapshot(void *send)
{
    return ((struct replog_snapshot_send *)send)->next_ms != UINT64_MAX;
}

/* The snapshot would carry the term of the new leader, and libraft aborts on a second leader in its term. */
TEST(node_that_is_deposed_while_reading_a_snapshot_does_not_send_it)
{
    struct cluster cluster;
    cluster_init(&cluster, 3);
    cluster.snapshot_threshold = 16;
    struct node *leader = cluster_bootstrap(&cluster), *deposed = cluster_follower(&cluster);
    (void)propose_until_snapshots(leader, 1);
    replog_machine_send_snapshot(deposed->log, leader->log->directory.node);
    CHECK(cluster_wait(&cluster, has_read_snapshot, &deposed->log->contacts[leader->id].snapshot));
    CHECK_INT(node_propose(leader, "x", 1, NULL), 0);
    CHECK(cluster_wait_equal(&cluster));
    cluster_free(&cluster);
}

TEST(committed_entry_is_not_applied_before_it_is_on_the_local_disk)
{
    struct cluster cluster;
    cluster_init(&cluster, 3);
    struct node *leader = cluster_bootstrap(&cluster), *follower = cluster_follower(&cluster);
    CHECK_INT(node_propose(leader, "x", 1, NULL), 0);
    CHECK(cluster_wait_equal(&cluster));
    const struct core *core = &follower->log->core;
    raft_index last = core_last_index(core);
    struct raft_entry *barrier = mem_zalloc(sizeof *barrier + 8);
    *barrier = (struct raft_entry){.term = core->term, .type = RAFT_BARRIER, .buf = {barrier + 1, 8}};
    struct raft_message message = {.type = RAFT_APPEND_ENTRIES,
                                   .server_id = leader->log->directory.node,
                                   .append_entries = {.term = core->term,
                                                      .prev_log_index = last,
                                                      .prev_log_term = core_term_at(core, last),
                                                      .leader_commit = last + 1,
                                                      .entries = barrier,
                                                      .n_entries = 1}};
    replog_peers_on_message(follower->log, &message);
    CHECK_INT(core->commit_index, last + 1);
    CHECK(follower->log->applied_index <= last);
    cluster_free(&cluster);
}

TEST(restart_restores_the_latest_snapshot)
{
    struct cluster cluster;
    cluster_init(&cluster, 1);
    cluster.snapshot_threshold = 16;
    cluster_open_all(&cluster);
    struct node *node = cluster_wait_leader(&cluster);
    uint64_t proposed = propose_until_snapshots(node, 100);
    uint64_t hash = node->hash;
    node_close(node);
    CHECK_INT(node_open(node, NULL), 0);
    (void)cluster_wait_leader(&cluster);
    CHECK_INT(node->restores, 1);
    CHECK_INT(node->commands, proposed);
    CHECK(node->hash == hash);
    cluster_free(&cluster);
}

static bool writes_no_snapshot(void *node)
{
    return !((struct node *)node)->log->is_taking_snapshot;
}

/* The test waits for each snapshot to finish, so that the result does not depend on the speed of the machine. */
TEST(the_log_in_memory_is_limited_in_bytes)
{
    static char command[200 << 10];
    struct cluster cluster;
    cluster_init(&cluster, 3);
    struct node *leader = cluster_bootstrap(&cluster);
    for (unsigned proposed = 0; proposed < 40; proposed++) {
        INVARIANT(node_propose(leader, command, sizeof command, NULL) == 0);
        CHECK(cluster_wait_equal(&cluster));
        for (struct node *node = cluster.nodes; node < cluster.nodes + 3; node++) {
            size_t bytes = 0;
            CHECK(cluster_wait(&cluster, writes_no_snapshot, node));
            for (size_t i = 0; i < node->log->core.log.count; i++) bytes += node->log->core.log.entries[i].buf.len;
            CHECK(bytes < 5u << 19);
        }
    }
    cluster_free(&cluster);
}

static sem_t *gate_new(void)
{
    sem_t *gate = mmap(NULL, sizeof *gate, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    INVARIANT(gate != MAP_FAILED && sem_init(gate, 1, 0) == 0);
    return gate;
}

static bool has_snapshot(void *node)
{
    return snapshot_index(node) > 0;
}

TEST(commands_are_applied_while_a_snapshot_is_being_written)
{
    struct cluster cluster;
    cluster_init(&cluster, 1);
    cluster.snapshot_threshold = 16;
    cluster_open_all(&cluster);
    struct node *node = cluster_wait_leader(&cluster);
    node->gate = gate_new();
    for (unsigned i = 0; i < 100; i++) CHECK_INT(node_propose(node, &i, sizeof i, NULL), 0);
    CHECK_INT(snapshot_index(node), 0);
    CHECK_INT(sem_post(node->gate), 0);
    CHECK(cluster_wait(&cluster, has_snapshot, node));
    CHECK(snapshot_index(node) <= 20);
    CHECK_INT(node->snapshots, 0);
    uint64_t hash = node->hash;
    node_close(node);
    node->gate = NULL;
    CHECK_INT(node_open(node, NULL), 0);
    (void)cluster_wait_leader(&cluster);
    CHECK_INT(node->restores, 1);
    CHECK_INT(node->commands, 100);
    CHECK(node->hash == hash);
    cluster_free(&cluster);
}

TEST(snapshot_from_the_leader_is_ignored_while_another_is_being_written)
{
    struct cluster cluster;
    cluster_init(&cluster, 3);
    cluster.snapshot_threshold = 16;
    struct node *leader = cluster_bootstrap(&cluster), *follower = cluster_follower(&cluster);
    sem_t *gate = follower->gate = gate_new();
    while (!follower->log->is_taking_snapshot) INVARIANT(node_propose(leader, "x", 1, NULL) == 0);
    const struct core *core = &follower->log->core;
    struct raft_message message = {.type = RAFT_INSTALL_SNAPSHOT,
                                   .server_id = leader->log->directory.node,
                                   .install_snapshot = {.term = core->term,
                                                        .last_index = 1000,
                                                        .last_term = core->term,
                                                        .conf = configuration_copy(&core->members),
                                                        .conf_index = core->members_index,
                                                        .data = {mem_zalloc(24), 24}}};
    replog_peers_on_message(follower->log, &message);
    CHECK(!core->is_installing);
    follower->gate = NULL;
    CHECK_INT(sem_post(gate), 0);
    cluster_free(&cluster);
}

static void open_gate(uv_timer_t *timer)
{
    INVARIANT(sem_post(timer->data) == 0);
    uv_close((uv_handle_t *)timer, NULL);
}

TEST(a_log_is_closed_while_a_snapshot_is_written)
{
    struct cluster cluster;
    uv_timer_t opener;
    cluster_init(&cluster, 1);
    cluster.snapshot_threshold = 16;
    cluster_open_all(&cluster);
    struct node *node = cluster_wait_leader(&cluster);
    node->gate = gate_new();
    for (unsigned i = 0; i < 30; i++) CHECK_INT(node_propose(node, &i, sizeof i, NULL), 0);
    uv_timer_init(&cluster.loop, &opener);
    opener.data = node->gate;
    uv_timer_start(&opener, open_gate, 20, 0); /* Unblock the snapshot after the log has started closing. */
    node_close(node);
    node->gate = NULL;
    CHECK_INT(node_open(node, NULL), 0);
    (void)cluster_wait_leader(&cluster);
    CHECK_INT(node->commands, 30);
    cluster_free(&cluster);
}

TEST(snapshot_is_written_in_process_if_the_forked_child_fails)
{
    struct cluster cluster;
    cluster_init(&cluster, 1);
    cluster.snapshot_threshold = 16;
    cluster_open_all(&cluster);
    struct node *node = cluster_wait_leader(&cluster);
    node->child_fails = true;
    (void)propose_until_snapshots(node, 17);
    CHECK(node->snapshots > 0);
    cluster_free(&cluster);
}

static bool is_fatal(void *arg)
{
    return ((struct node *)arg)->fatal != NULL;
}

/* Sets the file size limit, so that writes beyond it fail as they would on a full disk. */
static void limit_files(rlim_t bytes)
{
    struct rlimit limit;
    INVARIANT(getrlimit(RLIMIT_FSIZE, &limit) == 0);
    limit.rlim_cur = bytes;
    INVARIANT(setrlimit(RLIMIT_FSIZE, &limit) == 0);
}

TEST(disk_error_is_fatal_and_fails_pending_proposals_once)
{
    struct cluster cluster;
    struct outcome outcomes[2] = {0};
    cluster_init(&cluster, 1);
    cluster_open_all(&cluster);
    struct node *node = cluster_wait_leader(&cluster);
    (void)signal(SIGXFSZ, SIG_IGN);
    limit_files(0);
    for (unsigned i = 0; i < 2; i++)
        CHECK_INT(replog_propose(node->log, bytes_of("x", 1), TEST_TIMEOUT_MS, outcome_done, &outcomes[i]), 0);
    CHECK(cluster_wait(&cluster, is_fatal, node));
    limit_files(RLIM_INFINITY);
    CHECK(strstr(node->fatal, node->directory) != NULL);
    CHECK(strstr(node->fatal, "has failed") != NULL);
    CHECK(strstr(node->fatal, "File too large") != NULL);
    CHECK_INT(replog_propose(node->log, bytes_of("x", 1), 1000, outcome_done, NULL), ERR_CLOSED);
    cluster_free(&cluster);
    for (unsigned i = 0; i < 2; i++) CHECK(outcomes[i].calls == 1 && outcomes[i].status != 0);
}

/* ---- Corruption at run time ---- */

static void track_oldest(void *arg, const char *name)
{
    char **oldest = arg;
    if (strncmp(name, "snap-", 5) == 0 && (*oldest == NULL || strcmp(name, *oldest) < 0)) mem_replace(oldest, name);
}

/* Returns the name of the node's oldest snapshot file, or NULL. The caller frees the string. */
static char *oldest_snapshot(const struct node *node)
{
    struct disk disk;
    struct text_builder why = {0};
    char *directory = path_in(node, "raft"), *oldest = NULL;
    INVARIANT(disk_open(&disk, directory, &why) == 0 && disk.list(disk.self, track_oldest, &oldest) == 0);
    disk_close(&disk);
    free(directory);
    return oldest;
}

static bool is_damaged(void *node)
{
    struct replog_status status;
    replog_status(((struct node *)node)->log, &status);
    return status.is_damaged;
}

static bool is_intact(void *node)
{
    return !is_damaged(node);
}

static bool has_file(const struct node *node, const char *name)
{
    char directory[16 + 40];
    (void)snprintf(directory, sizeof directory, "raft/%s", name);
    char *path = path_in(node, directory);
    bool has = access(path, F_OK) == 0;
    free(path);
    return has;
}

/* Proposes commands until `is_true(node)` holds. Several may be needed, because only a new entry triggers a snapshot,
 * and only if no snapshot is in progress. */
static bool propose_until(struct node *node, bool (*is_true)(void *node))
{
    for (unsigned i = 0; i < 100 && !is_true(node); i++) {
        if (node_propose(cluster_wait_leader(node->cluster), "more", 4, NULL) != 0) return false;
        (void)cluster_wait_within(node->cluster, is_true, node, 500);
    }
    return is_true(node);
}

/* Returns true if no new snapshot is due, so the oldest snapshot is not about to be deleted. */
static bool has_no_snapshot_due(void *node)
{
    struct replog_status status;
    replog_status(((struct node *)node)->log, &status);
    return status.applied_index < status.snapshot_index + ((struct node *)node)->cluster->snapshot_threshold;
}

/* Flips a bit in a file of a running node. Checks that the node reports the corruption, replaces the file with a new
 * snapshot, and then restarts normally. */
static void check_corruption_repaired(struct node *node, const char *name, long offset)
{
    char inner[16 + 40];
    struct cluster *cluster = node->cluster;
    (void)snprintf(inner, sizeof inner, "raft/%s", name);
    char *path = path_in(node, inner);
    CHECK(has_file(node, name) && is_intact(node));
    file_flip_bit(path, offset);
    free(path);
    CHECK(cluster_wait(cluster, is_damaged, node));
    CHECK(propose_until(node, is_intact));
    CHECK(!has_file(node, name) && node->fatal == NULL);
    node_close(node);
    CHECK_INT(node_open(node, NULL), 0);
    (void)cluster_wait_leader(cluster);
    CHECK(cluster_wait_equal(cluster));
}

TEST(quarantined_file_does_not_replace_an_earlier_one)
{
    char directory[] = "/tmp/perun-disk-XXXXXX";
    OWNED(text_builder) problems = {0};
    struct disk disk;
    CHECK(mkdtemp(directory) != NULL && disk_open(&disk, directory, &problems) == 0);
    for (int i = 0; i < 2; i++) {
        disk.close(disk.self, disk.open(disk.self, "log-1", true));
        CHECK_INT(disk_quarantine(&disk, "log-1", "is damaged", &problems), 0);
    }
    CHECK(disk.remove(disk.self, "bad-log-1") == 0 && disk.remove(disk.self, "bad-log-1.2") == 0);
    disk_close(&disk);
    CHECK_INT(rmdir(directory), 0);
}

TEST(bit_flip_in_a_closed_log_file_or_snapshot_is_detected_and_repaired)
{
    struct cluster cluster;
    cluster_init(&cluster, 3);
    cluster.check_ms = 50;
    struct node *node = cluster_bootstrap(&cluster);
    for (unsigned i = 0; i < 100; i++) CHECK_INT(node_propose(node, &i, sizeof i, NULL), 0);
    char *closed = node_log_file(node);
    node_close(node); /* After a restart, the node writes to a new log file. */
    CHECK_INT(node_open(node, NULL), 0);
    (void)cluster_wait_leader(&cluster);
    CHECK(cluster_wait_equal(&cluster));
    check_corruption_repaired(node, closed, 2000);
    free(closed);
    cluster.snapshot_threshold = 16;
    for (unsigned i = 0; i < 3; i++) {
        node_close(&cluster.nodes[i]);
        CHECK_INT(node_open(&cluster.nodes[i], NULL), 0);
    }
    uint64_t first = snapshot_index(node);
    (void)propose_until_snapshots(cluster_wait_leader(&cluster), first + 50);
    CHECK(propose_until(node, has_no_snapshot_due));
    char *older = oldest_snapshot(node);
    check_corruption_repaired(node, older, 60);
    free(older);
    cluster_free(&cluster);
}

static bool has_restored(void *node)
{
    return ((struct node *)node)->restores > 0;
}

TEST(leader_with_missing_snapshots_keeps_running_and_sends_the_next_snapshot)
{
    struct cluster cluster;
    char inner[16 + 40];
    cluster_init(&cluster, 3);
    cluster.snapshot_threshold = 16;
    struct node *leader = cluster_bootstrap(&cluster), *follower = cluster_follower(&cluster);
    node_close(follower);
    (void)propose_until_snapshots(leader, 100);
    CHECK(cluster_wait(&cluster, writes_no_snapshot, leader));
    char *name;
    while ((name = oldest_snapshot(leader)) != NULL) {
        (void)snprintf(inner, sizeof inner, "raft/%s", name);
        char *path = path_in(leader, inner);
        CHECK_INT(unlink(path), 0);
        free(path);
        free(name);
    }
    CHECK_INT(node_open(follower, NULL), 0);
    /* Give the leader time to try loading a snapshot. */
    (void)cluster_wait_within(&cluster, has_restored, follower, 500);
    for (uint64_t i = 0; i < 40; i++) CHECK_INT(node_propose(leader, &i, sizeof i, NULL), 0);
    CHECK(cluster_wait(&cluster, has_restored, follower) && cluster_wait_equal(&cluster));
    CHECK(leader->fatal == NULL && cluster_leader(&cluster) == leader);
    cluster_free(&cluster);
}

/* Neither fault loses data. The log still has the entries of the failed snapshot, and the missing file was due for
 * deletion. */
TEST(snapshot_write_failure_and_missing_old_log_file_are_not_fatal)
{
    struct cluster cluster;
    cluster_init(&cluster, 1);
    cluster.snapshot_threshold = 16;
    cluster_open_all(&cluster);
    struct node *node = cluster_wait_leader(&cluster);
    char *temporary = path_in(node, "raft/new-snap"), *oldest = node_log_file(node);
    CHECK_INT(mkdir(temporary, 0700), 0); /* A directory at the temporary path makes snapshot writes fail. */
    for (unsigned i = 0; i < 60; i++) CHECK_INT(node_propose(node, &i, sizeof i, NULL), 0);
    CHECK(cluster_wait(&cluster, writes_no_snapshot, node));
    CHECK(node->fatal == NULL && snapshot_index(node) == 0);
    CHECK_INT(rmdir(temporary), 0);
    node_close(node);
    CHECK_INT(node_open(node, NULL), 0); /* The restart begins a new log file. */
    (void)cluster_wait_leader(&cluster);
    char *inner = mem_alloc(strlen(oldest) + 6);
    (void)snprintf(inner, strlen(oldest) + 6, "raft/%s", oldest);
    char *path = path_in(node, inner);
    CHECK_INT(unlink(path), 0);
    (void)propose_until_snapshots(node, 100);
    CHECK(node->fatal == NULL && snapshot_index(node) > 0);
    free(path);
    free(inner);
    free(oldest);
    free(temporary);
    cluster_free(&cluster);
}
