/* Chooses the next step toward the desired Raft membership. The leader makes one change at a time and then calls this
 * module again. It has no side effects. */
#pragma once

#include <raft.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct member_view { /* The leader's view of one node number. */
    raft_id id; /* Raft id in the configuration, or 0 if the node is not a member. */
    int role; /* RAFT_VOTER, RAFT_STANDBY or RAFT_SPARE. */
    bool is_caught_up; /* The node has all committed entries. */
    raft_id connected_id; /* Raft id of the connected process, or 0. */
    bool is_blank; /* The connected process does not belong to any cluster yet. */
    bool is_wanted;
    bool is_removed; /* Removal was requested. */
    bool is_spare; /* The node must not be promoted to voter yet. */
};

/* Steps in order of increasing priority. Removals run first, followed by the joins that are closest to completion. This
 * keeps the time spent at an intermediate cluster size short. */
enum member_step {
    MEMBER_STEP_NONE,
    MEMBER_STEP_ADD, /* Add the node without replicating to it. */
    MEMBER_STEP_REPLICATE, /* Replicate the log to the node as a non-voter. */
    MEMBER_STEP_PROMOTE, /* Make the node a voter. */
    MEMBER_STEP_TRANSFER, /* Transfer leadership so that the next leader can remove this node. */
    MEMBER_STEP_REMOVE,
};

/* Returns the next step and sets *number to the affected node. `views` is indexed by node number, and `self` is the
 * leader's number.
 *
 * If a connected node's id differs from the configured one, the node has lost its disk. The old id may have voted, so
 * it is removed before the new id is added. */
enum member_step member_change_next(const struct member_view *views, size_t count, uint32_t self, uint32_t *number);
