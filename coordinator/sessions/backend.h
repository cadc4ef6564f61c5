/* The interface through which the sessions and the API use the rest of the coordinator, mainly the Raft log.
 * coordinator/node_backend.c implements it. Except for `trial` and `backtest`, all functions run on the event loop and
 * do not block.
 * Asynchronous results arrive through callbacks. */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "common/base/forked_child.h"
#include "common/model/metadata.h"
#include "common/net/loop.h"
#include "coordinator/control/state/command.h"
#include "coordinator/sessions/auth.h"
#include "raft/status.h"

struct liveness;
struct peer_health;
struct telemetry;

struct backend_message {
    struct text topic, payload;
    struct metadata metadata;
    uint64_t after_ms; /* Arrival time, relative to the start of the trial. */
};
struct backend_programs {
    struct text source; /* The program to try. */
    struct text previous; /* A program to run on the same messages for comparison. May be empty. */
    struct file_bundle files, previous_files;
};
struct backend_trial {
    struct backend_programs programs;
    const struct backend_message *messages;
    uint32_t messages_count;
};
/* Memory for the results of a backtest that wait for their counterpart. Fits a window with 500,000 keys. */
#define BACKTEST_WAITING_BYTES (256u << 20)
struct backend_backtest {
    struct backend_programs programs;
    const char *pipeline; /* "GROUP/PIPELINE" */
    uint64_t since_ms; /* The requested start of the period. */
    uint64_t state_budget_bytes; /* For each program. */
    /* If `alarm` is not empty, only the deployed program runs, and the report is a plot. See alarm_plot_create(). */
    struct text alarm, key;
};

struct backend_job {
    void (*run)(void *arg, struct bytes_buffer *result); /* Runs in the forked child. */
    void (*done)(void *arg, struct bytes result); /* Borrows `result`, which is empty if the job did not finish. */
    void (*on_written)(void *arg); /* NULL for a job without input. */
    void *arg;
    struct sandbox *reader; /* Private to coordinator/sandbox.c. */
    uint32_t cpu_s, timeout_ms;
    size_t memory_bytes;
    enum forked_child_priority priority;
    bool has_crashed; /* Set before `done` if a defect ended the job, as opposed to a limit. */
};

struct backend {
    void *self;
    struct net_loop *loop;
    struct telemetry *telemetry;
    struct peer_health *peer_health;
    uint32_t node_id;
    uint64_t started_ms; /* Monotonic time. */
    uint64_t leaderless_since_ms; /* Wall-clock time at which the leader was lost, or 0 if a leader is known. */
    char *own_url; /* The URL advertised to workers and other coordinators. */
    const char *data_dir; /* NULL for an ephemeral coordinator. */
    struct auth_keys keys; /* API keys of clients and workers. */
    char keys_digest[API_KEY_HASH_BYTES]; /* For gossip only. See auth_keys_digest. */
    struct text_builder own_conditions; /* A JSON array for api/file_conditions.h. */
    struct text_builder shared_conditions; /* For gossip. See file_conditions_share. */
    struct tls_keys peer_keys; /* Pre-shared keys for calls between coordinators. */
    const char *peer_refusal; /* The reason why this node accepts no other coordinators, or NULL. Static. */
    /* Makes all components re-evaluate the state in the next loop iteration. */
    void (*wake)(void *self);
    /* Proposes a command, which is borrowed only during the call. On success, `done` runs once after this call returns.
     * On error, `done` is not called. */
    MUST_CHECK int (*propose)(void *self, const struct command *command, uint32_t timeout_ms, replog_done_fn done,
                              void *arg);
    MUST_CHECK int (*barrier)(void *self, uint32_t timeout_ms, replog_done_fn done, void *arg);
    void (*status)(void *self, struct replog_status *out);
    /* Fills `out` with the status of the other members and returns their number. The status is exact only on the
     * leader. */
    size_t (*peers)(void *self, struct replog_peer_status *out, size_t out_max);
    /* Returns a member's URL from the replicated state, falling back to the command line. Returns NULL if it is
     * unknown. The string is valid for this loop iteration only. */
    const char *(*address)(void *self, uint32_t node_id);
    const struct control *(*control)(void *self);
    struct liveness *(*liveness)(void *self);
    /* Opens the Raft port so that another coordinator can join. On ERR_IO or ERR_INVALID, appends the reason to
     * `why`. */
    MUST_CHECK int (*open_raft_port)(void *self, struct text_builder *why);
    /* See coordinator/backup.h. */
    MUST_CHECK int (*backup)(void *self, const char *passphrase, void (*done)(void *arg, struct bytes file), void *arg);
    /* See coordinator/sandbox.h. */
    MUST_CHECK int (*sandbox)(void *self, struct backend_job *job);
    void (*sandbox_write)(struct backend_job *job, struct bytes input);
    void (*sandbox_cancel)(struct backend_job *job);
    /* See coordinator/trial.h. */
    void (*trial)(void *self, const struct backend_trial *trial, struct text_builder *out);
    /* See coordinator/backtest.h. */
    void (*backtest)(void *self, const struct backend_backtest *backtest, struct text_builder *out);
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
/* Stores the leader's id in *leader and returns its URL, which is valid for this loop iteration only. Returns NULL if
 * no leader is known or this node is the leader. */
static inline const char *backend_leader_url(const struct backend *backend, uint32_t *leader)
{
    *leader = backend_status(backend).leader_id;
    return *leader == 0 || *leader == backend->node_id ? NULL : backend->address(backend->self, *leader);
}
