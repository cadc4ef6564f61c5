/* A fence is a flag in a persistent session. A primary sets it before it continues without its standby, and a standby
 * checks it before it takes over. worker/runtime/takeover.c describes the protocol. */
#pragma once

#include <stdint.h>

struct connection;

enum fence_request {
    FENCE_ARM, /* Remove an old fence, and test that the peer can store a new one. */
    FENCE_SET,
    FENCE_CHECK, /* Succeeds only with proof that no fence is set. */
};

/* A check may consume what it reads even if its response is lost. A fence must survive this many checks. */
#define FENCE_CHECKS_MAX 8u

struct fence_failure { /* Static strings for the user. A NULL cause means success. */
    const char *cause, *fix;
};

#define FENCE_NO_SESSION \
    ((struct fence_failure){"the pipeline has no persistent broker session that can store a fence", \
                            "set qos: 1 on .from, and remove the clean and client parameters from the connectors"})

/* A class with these operations must honor connection.is_muted. */
struct fence_ops {
    /* Sends a request, which completes with on_fence unless the connection ends. The connection must be up and have no
     * pending request. Each check of one fence has a different `attempt` below FENCE_CHECKS_MAX. Returns a failure,
     * without a callback, if this connection cannot use fences. */
    struct fence_failure (*request)(struct connection *connection, enum fence_request request, uint32_t attempt);
    const char *disconnect_fix; /* Advice for the user if FENCE_ARM repeatedly ends the connection. */
};
