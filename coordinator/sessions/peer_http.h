/* HTTP calls to other coordinators, made on the event loop. A failed call does not prove that the peer is down, because
 * only the Raft connection decides that. Request forwarding and gossip depend on HTTP, however, so a persistent failure
 * is logged once with a suggested fix. Recovery is logged too. */
#pragma once

#include "common/net/http_client.h"
#include "coordinator/sessions/backend.h"

/* Splits a peer such as "http://c1:9100#9101" into its URL and its Raft host:port. The Raft port defaults to the HTTP
 * port + 1. The caller frees both strings. On ERR_INVALID, *why points to a static message. */
MUST_CHECK int peer_url_parse(const char *source, char **url, char **raft_address, const char **why);

struct peer_http { /* The HTTP health of one peer. Initialize to zero. */
    /* Monotonic time since which calls have failed. 0 if the last call succeeded or the peer's Raft connection is also
     * down. */
    uint64_t failing_since_ms;
    const char *logged_cause; /* NULL until the failure is logged. Static. */
};

/* Records the result of a call to the member at `address`, and logs a persistent failure or a recovery. */
void peer_http_record_result(struct peer_http *health, const struct backend *backend, uint32_t node_id,
                             const char *address, const struct http_response *response);

/* Posts a JSON body to {address}{path} over TLS with the cluster secret. `done` runs once after this function
 * returns. */
struct http_client_request *peer_http_post(const struct backend *backend, const char *address, const char *path,
                                           struct text body, uint32_t timeout_ms, http_done_fn done, void *arg);
