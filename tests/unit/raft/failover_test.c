/* Tests leader failure, leadership transfer and loss of quorum. */
#include <string.h>

#include "raft/replog_internal.h"
#include "tests/unit/raft/cluster.h"
#include "tests/unit/test.h"

static bool all_agree_on_leader(void *arg)
{
    struct cluster *cluster = arg;
    struct node *leader = cluster_leader(cluster);
    if (leader == NULL) return false;
    for (unsigned i = 0; i < cluster->count; i++) {
        struct replog_status status;
        if (cluster->nodes[i].log == NULL) continue;
        replog_status(cluster->nodes[i].log, &status);
        if (status.leader_id != leader->id) return false;
    }
    return true;
}

static bool peers_are_reachable(void *arg)
{
    struct replog_peer_status peers[NODES_MAX];
    size_t count = replog_peers(((struct node *)arg)->log, peers, NODES_MAX);
    for (size_t i = 0; i < count; i++) {
        if (!peers[i].is_reachable) return false;
    }
    return count == 2;
}

static bool one_peer_is_unreachable(void *arg)
{
    struct replog_peer_status peers[NODES_MAX];
    size_t count = replog_peers(((struct node *)arg)->log, peers, NODES_MAX), unreachable = 0;
    for (size_t i = 0; i < count; i++) unreachable += !peers[i].is_reachable;
    return unreachable == 1;
}

static bool is_in_contact(void *arg)
{
    struct replog_peer_status peers[NODES_MAX];
    return replog_peers(((struct node *)arg)->log, peers, NODES_MAX) == 2 && peers[0].last_contact_ms < 1000 &&
           peers[1].last_contact_ms < 1000;
}

static bool peers_are_caught_up(void *arg)
{
    const struct node *node = arg;
    struct replog_peer_status peers[NODES_MAX];
    return replog_peers(node->log, peers, NODES_MAX) == 2 && peers[0].match_index >= node->last_index &&
           peers[1].match_index >= node->last_index;
}

static bool has_no_leader(void *arg)
{
    return cluster_leader(arg) == NULL;
}

static void settle(struct cluster *cluster)
{
    (void)cluster_bootstrap(cluster);
    INVARIANT(cluster_wait(cluster, all_agree_on_leader, cluster));
    for (unsigned i = 0; i < cluster->count; i++)
        INVARIANT(cluster_wait(cluster, peers_are_reachable, &cluster->nodes[i]));
}

/* Restarts the followers with an election timeout of 15 seconds. */
static void extend_election_timeout(struct cluster *cluster, struct node *leader)
{
    cluster->election_ms = 15000;
    for (unsigned i = 0; i < cluster->count; i++) {
        if (&cluster->nodes[i] == leader) continue;
        node_close(&cluster->nodes[i]);
        INVARIANT(node_open(&cluster->nodes[i], NULL) == 0 && cluster_wait(cluster, all_agree_on_leader, cluster));
        INVARIANT(cluster_wait(cluster, peers_are_reachable, leader));
    }
}

TEST(election_timeout_doubles_after_two_campaigns_up_to_ten_seconds)
{
    static const unsigned expected_ms[] = {300, 300, 300, 600, 1200, 2400, 4800, 9600, 10000, 10000};
    for (unsigned i = 0; i < ARRAY_COUNT(expected_ms); i++)
        CHECK_INT(failover_election_timeout_ms(300, 0, i), expected_ms[i]);
    CHECK_INT(failover_election_timeout_ms(300, 0, UINT32_MAX), 10000);
}

TEST(election_timeout_covers_slow_writes_and_is_never_below_the_configured_one)
{
    CHECK_INT(failover_election_timeout_ms(300, 30, 0), 300);
    CHECK_INT(failover_election_timeout_ms(300, 100, 3), 800);
    CHECK_INT(failover_election_timeout_ms(300, 100, 4), 1200);
    CHECK_INT(failover_election_timeout_ms(300, 6000, 0), 10000);
    CHECK_INT(failover_election_timeout_ms(3600000, 6000, 9), 3600000);
}

