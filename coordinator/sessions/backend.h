/* The process as its sessions and its API see it: who it is, and what they ask of it, above all the way to the replicated log. The
 * composition root fills it in. Every function runs on the loop and returns at once; answers come later through callbacks. */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "common/base/process_copy.h"
#include "common/net/loop.h"
#include "coordinator/control/command.h"
#include "coordinator/sessions/auth.h"
#include "raft/status.h"

struct liveness;
struct telemetry;

struct backend_message {
    struct text topic, payload;
};
struct backend_trial {
    struct text source;                /* a program */
    struct text former;                /* another one that gets the same; empty: none */
    const struct backend_message *messages;
    uint32_t messages_count;
};

struct backend_job {
    void (*run)(void *arg, struct bytes_buffer *result);       /* in the child process */
    void (*done)(void *arg, struct bytes result);              /* borrows result; empty: the job exceeded a limit */
    void *arg;
    uint32_t cpu_s, timeout_ms;
    size_t memory_bytes;
    enum process_copy_priority priority;
};

struct backend {
    void *self;
    struct net_loop *loop;
    struct telemetry *telemetry;
    uint32_t node_id;
    uint64_t started_ms;               /* monotonic */
    uint64_t leaderless_since_ms;      /* wall clock; 0: one is known */
    char *own_url;                     /* for workers and other coordinators */
    struct auth_keys keys;             /* of clients and workers */
    struct seal_keys peer_keys;        /* for sealed calls between coordinators */
    /* Something about workers or coordinators became known: everything looks at the state again, at the next turn of the loop. */
    void (*wake)(void *self);
    /* An error means that done never runs; otherwise it runs once, never inside this call. Borrows command for the call. */
    MUST_CHECK int (*propose)(void *self, const struct command *command, uint32_t timeout_ms, replog_done_fn done, void *arg);
    MUST_CHECK int (*barrier)(void *self, uint32_t timeout_ms, replog_done_fn done, void *arg);
    void (*status)(void *self, struct replog_status *out);
    size_t (*peers)(void *self, struct replog_peer_status *out, size_t out_max);       /* the other members; exact on the leader only */
    /* URL of a member, from the replicated list, before that from the command line; NULL if unknown. Borrowed for the turn. */
    const char *(*address)(void *self, uint32_t node_id);
    const struct control *(*control)(void *self);
    struct liveness *(*liveness)(void *self);
    /* Somebody may come into the group: the Raft port is open from now on. ERR_IO, ERR_INVALID with a sentence. */
    MUST_CHECK int (*open_raft_port)(void *self, struct text_builder *why);
    /* A file with the state of now (coordinator/backup.h), made beside the loop; passphrase NULL: without secrets. done gets nothing if the machine
     * has no room for it; an error means that it never runs. */
    MUST_CHECK int (*backup)(void *self, const char *passphrase, void (*done)(void *arg, struct bytes file), void *arg);
    /* See coordinator/sandbox.h. */
    MUST_CHECK int (*sandbox)(void *self, struct backend_job *job);
    /* See coordinator/trial.h. */
    void (*trial)(void *self, const struct backend_trial *trial, struct text_builder *out);
    void (*transfer)(void *self, uint32_t to_id, uint32_t timeout_ms, replog_done_fn done, void *arg);
};

static inline struct replog_status backend_status(const struct backend *backend)
{
    struct replog_status status;
    backend->status(backend->self, &status);
    return status;
}
static inline const struct control *backend_control(const struct backend *backend)
{
    return backend->control(backend->self);
}
static inline bool backend_is_leader(const struct backend *backend)
{
    return backend_status(backend).role == REPLOG_LEADER;
}
/* Of another node that leads; NULL: none is known. Borrowed for the turn. */
static inline const char *backend_leader_url(const struct backend *backend, uint32_t *leader)
{
    *leader = backend_status(backend).leader_id;
    return *leader == 0 || *leader == backend->node_id ? NULL : backend->address(backend->self, *leader);
}
