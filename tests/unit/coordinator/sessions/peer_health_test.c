/* Tests the decisions about failing HTTP paths, as node 1 of three. */
#include "coordinator/sessions/peer_health.h"

#include "tests/unit/test.h"

#define TICK_MS 100u

struct node {
    struct peer_health health;
    struct replog_status status;
    struct replog_peer_status peers[2];
    uint32_t gossiping_id; /* The only peer whose gossip arrives, or 0. */
    uint32_t handovers;
    uint64_t now_ms;
};

static void run_ms(struct node *n, uint64_t ms)
{
    for (uint64_t until_ms = n->now_ms + ms; n->now_ms < until_ms;) {
        n->now_ms += TICK_MS;
        if (n->gossiping_id != 0)
            peer_health_gossip_received(&n->health, n->gossiping_id, (struct peer_faults){0}, n->now_ms);
        peer_health_update(&n->health, &n->status, n->peers, ARRAY_COUNT(n->peers), n->now_ms);
        n->handovers += peer_health_take_handover(&n->health, n->now_ms);
    }
}

static struct node node_with_leader(uint32_t leader_id)
{
    struct node n = {.status = {.id = 1, .leader_id = leader_id, .term = 1, .voters_count = 3}};
    n.status.role = leader_id == 1 ? REPLOG_LEADER : REPLOG_FOLLOWER;
    for (uint32_t i = 0; i < 2; i++)
        n.peers[i] = (struct replog_peer_status){.id = 2 + i, .is_reachable = true, .is_voter = true};
    run_ms(&n, TICK_MS);
    return n;
}

static void end_gossip(struct node *n, uint32_t node_id, struct gossip_outcome outcome)
{
    peer_health_gossip_sent(&n->health, node_id, outcome, n->now_ms);
}

static bool is_cut_off(const struct node *n)
{
    return peer_health_is_cut_off(&n->health, n->now_ms);
}

TEST(a_follower_is_cut_off_until_a_response_or_a_new_leader)
{
    struct node n = node_with_leader(2);
    end_gossip(&n, 3, (struct gossip_outcome){0});
    run_ms(&n, 10000);
    end_gossip(&n, 2, (struct gossip_outcome){0});
    run_ms(&n, 1400);
    end_gossip(&n, 2, (struct gossip_outcome){0});
    end_gossip(&n, 3, (struct gossip_outcome){.has_response = true});
    CHECK(!is_cut_off(&n));
    run_ms(&n, TICK_MS);
    CHECK(is_cut_off(&n) && peer_health_needs_padding(&n.health, 2));
    struct node answered = n;
    end_gossip(&answered, 2, (struct gossip_outcome){.has_response = true});
    CHECK(!is_cut_off(&answered));
    n.status.term++;
    run_ms(&n, TICK_MS);
    CHECK(!is_cut_off(&n));
    CHECK_INT(n.handovers, 0);
}

TEST(a_follower_of_a_frozen_leader_keeps_its_workers)
{
    struct node n = node_with_leader(2);
    n.status.leader_silent_ms = 2000;
    end_gossip(&n, 2, (struct gossip_outcome){0});
    run_ms(&n, 2000);
    CHECK(!is_cut_off(&n));
}

TEST(gossip_to_the_leader_is_padded_until_a_padded_message_passes)
{
    struct node n = node_with_leader(2);
    peer_health_request_unanswered(&n.health, 3);
    CHECK(!peer_health_needs_padding(&n.health, 2));
    peer_health_request_unanswered(&n.health, 2);
    end_gossip(&n, 2, (struct gossip_outcome){.has_response = true});
    end_gossip(&n, 2, (struct gossip_outcome){.was_padded = true});
    CHECK(peer_health_needs_padding(&n.health, 2) && !peer_health_needs_padding(&n.health, 3));
    end_gossip(&n, 2, (struct gossip_outcome){.has_response = true, .was_padded = true});
    CHECK(!peer_health_needs_padding(&n.health, 2));
}

TEST(a_leader_without_gossip_hands_over_once_a_minute)
{
    struct node n = node_with_leader(1);
    run_ms(&n, 3000 - TICK_MS);
    CHECK_INT(n.handovers, 0);
    run_ms(&n, 60000);
    CHECK_INT(n.handovers, 1);
    run_ms(&n, TICK_MS);
    CHECK_INT(n.handovers, 2);
}

TEST(a_leader_stays_unless_a_majority_shows_that_it_is_at_fault)
{
    struct node nodes[] = {node_with_leader(1), node_with_leader(1), node_with_leader(1), node_with_leader(1)};
    nodes[0].gossiping_id = 3;
    nodes[1].peers[0].is_reachable = false;
    nodes[2].peers[0].is_voter = false;
    nodes[2].status.voters_count = 2;
    nodes[3].status.is_stalled = true; /* Storing the new term would block its loop. */
    for (size_t i = 0; i < ARRAY_COUNT(nodes); i++) {
        run_ms(&nodes[i], 120000);
        CHECK_INT(nodes[i].handovers, 0);
    }
}

TEST(silence_does_not_count_during_a_pause_or_a_partition)
{
    struct node n = node_with_leader(1);
    n.now_ms += 60000;
    run_ms(&n, 2900);
    n.peers[0].is_reachable = n.peers[1].is_reachable = false;
    run_ms(&n, 60000);
    n.peers[0].is_reachable = n.peers[1].is_reachable = true;
    run_ms(&n, 2900);
    CHECK_INT(n.handovers, 0);
    CHECK_INT(peer_health_path(&n.health, 2), PEER_PATH_OK);
}

TEST(a_failing_path_is_reported_with_its_direction_while_raft_works)
{
    struct node n = node_with_leader(1);
    n.gossiping_id = 2;
    run_ms(&n, 5000);
    CHECK_INT(peer_health_path(&n.health, 1), PEER_PATH_OK);
    CHECK_INT(peer_health_path(&n.health, 2), PEER_PATH_OK);
    CHECK_INT(peer_health_path(&n.health, 3), PEER_PATH_INBOUND_FAILS);
    peer_health_gossip_received(&n.health, 2, (struct peer_faults){.is_cut_off = true}, n.now_ms);
    CHECK_INT(peer_health_path(&n.health, 2), PEER_PATH_INBOUND_FAILS);
    end_gossip(&n, 2, (struct gossip_outcome){.error = "timeout"});
    CHECK_INT(peer_health_path(&n.health, 2), PEER_PATH_OUTBOUND_FAILS);
    n.peers[0].is_reachable = false;
    run_ms(&n, TICK_MS);
    CHECK_INT(peer_health_path(&n.health, 2), PEER_PATH_OK);
}

TEST(a_report_of_a_stalled_disk_expires_with_its_gossip)
{
    struct node n = node_with_leader(2);
    peer_health_gossip_received(&n.health, 3, (struct peer_faults){.is_disk_stalled = true}, n.now_ms);
    CHECK(peer_health_is_disk_stalled(&n.health, 3) && !peer_health_is_disk_stalled(&n.health, 1));
    n.status.is_disk_stalled = true;
    run_ms(&n, 5000);
    CHECK(!peer_health_is_disk_stalled(&n.health, 3) && peer_health_is_disk_stalled(&n.health, 1));
}
