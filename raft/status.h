/* What a replicated log says of itself. Apart from replog.h, for those who read it and never call the log themselves. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/limits.h"

enum replog_role { REPLOG_FOLLOWER, REPLOG_CANDIDATE, REPLOG_LEADER, REPLOG_SPARE };

struct replog_status {
    uint32_t id;
    enum replog_role role;               /* LEADER only after the first commit of its term */
    uint32_t leader_id;                  /* 0: none known */
    uint64_t leader_silent_ms;           /* since it was heard last; 0: it is this node, or none is known */
    uint64_t term;
    uint64_t commit_index;
    uint64_t applied_index;
    uint64_t applied_term;
    uint64_t last_log_index;
    uint64_t snapshot_index;
    uint32_t voters[LIMIT_RAFT_NODES_MAX];
    uint32_t voters_count;
    uint64_t leader_changes;             /* seen by this node */
    /* Everything is applied here that was committed when this process started. Before, the state may be as old as the last snapshot:
     * a node alone cannot know how much of its log was committed. Stays true. */
    bool is_caught_up;
    bool is_damaged;                     /* a file on disk is: the next snapshot replaces it */
};

struct replog_peer_status {              /* of another member; match_index only on the leader */
    uint32_t id;
    uint64_t match_index;
    uint64_t last_contact_ms;            /* since its last message; UINT64_MAX: none, or its process has ended since */
    bool is_reachable;                   /* the last probe or message of this peer succeeded */
    bool is_voter;
};

/* status: 0 = applied here, with the machine's result and the entry's index; ERR_NOT_LEADER = certainly not appended by this
 * call; ERR_TIMEOUT = unknown. */
typedef void (*replog_done_fn)(void *arg, int status, uint64_t index, int result);
