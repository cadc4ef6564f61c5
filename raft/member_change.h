/* How a group gets the members it should have: one change at a time, decided anew after each. Pure. */
#pragma once

#include <raft.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct member_view {                     /* of one number, as the leader sees it */
    raft_id id;                          /* in the configuration; 0: not in it */
    int role;                            /* there: RAFT_VOTER, RAFT_STANDBY, RAFT_SPARE */
    bool is_caught_up;                   /* has what is committed */
    raft_id present;                     /* the process that is connected; 0: none */
    bool is_blank;                       /* that one belongs to no group yet */
    bool is_wanted;
    bool is_removed;                     /* somebody has asked for that */
    bool is_spare;                       /* and for that: it does not vote yet */
};

/* The most urgent last. Leaving comes first, then those who are furthest: a group should not stand between two sizes for longer than it must. */
enum member_step {
    MEMBER_STEP_NONE,
    MEMBER_STEP_ADD,                     /* gets nothing yet */
    MEMBER_STEP_COPY,                    /* gets the log, and does not count */
    MEMBER_STEP_PROMOTE,                 /* votes */
    MEMBER_STEP_HAND_OVER,               /* the leader itself is to go: another one removes it */
    MEMBER_STEP_REMOVE,
};

/* `views[n]` is number n; `self` is the leader's. Where a number has another process than the one in the configuration, that one's disk was
 * lost: it must leave before its successor comes, because it may have voted. */
enum member_step member_change_next(const struct member_view *views, size_t count, uint32_t self, uint32_t *number);
