/* The worker's HTTP API (api, sections 4 and 6): routes, keys, limits and answers in front of a worker_backend. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/metrics.h"
#include "common/net/http_server.h"
#include "common/net/loop.h"
#include "common/net/site_policy.h"
#include "worker/api/backend.h"

struct worker_api;
struct worker_api_options {
    const char *worker_id;               /* copied */
    const char *api_key;                 /* copied; NULL or "": open */
    struct site_policy sites;            /* has_keys is derived from api_key */
    bool is_standalone;                  /* no coordinator: pipelines are managed here */
    uint64_t rate_limit;                 /* injections per second and client address; 0: off */
    struct metrics *metrics;             /* borrowed until worker_api_free */
    const struct worker_backend *backend;
};

/* The caller owns *out. */
MUST_CHECK int worker_api_open(struct worker_api **out, struct net_loop *loop, const struct worker_api_options *options);
/* For http_server_open; one handler serves any number of listeners. Borrowed until worker_api_free. */
const struct http_handler *worker_api_handler(struct worker_api *api);
void worker_api_set_server(struct worker_api *api, const struct http_server *server);      /* for its metrics */
void worker_api_on_state(struct worker_api *api, const char *pipeline_id);                 /* the state of a pipeline changed */
void worker_api_on_stopping(struct worker_api *api);                                       /* /readyz says so from now on */
void worker_api_free(struct worker_api *api);                                              /* its servers are closed; NULL is ignored */
