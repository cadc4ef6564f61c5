/* Whether HTTP to another coordinator works. That it does not is no evidence that the other one is dead - only the end of its Raft
 * connection is - but forwarded requests and the news of workers go this way: it is said once, with the remedy, and once more when
 * it works again. */
#pragma once

#include "common/net/http_client.h"
#include "coordinator/sessions/backend.h"

/* "http://c1:9100#9101" -> URL, host:port of Raft (HTTP port + 1 if not written). The caller owns both texts. ERR_INVALID: *why is what is
 * wrong, static. */
MUST_CHECK int peer_url_parse(const char *source, char **url, char **raft_address, const char **why);

struct peer_http {                     /* zeroed at first */
    uint64_t failing_since_ms;         /* 0: the last answer was good, or its process is not there */
    bool is_told;
};

/* What became of a message to this member; address is where it went. */
void peer_http_note(struct peer_http *way, const struct backend *backend, uint32_t node_id, const char *address, const struct http_response *response);

/* POST {address}{path} as a sealed call; body is JSON. done runs once, never inside
 * this call. */
struct http_client_request *peer_http_post(const struct backend *backend, const char *address, const char *path, struct text body, uint32_t timeout_ms,
                                           http_done_fn done, void *arg);
