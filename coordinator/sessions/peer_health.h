/* Detects HTTP paths between coordinators that fail while their Raft connection works, and decides which node gives up
 * a duty (docs/internals/stalled-nodes.md). The evidence is the gossip that this node sends and receives.
 *
 * The functions are pure. All times are monotonic milliseconds. Initialize the struct to zero. */
#pragma once

#include <stddef.h>

#include "raft/status.h"

struct peer_faults { /* The faults that a coordinator reports about itself in its gossip. */
    bool is_disk_stalled;
    bool is_cut_off;
};

struct peer_state {
    uint64_t connected_ms; /* The start of the current Raft contact, or 0. A pause of this process restarts it. */
    uint64_t heard_ms; /* The time of the peer's last gossip, or 0. */
    const char *error; /* The reason why gossip to the peer keeps failing, or NULL. Static. */
    bool is_voter;
    struct peer_faults faults; /* From the peer's last gossip. */
};

struct peer_health {
    struct peer_state peers[LIMIT_RAFT_NODES_MAX + 1]; /* Indexed by node id. */
    struct replog_status status; /* As of updated_ms. */
    uint64_t updated_ms;
    uint64_t unanswered_ms; /* Since when this term's leader has not responded to gossip, or 0. */
    bool needs_padding; /* Applies to the gossip to this term's leader. */
    uint64_t next_handover_ms;
};

struct gossip_outcome {
    bool has_response; /* Any HTTP status counts. */
    bool was_padded;
    const char *error; /* See peer_state. */
};

/* ---- Observations ---- */
/* Call on each tick, and after a change of the leader. */
void peer_health_update(struct peer_health *h, const struct replog_status *status,
                        const struct replog_peer_status *peers, size_t count, uint64_t now_ms);
void peer_health_gossip_received(struct peer_health *h, uint32_t node_id, struct peer_faults faults, uint64_t now_ms);
void peer_health_gossip_sent(struct peer_health *h, uint32_t node_id, struct gossip_outcome outcome, uint64_t now_ms);
void peer_health_request_unanswered(struct peer_health *h, uint32_t node_id);

/* ---- Decisions ---- */
/* After an unanswered request, gossip to the leader is padded until it gets a response. A path that drops large packets
 * then fails gossip too. Constant padding would disturb a cluster that works with small messages. */
bool peer_health_needs_padding(const struct peer_health *h, uint32_t node_id);
/* True if this node follows a leader that does not respond to its gossip. It must then release its workers. */
bool peer_health_is_cut_off(const struct peer_health *h, uint64_t now_ms);
/* True if this node must hand over its leadership, because a majority reaches it over Raft but no voter's gossip
 * arrives. It would otherwise declare all workers lost. Returns true at most once a minute. */
bool peer_health_take_handover(struct peer_health *h, uint64_t now_ms);

/* ---- Reports ---- */
enum peer_path { PEER_PATH_OK, PEER_PATH_OUTBOUND_FAILS, PEER_PATH_INBOUND_FAILS };
/* Returns the state of the HTTP path to and from a peer. Without Raft contact, that path is not at fault. */
enum peer_path peer_health_path(const struct peer_health *h, uint32_t node_id);
bool peer_health_is_disk_stalled(const struct peer_health *h, uint32_t node_id); /* Accepts this node's id. */
