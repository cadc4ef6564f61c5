/* What the files of replog share. Nobody outside of raft/ includes this. */
#pragma once

#include <raft.h>
#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "common/base/list.h"
#include "common/base/macros.h"
#include "raft/failover.h"
#include "raft/core_rules.h"
#include "raft/directory.h"
#include "raft/log_io.h"
#include "raft/machine_glue.h"
#include "raft/replog.h"
#include "raft/transport.h"

#define REPLOG_SILENCE_MS_MIN 1000u
#define REPLOG_WAITING_MS 5000u           /* between two lines that say for whom a new group waits */
#define REPLOG_FOUNDING_MS 300u           /* so long after all said that they are blank: a group that was told of none of them may know them, and dials */
#define REPLOG_INSTALL_TIMEOUT_MS 5000u   /* a snapshot lost with its connection is sent again after this; libraft's default is 30 s */
#define REPLOG_SNAPSHOT_THRESHOLD 4096u
#define REPLOG_SNAPSHOT_TRAILING 1024u

struct replog_contact {                  /* of the other member with this number */
    raft_id present;                     /* the process that greeted last */
    bool has_greeted, is_blank;          /* blank: it belongs to no group */
    uint64_t heard_ms;                   /* loop time of its last message; 0: never, or its process has ended since */
    bool is_up;                          /* our connection to it stands */
    raft_index told_index;               /* the commit index it was told at once: see replog_peers_tell_commit */
    bool is_telling;
    struct raft_io_send news;
    struct replog *log;
};

struct replog_transfer {
    struct raft_transfer req;            /* libraft may write to it after its callback: lives as long as the log */
    replog_done_fn done;                 /* NULL: none in progress */
    void *arg;
    uint64_t deadline_ms;
    uint32_t to;                         /* a number; 0: the best one */
    bool is_asked;                       /* libraft has it */
    bool is_refused;
};

struct replog_wanted {
    char *address;                       /* owned */
    bool is_wanted, is_removed, is_spare;
};

struct replog {
    uv_loop_t *loop;
    struct raft raft;
    struct machine_glue glue;
    struct log_io *io;
    struct transport *transport;         /* NULL: alone, or closed */
    struct directory directory;
    struct failover failover;
    struct replog_contact contacts[LIMIT_RAFT_NODES_MAX + 1];        /* by number, as these */
    struct replog_wanted wanted[LIMIT_RAFT_NODES_MAX + 1];
    struct raft_change change;
    bool is_changing;
    raft_index dialled_index;            /* the configuration whose members we dial */
    bool is_waiting;                     /* for the others, to begin a group: the core does not run yet */
    uint64_t waiting_since_ms;
    uint64_t all_blank_ms;               /* all founders have said that they belong to no group; 0: not yet */
    uint32_t founders;                   /* how many members the group that we began is to have; 0: it has a majority of them */
    uv_timer_t timer;                    /* deadlines, and what must not happen inside a caller's call */
    uv_timer_t ping_timer;
    unsigned open_timers;
    uint32_t id;
    unsigned election_ms;

    struct list requests;                /* struct request: libraft has not answered */
    struct list finished;                /* answered, `done` not yet called */
    struct replog_transfer transfer;
    uint64_t timer_due_ms;               /* UINT64_MAX: not armed */

    struct raft_barrier barrier;         /* of a new leader */
    raft_term barrier_term;              /* asked for in this term; 0: none */
    raft_term announced_term;            /* its barrier is applied; 0: none */
    bool is_barrier_pending;

    enum replog_role seen_role;          /* what on_change last told */
    uint32_t seen_leader_id;
    uint64_t seen_term;
    uint32_t counted_leader_id;
    uint32_t former_leader;              /* who led before it */
    uint64_t counted_term;
    uint64_t leader_changes;
    uint64_t seen_applied;

    raft_term heard_term;                /* of the last leader that said how much is committed ... */
    raft_index heard_commit;             /* ... when it was heard first */
    bool is_caught_up;

    struct replog_observer observer;
    void *self;                          /* of the four callbacks */
    void (*on_change)(void *self);
    void (*on_applied)(void *self);
    void (*on_peer_gone)(void *self, uint32_t id);
    void (*on_fatal)(void *self, const char *what);
    bool is_started;                     /* callbacks may run */
    bool is_fatal;
    bool is_fatal_told;
    bool is_closing;
    void (*on_closed)(void *arg);
    void *on_closed_arg;
};

/* ---- replog.c ---- */
/* Runs after libraft did something: answers requests, announces changes, reports the end. */
void replog_step(void *log);
void replog_fail(struct replog *log, const char *what);      /* copies `what` */
bool replog_leads(const struct replog *log);                 /* announced */

/* ---- replog_requests.c ---- */
void replog_requests_init(struct replog *log);
void replog_requests_deliver(struct replog *log);
void replog_requests_expire(struct replog *log, uint64_t now_ms);
void replog_transfer_step(struct replog *log, uint64_t now_ms);
/* Calls replog_on_timer at `due_ms` of the loop's time, or earlier. */
void replog_arm(struct replog *log, uint64_t due_ms);

/* ---- replog_members.c ---- */
enum replog_beginning { REPLOG_WAIT, REPLOG_BEGIN, REPLOG_JOIN };
enum replog_beginning replog_members_beginning(struct replog *log, uint64_t now_ms);
void replog_members_step(struct replog *log);
void replog_members_greet(void *log, struct bytes_buffer *greeting);
bool replog_members_on_greeting(void *log, raft_id peer, const char *address, struct bytes greeting, struct bytes_buffer *answer);
void replog_members_on_answer(void *log, raft_id peer, struct bytes answer);
raft_id replog_member_id(const struct replog *log, uint32_t number);             /* 0: not in the group */

/* ---- replog_peers.c ---- */
struct replog_contact *replog_contact(struct replog *log, raft_id peer);         /* NULL: no number that a member may have */
bool replog_peers_on_message(void *log, const struct raft_message *message);
void replog_peers_on_link(void *log, raft_id peer, bool is_up);
void replog_peers_ping(struct replog *log);
/* Evidence that this member's process has ended: if it led, an election starts at once instead of after the timeout. Wrong evidence
 * costs an election, never safety. */
void replog_peers_on_gone(void *log, raft_id peer);
/* Leader: who has the newest committed entry is told so now. libraft would say it with its next entry or heartbeat, and until then
 * a follower applies nothing: its workers would wait for tens of milliseconds. */
void replog_peers_tell_commit(struct replog *log);
