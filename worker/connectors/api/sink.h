/* The operations of a connector that accepts outputs. Results arrive through struct connection_events. */
#pragma once

#include "worker/connectors/api/record.h"

struct connection;

struct sink_ops {
    /* Queues a copy of the publication, even while disconnected. Unacknowledged publications are sent in order after
     * the next connect. Returns ERR_TOO_BIG for an oversized payload and ERR_INVALID for an invalid topic. Both errors
     * are permanent. */
    int (*publish)(struct connection *connection, const struct connection_publication *publication);
    bool (*is_full)(const struct connection *connection); /* True if the owner must apply backpressure. */
    void (*flush)(struct connection *connection); /* Writes queued publications and acknowledgements. */
    /* The second phase of exactly-once delivery. The standby and the journal have recorded the delivery of the outputs
     * up to `number`, so no later runner will publish them again. May be NULL. */
    void (*commit)(struct connection *connection, uint64_t number);
    /* The acknowledgement of an input cannot overtake earlier outputs on the same connection. If false, the runtime
     * delays it until those outputs have settled. */
    bool orders_acks;
    bool limits_repeats; /* A failure may repeat at most LIMIT_REPEATED_OUTPUTS_MAX outputs. */
    const char *downgraded_fix; /* Advice for the user after on_downgraded. */
};
