/* Cross-site protection for both REST APIs: CORS, and the Origin and Host checks.
 *
 * An API without keys trusts every client that can connect, which includes a browser that runs a foreign page.
 * The Origin check stops cross-site requests and WebSockets. The Host check stops DNS rebinding.
 *
 * With keys, a proxy may add the key of a signed-in user to any request of that user's browser. The Origin check
 * therefore still applies to requests that have an effect. The Host check does not, because the browser sends the
 * proxy's session cookie to no other host. */
#pragma once

#include "common/base/limits.h"
#include "common/base/options.h"
#include "common/net/http_server.h"

/* All strings are borrowed. */
struct site_policy {
    struct option_list hosts; /* --allow-host */
    struct option_list origins; /* --allow-origin */
    /* Advertised URLs of this process and its Raft peers, trusted as Host and Origin. Unused entries are NULL. */
    const char *advertised[LIMIT_RAFT_NODES_MAX + 1];
    bool has_keys;
};

/* Validates the values of --allow-host and --allow-origin. Returns ERR_INVALID with a message in *why. */
MUST_CHECK int site_policy_validate(struct option_list hosts, struct option_list origins, struct text_builder *why);
/* Returns false with a message in *why if the request must be refused. `is_sensitive` marks a GET route that is checked
 * like a write, because it reads payloads and may start work for that, such as a trace or an export. */
bool site_policy_admits(const struct site_policy *policy, const struct http_request *request, bool is_sensitive,
                        struct text_builder *why);
/* Returns the value for access-control-allow-origin, borrowed from the request, or NULL to send no CORS headers. */
const char *site_policy_cors_origin(const struct site_policy *policy, const struct http_request *request);