TEST(a_closed_leader_is_replaced_long_before_the_election_timeout)
{
    struct cluster cluster;
    struct outcome outcome;
    cluster_init(&cluster, 3);
    settle(&cluster);
    extend_election_timeout(&cluster, cluster_leader(&cluster));
    struct node *old = cluster_leader(&cluster);
    CHECK_INT(node_propose(old, "before", 6, NULL), 0);
    uint64_t started_ms = uv_now(&cluster.loop);
    node_close(old);
    struct node *new = cluster_wait_leader(&cluster);
    uint64_t took_ms = uv_now(&cluster.loop) - started_ms;
    if (took_ms >= cluster.election_ms - cluster.heartbeat_ms)
        test_fail(__FILE__, __LINE__, "the election took %u ms", (unsigned)took_ms);
    CHECK(new != old);
    CHECK_INT(new->commands, 1); /* A new leader is announced only after it has applied all earlier entries. */
    CHECK_INT(node_propose(new, "after", 5, &outcome), 0);
    CHECK(cluster_wait_equal(&cluster));
    cluster_free(&cluster);
}

TEST(false_failure_report_does_not_depose_the_leader)
{
    struct cluster cluster;
    cluster_init(&cluster, 3);
    settle(&cluster);
    struct node *leader = cluster_leader(&cluster), *follower = cluster_follower(&cluster);
    struct replog_status before, after;
    replog_status(leader->log, &before);
    /* Only one follower gets the false report, so its pre-vote fails. */
    replog_peers_on_gone(follower->log, leader->id);
    cluster_run_ms(&cluster, 600);
    CHECK(cluster_wait(&cluster, all_agree_on_leader, &cluster));
    CHECK(cluster_leader(&cluster) == leader);
    replog_status(leader->log, &after);
    CHECK_INT(after.term, before.term);
    cluster_free(&cluster);
}

TEST(leadership_is_handed_over_on_request)
{
    struct cluster cluster;
    struct outcome outcome = {0};
    cluster_init(&cluster, 3);
    settle(&cluster);
    struct node *old = cluster_leader(&cluster), *target = cluster_follower(&cluster);
    replog_transfer(old->log, target->id, TEST_TIMEOUT_MS / 2, outcome_done, &outcome);
    CHECK_INT(outcome.calls, 0);
    CHECK(cluster_wait(&cluster, outcome_is_done, &outcome));
    CHECK_INT(outcome.status, 0);
    CHECK(cluster_wait_leader(&cluster) == target);
    CHECK_INT(node_propose(target, "x", 1, NULL), 0);
    memset(&outcome, 0, sizeof outcome);
    replog_transfer(target->log, 0, TEST_TIMEOUT_MS / 2, outcome_done, &outcome);
    CHECK(cluster_wait(&cluster, outcome_is_done, &outcome));
    CHECK_INT(outcome.status, 0);
    CHECK(cluster_wait_leader(&cluster) != target);
    cluster_free(&cluster);
}

TEST(leadership_transfer_without_a_target_fails_once)
{
    struct cluster cluster;
    struct outcome outcome = {0};
    cluster_init(&cluster, 1);
    cluster_open_all(&cluster);
    struct node *node = cluster_wait_leader(&cluster);
    replog_transfer(node->log, 0, 1000, outcome_done, &outcome);
    CHECK(cluster_wait(&cluster, outcome_is_done, &outcome));
    CHECK_INT(outcome.status, ERR_INVALID);
    CHECK_INT(outcome.calls, 1);
    struct outcome twice[2] = {0};
    replog_transfer(node->log, 0, 1000, outcome_done, &twice[0]);
    replog_transfer(node->log, 0, 1000, outcome_done, &twice[1]);
    CHECK_INT(twice[1].calls, 0);
    CHECK(cluster_wait(&cluster, outcome_is_done, &twice[0]));
    CHECK(cluster_wait(&cluster, outcome_is_done, &twice[1]));
    CHECK_INT(twice[1].status, ERR_BUSY);
    CHECK_INT(node_propose(node, "x", 1, NULL), 0);
    cluster_free(&cluster);
}

