/* Watches the number of messages that a broker has dropped. A channel owns its watch until drops_unwatch. Data thread
 * only. */
#pragma once

#include "worker/runtime/runner.h"

struct channel_drops { /* Decides whether the broker's drops can have affected a channel. */
    uint64_t total, received; /* As of the last check. */
    uint64_t previous_inputs; /* Between the last two checks. */
    uint64_t busy_until_ms; /* Loop time until which drops are attributed to the channel. */
    uint64_t undecided; /* Drops that wait for evidence of a full queue. */
    uint32_t undecided_checks;
    uint32_t ready_checks; /* Checks with a connection and a reading. It stops at a small limit. */
    bool is_resumed; /* The broker had a session when the channel connected. */
    bool lacked_reading; /* The channel was connected before the first reading arrived. */
};

void drops_watch(struct channel *channel); /* Starts watching the channel's broker, unless it is already watched. */
void drops_check(struct channel *channel, bool has_lag); /* Observes CONDITION_BROKER_DROPS in a health check. */
void drops_unwatch(const struct channel *channel); /* Call before breaker_leave. */
uint64_t drops_total(const struct channel *channel);
