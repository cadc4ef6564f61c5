/* The interface through which the API reaches the rest of the worker. The composition root implements it, so that the
 * API does not depend on the agent. All functions run on the control loop. */
#pragma once

#include "worker/api/definition.h"
#include "worker/host/host.h"

struct worker_status {
    const char *coordinator; /* URL of the current coordinator, or NULL. */
    const char *transport; /* "ws", "rest" or "none". */
    bool is_identified; /* A coordinator has accepted this worker. Always true when standalone. */
    bool has_desired; /* The assignments have been received. Always true when standalone. */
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
    /* ---- Standalone only ---- */
    /* Starts a program that is known to compile. If `id` is NULL, creates a pipeline and writes its id to id_out.
     * Otherwise restarts that pipeline with a new epoch. Returns ERR_NOT_FOUND for an unknown id, or ERR_FULL if the
     * worker is at capacity. May take the content of *definition. */
    int (*start)(void *self, const char *id, const char *name, struct definition *definition, char id_out[37]);
    bool (*has_definition)(void *self, const char *id, const struct definition *definition);
    bool (*stop)(void *self, const char *id); /* Stops a pipeline and deletes its broker sessions. */
};