TEST(leader_without_a_quorum_times_out_proposals_and_steps_down)
{
    struct cluster cluster;
    struct outcome outcome = {0};
    struct replog_status status;
    cluster_init(&cluster, 3);
    settle(&cluster);
    struct node *leader = cluster_leader(&cluster);
    for (unsigned i = 0; i < 3; i++) {
        if (&cluster.nodes[i] != leader) node_close(&cluster.nodes[i]);
    }
    replog_status(leader->log, &status);
    if (status.role == REPLOG_LEADER) {
        CHECK_INT(replog_propose(leader->log, bytes_of("x", 1), 100, outcome_done, &outcome), 0);
        CHECK(cluster_wait(&cluster, outcome_is_done, &outcome));
        CHECK_INT(outcome.status, ERR_TIMEOUT);
    }
    CHECK(cluster_wait(&cluster, has_no_leader, &cluster));
    cluster_run_ms(&cluster, 20);
    CHECK(outcome.calls <= 1);
    CHECK_INT(replog_propose(leader->log, bytes_of("x", 1), 100, outcome_done, &outcome), ERR_NOT_LEADER);
    cluster_free(&cluster);
}

TEST(closing_the_leader_completes_a_pending_proposal_once)
{
    struct cluster cluster;
    struct outcome outcome = {0};
    cluster_init(&cluster, 1);
    cluster_open_all(&cluster);
    struct node *node = cluster_wait_leader(&cluster);
    CHECK_INT(replog_propose(node->log, bytes_of("x", 1), 1000, outcome_done, &outcome), 0);
    node_close(node);
    CHECK_INT(outcome.calls, 1);
    CHECK_INT(outcome.status, ERR_TIMEOUT);
    cluster_free(&cluster);
}

TEST(closing_the_leader_completes_each_queued_proposal_once)
{
    struct cluster cluster;
    struct outcome outcomes[64] = {0};
    static const uint8_t command[65536] = {1};
    cluster_init(&cluster, 1);
    cluster_open_all(&cluster);
    struct node *node = cluster_wait_leader(&cluster);
    for (unsigned i = 0; i < 64; i++)
        CHECK_INT(replog_propose(node->log, bytes_of(command, sizeof command), 1000, outcome_done, &outcomes[i]), 0);
    node_close(node);
    for (unsigned i = 0; i < 64; i++) CHECK_INT(outcomes[i].calls, 1);
    cluster_free(&cluster);
}

TEST(peer_status_shows_reachability_and_match_index)
{
    struct cluster cluster;
    struct outcome outcome;
    struct replog_peer_status peers[NODES_MAX];
    cluster_init(&cluster, 3);
    settle(&cluster);
    struct node *leader = cluster_leader(&cluster), *follower = cluster_follower(&cluster);
    CHECK_INT(node_propose(leader, "x", 1, &outcome), 0);
    CHECK(cluster_wait_equal(&cluster));
    /* A follower may apply an entry before its response reaches the leader. */
    CHECK(cluster_wait(&cluster, peers_are_caught_up, leader));
    CHECK(cluster_wait(&cluster, is_in_contact, leader));
    CHECK_INT(replog_peers(leader->log, peers, NODES_MAX), 2);
    CHECK_INT(peers[0].match_index, outcome.index);
    CHECK_INT(peers[1].match_index, outcome.index);
    CHECK(peers[0].is_voter && peers[1].is_voter);
    CHECK_INT(replog_peers(leader->log, peers, 1), 1);
    node_close(follower);
    CHECK(cluster_wait(&cluster, one_peer_is_unreachable, leader));
    CHECK_INT(node_open(follower, NULL), 0);
    CHECK(cluster_wait(&cluster, peers_are_reachable, leader));
    cluster_free(&cluster);
}

TEST(barrier_waits_for_earlier_proposals)
{
    struct cluster cluster;
    struct outcome proposed = {0}, barrier = {0};
    cluster_init(&cluster, 3);
    settle(&cluster);
    struct node *leader = cluster_leader(&cluster);
    CHECK_INT(replog_propose(leader->log, bytes_of("x", 1), TEST_TIMEOUT_MS / 2, outcome_done, &proposed), 0);
    CHECK_INT(replog_barrier(leader->log, TEST_TIMEOUT_MS / 2, outcome_done, &barrier), 0);
    CHECK(cluster_wait(&cluster, outcome_is_done, &barrier));
    CHECK_INT(barrier.status, 0);
    CHECK_INT(proposed.calls, 1);
    CHECK_INT(barrier.index, proposed.index + 1);
    cluster_free(&cluster);
}
