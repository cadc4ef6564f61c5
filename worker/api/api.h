/* The worker's HTTP API. It handles routing, authentication and limits, and serves requests from a worker_backend. All
 * functions run on the control loop. */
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
    const char *worker_id; /* Copied. */
    const char *api_key; /* Copied. NULL or "" disables authentication. */
    /* Set by `perun run`. Without a key, the API then answers only its owner, and has a token for the audit log. */
    bool is_in_site;
    struct site_policy sites; /* has_keys is derived from api_key */
    uint64_t rate_limit; /* Injection requests per second for each client address. 0 disables the limit. */
    struct metrics *metrics; /* Borrowed until worker_api_free. */
    const struct worker_backend *backend;
};

/* The caller owns *out. */
MUST_CHECK int worker_api_open(struct worker_api **out, struct net_loop *loop,
                               const struct worker_api_options *options);
/* Returns the handler to pass to http_server_open. Valid until worker_api_free. */
const struct http_handler *worker_api_handler(struct worker_api *api);
/* Like worker_api_handler, but serves only /metrics. */
const struct http_handler *worker_api_metrics_handler(struct worker_api *api);
/* Returns the token for the coordinators (common/net/ticket.h), or "" if there is none. It lives as long as `api`. */
const char *worker_api_token(const struct worker_api *api);
/* Selects the server whose connection and certificate metrics are exported. */
void worker_api_set_server(struct worker_api *api, const struct http_server *server);
void worker_api_on_stopping(struct worker_api *api); /* Makes /readyz fail because the worker is shutting down. */
void worker_api_free(struct worker_api *api); /* Frees the API. Its servers must already be closed. Accepts NULL. */
