/* Compares the gossip with each coordinator to the Raft contact with it. */
#include "coordinator/sessions/peer_health.h"

#include "coordinator/sessions/gossip.h"

/* One failure is not enough, but the workers must move before the leader's grace period for them ends. */
#define CUT_OFF_MS (3 * GOSSIP_INTERVAL_MS / 2)
#define REPORT_MS (5 * GOSSIP_INTERVAL_MS) /* Outlasts the timeout of a call that began before the Raft contact. */
#define HANDOVER_PAUSE_MS 60000u /* Limits the elections if no coordinator can be reached over HTTP. */

void peer_health_update(struct peer_health *h, const struct replog_status *status,
                        const struct replog_peer_status *peers, size_t count, uint64_t now_ms)
{
    bool was_paused = now_ms - h->updated_ms > GOSSIP_INTERVAL_MS;
    for (uint32_t id = 1; id <= LIMIT_RAFT_NODES_MAX; id++) {
        struct replog_peer_status peer = {0};
        for (size_t i = 0; i < count; i++)
            if (peers[i].id == id) peer = peers[i];
        h->peers[id].is_voter = peer.is_voter;
        if (!peer.is_reachable)
            h->peers[id].connected_ms = 0;
        else if (was_paused || h->peers[id].connected_ms == 0)
            h->peers[id].connected_ms = now_ms;
    }
    if (status->term != h->status.term) {
        h->unanswered_ms = 0;
        h->needs_padding = false;
    }
    /* A leader that is also silent on Raft is frozen or overloaded, so moving the workers would not help. */
    if (status->leader_silent_ms > GOSSIP_INTERVAL_MS) h->unanswered_ms = 0;
    h->status = *status;
    h->updated_ms = now_ms;
}

void peer_health_gossip_received(struct peer_health *h, uint32_t node_id, struct peer_faults faults, uint64_t now_ms)
{
    h->peers[node_id].heard_ms = now_ms;
    h->peers[node_id].faults = faults;
}

void peer_health_gossip_sent(struct peer_health *h, uint32_t node_id, struct gossip_outcome outcome, uint64_t now_ms)
{
    h->peers[node_id].error = outcome.error;
    if (node_id != h->status.leader_id) return;
    if (outcome.has_response) {
        h->unanswered_ms = 0;
        if (outcome.was_padded) h->needs_padding = false;
    } else if (h->unanswered_ms == 0) {
        h->unanswered_ms = now_ms;
    } else {
        h->needs_padding = true; /* Without the released workers, the gossip could be small enough to pass. */
    }
}

void peer_health_request_unanswered(struct peer_health *h, uint32_t node_id)
{
    if (node_id == h->status.leader_id) h->needs_padding = true;
}

bool peer_health_needs_padding(const struct peer_health *h, uint32_t node_id)
{
    return h->needs_padding && node_id == h->status.leader_id;
}

static bool has_lasted(uint64_t since_ms, uint64_t span_ms, uint64_t now_ms)
{
    return since_ms != 0 && now_ms >= since_ms + span_ms;
}

static bool was_heard_within(const struct peer_state *peer, uint64_t span_ms, uint64_t now_ms)
{
    return peer->heard_ms != 0 && now_ms < peer->heard_ms + span_ms;
}

bool peer_health_is_cut_off(const struct peer_health *h, uint64_t now_ms)
{
    return h->status.leader_id != 0 && has_lasted(h->unanswered_ms, CUT_OFF_MS, now_ms);
}

bool peer_health_take_handover(struct peer_health *h, uint64_t now_ms)
{
    if (h->status.role != REPLOG_LEADER || h->status.is_stalled || now_ms < h->next_handover_ms) return false;
    uint32_t silent_count = 0;
    for (uint32_t id = 1; id <= LIMIT_RAFT_NODES_MAX; id++) {
        const struct peer_state *peer = &h->peers[id];
        if (!peer->is_voter || peer->connected_ms == 0) continue;
        if (was_heard_within(peer, GOSSIP_SILENCE_MS, now_ms)) return false;
        silent_count += has_lasted(peer->connected_ms, GOSSIP_SILENCE_MS, now_ms);
    }
    if (2 * silent_count <= h->status.voters_count) return false;
    h->next_handover_ms = now_ms + HANDOVER_PAUSE_MS;
    return true;
}

enum peer_path peer_health_path(const struct peer_health *h, uint32_t node_id)
{
    const struct peer_state *peer = &h->peers[node_id];
    if (!has_lasted(peer->connected_ms, REPORT_MS, h->updated_ms)) return PEER_PATH_OK;
    if (peer->error != NULL) return PEER_PATH_OUTBOUND_FAILS;
    if (peer->faults.is_cut_off && h->status.role == REPLOG_LEADER) return PEER_PATH_INBOUND_FAILS;
    return was_heard_within(peer, REPORT_MS, h->updated_ms) ? PEER_PATH_OK : PEER_PATH_INBOUND_FAILS;
}

bool peer_health_is_disk_stalled(const struct peer_health *h, uint32_t node_id)
{
    if (node_id == h->status.id) return h->status.is_disk_stalled;
    return h->peers[node_id].faults.is_disk_stalled && was_heard_within(&h->peers[node_id], REPORT_MS, h->updated_ms);
}
