/* The interface through which the API reaches the rest of the worker. The composition root implements it, so that the
 * API does not depend on the agent. All functions run on the control loop. */
#pragma once

#include "worker/host/host.h"

struct worker_status {
    const char *coordinator; /* URL of the current coordinator, or NULL. */
    const char *cluster_id; /* NULL before the first registration. It must not appear in any response. */
    const char *transport; /* "ws", "rest" or "none". */
    bool is_identified; /* A coordinator has accepted this worker. */
    bool has_desired; /* The assignments have been received. */
    bool is_stuck; /* A data thread is making no progress. */
    uint32_t streams_count;
    uint64_t events_processed;
    uint64_t outputs_emitted;
};

struct worker_backend { /* Borrowed until worker_api_free. */
    void *self;
    struct host *host;
    void (*status)(void *self, struct worker_status *out);
    void (*collect_metrics)(void *self); /* Updates the metrics that are computed at scrape time. */
};
