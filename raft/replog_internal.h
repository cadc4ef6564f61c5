/* Declarations shared by the replog*.c files. Private to raft/. */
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
#define REPLOG_WAITING_MS 5000u /* Interval between log messages about a member that delays the bootstrap. */
/* Delay before bootstrapping once all initial members report that they have no cluster. This gives an existing cluster
 * that lists these nodes time to connect. */
#define REPLOG_BOOTSTRAP_DELAY_MS 300u
#define REPLOG_INSTALL_TIMEOUT_MS 5000u /* Time before a lost snapshot is resent. libraft's default is 30 s. */
#define REPLOG_SNAPSHOT_THRESHOLD 4096u
#define REPLOG_SNAPSHOT_TRAILING 1024u

struct replog_contact { /* Connection state of another member. */
    raft_id connected_id; /* Raft id from the peer's latest greeting. */
    bool has_greeted, is_blank; /* `is_blank` means that the peer belongs to no cluster. */
    /* Loop time of the peer's last message. 0 if there was none or the connection has closed since. */
    uint64_t last_message_ms;
    bool is_up; /* The outgoing connection is open. */
    raft_index notified_index; /* Last commit index sent by replog_peers_notify_commit. */
    bool is_notifying;
    struct raft_io_send notification;
    struct replog *log;
};

struct replog_transfer {
    struct raft_transfer req; /* Lives as long as the log because libraft may write to it after the callback. */
    replog_done_fn done; /* NULL if no transfer is in progress. */
    void *arg;
    uint64_t deadline_ms;
    uint32_t to; /* Target node number, or 0 for the most up-to-date follower. */
    bool is_submitted; /* The request has been submitted to libraft. */
    bool is_refused;
};

struct replog_wanted {
    char *address; /* owned */
    bool is_wanted, is_removed, is_spare;
};

struct replog {
    uv_loop_t *loop;
    struct raft raft;
    struct machine_glue glue;
    struct log_io *io;
    struct transport *transport; /* NULL once closed. */
    struct directory directory;
    struct failover failover;
    struct replog_contact contacts[LIMIT_RAFT_NODES_MAX + 1]; /* `contacts` and `wanted` are indexed by node number. */
    struct replog_wanted wanted[LIMIT_RAFT_NODES_MAX + 1];
    struct raft_change change;
    bool is_changing;
    raft_index dialled_index; /* Identifies the configuration that was last applied to the transport. */
    bool is_waiting; /* Waiting for the other initial members. libraft has not been started. */
    uint64_t waiting_since_ms;
    uint64_t all_blank_ms; /* Time at which all initial members had reported having no cluster, or 0. */
    /* Target size of the cluster being bootstrapped. Reset to 0 once enough members are voters. */
    uint32_t bootstrap_size;
    uv_timer_t timer; /* Handles deadlines and work deferred to the next loop iteration. */
    uv_timer_t ping_timer;
    unsigned open_timers;
    uint32_t id;
    unsigned election_ms;

    struct list requests; /* Requests that libraft has not completed (struct request). */
    struct list finished; /* Completed requests whose `done` callback has not run yet. */
    struct replog_transfer transfer;
    uint64_t timer_due_ms; /* UINT64_MAX if the timer is not armed. */

    struct raft_barrier barrier; /* Appended when this node becomes leader. */
    raft_term barrier_term; /* Term in which the barrier was appended, or 0. */
    raft_term announced_term; /* Term whose barrier has been applied, or 0. */
    bool is_barrier_pending;

    enum replog_role seen_role; /* The role last reported through on_change. */
    uint32_t seen_leader_id;
    uint64_t seen_term;
    uint32_t counted_leader_id;
    uint32_t previous_leader; /* The leader before counted_leader_id. */
    uint64_t counted_term;
    uint64_t leader_changes;
    uint64_t seen_applied;

    raft_term heard_term; /* Highest term seen in an AppendEntries message. */
    raft_index heard_commit; /* Commit index in the first AppendEntries message of heard_term. */
    bool is_caught_up;

    struct replog_observer observer;
    void *self; /* Argument for the four callbacks below. */
    void (*on_change)(void *self);
    void (*on_applied)(void *self);
    void (*on_peer_gone)(void *self, uint32_t id);
    void (*on_fatal)(void *self, const char *reason);
    bool is_started; /* The owner's callbacks may run. */
    bool is_fatal;
    bool is_fatal_reported;
    bool is_closing;
    void (*on_closed)(void *arg);
    void *on_closed_arg;
};

/* ---- replog.c ---- */
/* Runs after each call into libraft. Completes requests, reports changes and detects fatal errors. */
void replog_step(void *log);
void replog_fail(struct replog *log, const char *reason); /* Records a fatal error. The message is copied. */
/* True if this node is the announced leader and is not transferring leadership. */
bool replog_is_leader(const struct replog *log);

/* ---- replog_requests.c ---- */
void replog_requests_init(struct replog *log);
void replog_requests_deliver(struct replog *log);
void replog_requests_expire(struct replog *log, uint64_t now_ms);
void replog_transfer_step(struct replog *log, uint64_t now_ms);
/* Schedules the log's timer for loop time `due_ms`, unless it is already due earlier. */
void replog_arm(struct replog *log, uint64_t due_ms);

/* ---- replog_members.c ---- */
enum replog_startup_action { REPLOG_WAIT, REPLOG_BOOTSTRAP, REPLOG_JOIN };
enum replog_startup_action replog_members_startup_action(struct replog *log, uint64_t now_ms);
void replog_members_step(struct replog *log);
void replog_members_greet(void *log, struct bytes_buffer *greeting);
bool replog_members_on_greeting(void *log, raft_id peer, const char *address, struct bytes greeting,
                                struct bytes_buffer *response);
const char *replog_members_on_response(void *log, raft_id peer, struct bytes response);
/* Returns the Raft id for a node number, or 0 if the node is not a member. */
raft_id replog_member_id(const struct replog *log, uint32_t number);

/* ---- replog_peers.c ---- */
/* Returns NULL if the peer's node number is out of range. */
struct replog_contact *replog_contact(struct replog *log, raft_id peer);
bool replog_peers_on_message(void *log, const struct raft_message *message);
void replog_peers_on_link(void *log, raft_id peer, bool is_up);
void replog_peers_ping(struct replog *log);
/* Handles the apparent exit of a peer's process. If the peer was the leader, an election starts without waiting for the
 * timeout. A false alarm does not affect safety. */
void replog_peers_on_gone(void *log, raft_id peer);
/* Sends the leader's new commit index to all followers that have the entry. libraft would wait for the next entry or
 * heartbeat, which delays the followers' workers by tens of milliseconds. */
void replog_peers_notify_commit(struct replog *log);
