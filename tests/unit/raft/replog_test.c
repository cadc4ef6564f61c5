/* Tests bootstrap, replication and restart of the replicated log without faults. */
#include <string.h>

#include "tests/unit/raft/cluster.h"
#include "tests/unit/test.h"

TEST(single_node_elects_itself_and_applies_commands)
{
    struct cluster cluster;
    struct outcome outcome;
    struct replog_status status;
    cluster_init(&cluster, 1);
    cluster_open_all(&cluster);
    struct node *node = cluster_wait_leader(&cluster);
    CHECK(node == &cluster.nodes[0]);
    CHECK_INT(node_propose(node, "a", 1, &outcome), 0);
    CHECK_INT(outcome.calls, 1);
    CHECK_INT(node->commands, 1);
    replog_status(node->log, &status);
    CHECK_INT(status.role, REPLOG_LEADER);
    CHECK_INT(status.leader_id, 1);
    CHECK_INT(status.voters_count, 1);
    CHECK_INT(status.applied_index, outcome.index);
    CHECK_INT(status.last_log_index, outcome.index);
    CHECK_INT(status.applied_term, status.term);
    CHECK_INT(status.leader_changes, 1);
    cluster_free(&cluster);
}

TEST(state_machine_result_is_returned_to_the_proposer)
{
    struct cluster cluster;
    struct outcome outcome;
    cluster_init(&cluster, 1);
    cluster_open_all(&cluster);
    CHECK_INT(node_propose(cluster_wait_leader(&cluster), "!", 1, &outcome), 0);
    CHECK_INT(outcome.result, ERR_CONFLICT);
    cluster_free(&cluster);
}

TEST(single_node_keeps_its_state_across_a_restart)
{
    struct cluster cluster;
    cluster_init(&cluster, 1);
    cluster_open_all(&cluster);
    struct node *node = cluster_wait_leader(&cluster);
    for (unsigned i = 0; i < 20; i++) CHECK_INT(node_propose(node, &i, sizeof i, NULL), 0);
    uint64_t hash = node->hash;
    node_close(node);
    CHECK_INT(node_open(node, NULL), 0);
    (void)cluster_wait_leader(&cluster);
    CHECK_INT(node->commands, 20);
    CHECK(node->hash == hash);
    cluster_free(&cluster);
}

#define COMMANDS 60u /* Enough commands that heartbeat waits would outweigh the delays of a busy machine. */
TEST(followers_apply_commits_without_waiting_for_a_heartbeat)
{
    struct cluster cluster;
    cluster_init(&cluster, 3);
    cluster.heartbeat_ms = 400;
    cluster.election_ms = 4000;
    struct node *leader = cluster_bootstrap(&cluster);
    CHECK(leader != NULL);
    CHECK_INT(node_propose(leader, "first", 5, NULL), 0); /* Bring the followers up to date before measuring. */
    CHECK(cluster_wait_equal(&cluster));
    uint64_t began_ms = uv_now(&cluster.loop);
    for (unsigned i = 0; i < COMMANDS; i++) {
        CHECK_INT(node_propose(leader, &i, sizeof i, NULL), 0);
        CHECK(cluster_wait_equal(&cluster));
    }
    uint64_t took_ms = uv_now(&cluster.loop) - began_ms;
    /* Waiting for heartbeats would take about 400 ms per command. */
    if (took_ms >= COMMANDS * 400 / 2)
        test_fail(__FILE__, __LINE__, "replicating the commands took %u ms", (unsigned)took_ms);
    cluster_free(&cluster);
}

TEST(three_nodes_agree_and_a_follower_refuses_proposals)
{
    struct cluster cluster;
    struct outcome outcome = {0};
    cluster_init(&cluster, 3);
    struct node *leader = cluster_bootstrap(&cluster);
    for (unsigned i = 0; i < 50; i++) CHECK_INT(node_propose(leader, &i, sizeof i, NULL), 0);
    CHECK(cluster_wait_equal(&cluster));
    CHECK_INT(leader->commands, 50);
    struct node *follower = cluster_follower(&cluster);
    CHECK_INT(replog_propose(follower->log, bytes_of("x", 1), 1000, outcome_done, &outcome), ERR_NOT_LEADER);
    CHECK_INT(replog_barrier(follower->log, 1000, outcome_done, &outcome), ERR_NOT_LEADER);
    CHECK_INT(outcome.calls, 0);
    cluster_free(&cluster);
}

TEST(state_survives_a_restart_of_all_nodes)
{
    struct cluster cluster;
    cluster_init(&cluster, 3);
    struct node *leader = cluster_bootstrap(&cluster);
    for (unsigned i = 0; i < 20; i++) CHECK_INT(node_propose(leader, &i, sizeof i, NULL), 0);
    CHECK(cluster_wait_equal(&cluster));
    uint64_t hash = leader->hash;
    for (unsigned i = 0; i < 3; i++) node_close(&cluster.nodes[i]);
    cluster_open_all(&cluster);
    leader = cluster_wait_leader(&cluster);
    CHECK(cluster_wait_equal(&cluster));
    CHECK_INT(leader->commands, 20);
    CHECK(leader->hash == hash);
    cluster_free(&cluster);
}
