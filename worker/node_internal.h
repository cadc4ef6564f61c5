/* Declarations shared by the files of the worker's composition root. Everything here runs on the control loop. */
#pragma once

#include "common/base/limits.h"
#include "common/base/list.h"
#include "common/base/metrics.h"
#include "common/base/rng.h"
#include "common/net/tls_options.h"
#include "common/net/http_server.h"
#include "common/net/loop.h"
#include "worker/agent/agent.h"
#include "worker/api/api.h"
#include "worker/host/host.h"
#include "worker/node.h"
#include "worker/host/watchdog.h"

struct worker_node {
    const struct worker_options *options;
    char worker_id[LIMIT_NAME_BYTES_MAX + 1];
    struct named_text *labels; /* The node owns the array and its strings. */
    uint32_t labels_count;
    struct rng rng;
    struct metrics *metrics;
    struct tls_setup tls;
    struct net_loop *loop;
    int state_dir_fd; /* Holds the lock on --state-dir, or is -1. */
    char *state_dir; /* The directory in use, or NULL if the worker has no disk. */
    uint64_t folder; /* Identifies state_dir. See common/model/state_folder.h. */
    struct host *host;
    struct watchdog *watchdog;
    struct worker_backend backend;
    struct worker_api *api;
    struct http_server *server;
    struct http_server *metrics_server;
    struct agent *agent;
    struct list fetches; /* Downloads in progress (node_downloads.c). */
    uint32_t backup_coordinator; /* The position in session_view.urls at which the next download starts. */
    bool is_stopping;
    bool is_closing;
    int exit_code;
};

/* node.c */
void node_close(struct worker_node *node, int exit_code);
struct worker_node *worker_node_new(const struct worker_options *options);
/* Starts the worker. Returns 0 if the caller must run the event loop, and otherwise the exit status. */
MUST_CHECK int worker_node_open(struct worker_node *node);
void worker_node_free(struct worker_node *node);
/* node_work.c */
struct agent_work node_work(struct worker_node *node);
void node_on_withdrawal(void *self);
void node_on_state(void *self, const struct run_report *report, bool needs_confirm);
/* node_downloads.c */
void node_download_share(void *self, const char *pipeline_id, const char *url);
void node_download_backup(void *self, const char *pipeline_id, uint32_t part);
void node_cancel_downloads(struct worker_node *node);
struct worker_backend node_backend(struct worker_node *node);
