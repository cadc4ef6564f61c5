/* Decides whether a worker may join the cluster, and builds its registration command. These functions do no I/O. */
#pragma once

#include "common/wire/register.h"
#include "coordinator/control/state/command.h"
#include "coordinator/control/plan/liveness.h"
#include "coordinator/sessions/auth.h"

/* Makes `presented`, the key of the request header, the worker's key. The header can be empty only on a coordinator
 * without keys, which then records the key in the message. `presented` is borrowed. */
void join_set_key(struct wire_identity *identity, const char *presented);

struct join_context { /* Inputs to the admission check. All pointers are borrowed. */
    const struct auth_keys *keys;
    const struct control *control;
    const struct liveness *liveness;
    uint64_t wall_ms;
    uint64_t now_ms; /* Monotonic time. */
};
/* Returns NULL if the worker may join. Otherwise returns a code from common/net/api_errors.def and appends the reason
 * to `why`. A stale incarnation is rejected later, when the command is applied. */
const char *join_refusal(const struct wire_identity *identity, const struct join_context *context,
                         struct text_builder *why);

struct join {
    uint32_t node;
    uint64_t wall_ms;
    uint64_t session;
    enum worker_transport transport;
};
/* Builds the WORKER_JOINED command. The caller owns the result. */
struct command *join_command(const struct wire_identity *identity, const struct join *join);
