/* A new leader within milliseconds of the old one's death. Raft's followers wait for timeouts, because silence is all that the
 * algorithm knows; we also see connections close. Evidence never votes: it only makes this node's own election timer run out
 * early (dissertation, 3.4: any server may start an election at any time), so wrong evidence costs an election, never safety.
 *
 * The stages of a follower whose leader's process is gone:
 *  1. it stops believing in the leader at once, without asking for votes (a voter that believes in a leader refuses);
 *  2. after a grace that lets the others get their evidence, and a delay by rank so that they do not split the votes,
 *     it asks for pre-votes; again, with growing pauses, if nobody leads; then the ordinary timers go on.
 * And a voter that has heard nothing for the election timeout, its random extra not yet over, stops believing as soon as
 * somebody asks for a pre-vote (dissertation, 9.6), which helps against leaders that hang. */
#pragma once

#include <raft.h>
#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

struct log_io;

struct failover {
    uv_timer_t timer;                    /* the owner closes it */
    struct raft *raft;                   /* borrowed */
    struct log_io *io;                   /* borrowed */
    raft_id gone_id;                     /* 0: none */
    uint64_t gone_ms;                    /* loop time of the evidence */
    unsigned attempts;
    unsigned rank_delay_ms;
};

void failover_init(struct failover *failover, uv_loop_t *loop, struct raft *raft, struct log_io *io);
/* The process of `peer` has ended. Returns true if that changed the core's state. */
bool failover_peer_gone(struct failover *failover, raft_id peer);
/* A new connection to the peer: it is back. */
void failover_peer_back(struct failover *failover, raft_id peer);
/* Before the core sees a message. */
void failover_on_message(struct failover *failover, const struct raft_message *message);
