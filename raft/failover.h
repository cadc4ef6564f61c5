/* Fast leader failover. Standard Raft detects a dead leader only by timeout. This module also reacts to closed and
 * refused connections, so a new leader is elected within milliseconds. Loop thread only.
 *
 * Detection only expires the local election timer early. Any server may start an election at any time (Ongaro's
 * dissertation, section 3.4), so a false alarm costs an election but does not affect safety.
 *
 * When the leader's process exits, each follower takes two steps:
 * 1. It clears its current leader without requesting votes. A follower that still has a leader would refuse to vote.
 * 2. It waits briefly for the other followers to detect the exit, adds a delay based on its rank to avoid split votes,
 *    and requests pre-votes. It retries with backoff for a few terms, then falls back to the normal timers.
 *
 * A follower also clears its leader on a pre-vote request if the base election timeout has elapsed, even if its
 * randomized timeout has not (section 9.6). This speeds up failover from a hung leader. */
#pragma once

#include <raft.h>
#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "raft/core.h"

struct failover {
    uv_timer_t timer; /* Closed by the owner of this struct. */
    struct core *core; /* borrowed */
    void (*on_step)(struct failover *failover); /* Called after the timer has changed the state of the core. */
    raft_id gone_id; /* The leader whose process exited, or 0. */
    uint64_t gone_ms; /* Loop time at which the exit was detected. */
    raft_term gone_term;
    unsigned attempts;
    unsigned rank_delay_ms;
};

/* Returns an election timeout that lets an election finish on slow disks. Pure.
 *
 * The timeout covers several writes of this node's own vote. A voter's disk can be slower still, and needs one write
 * for each term. The timeout therefore also doubles with each of the `campaigns` after the second, which are the terms
 * that this node has started without finding a leader. The doubling follows the view-change timer of PBFT (Castro and
 * Liskov, 1999). The result is at least `configured_ms`, and otherwise at most 10 s. */
unsigned failover_election_timeout_ms(unsigned configured_ms, uint64_t vote_write_ms, unsigned campaigns);

void failover_init(struct failover *failover, uv_loop_t *loop, struct core *core,
                   void (*on_step)(struct failover *failover));
/* Handles the exit of `peer`'s process. Returns true if the peer was the leader and a failover has started. */
bool failover_peer_gone(struct failover *failover, raft_id peer);
/* Call when a connection to `peer` is established again. */
void failover_peer_back(struct failover *failover, raft_id peer);
/* Call before the core handles a message. `has_stalled` means that the leader's messages may still be unread. */
void failover_on_message(struct failover *failover, const struct raft_message *message, bool has_stalled);
