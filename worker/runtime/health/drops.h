/* Watches the number of messages that a broker has dropped. A channel owns its watch until drops_unwatch. Data thread
 * only. */
#pragma once

#include "worker/runtime/runner.h"

void drops_watch(struct channel *channel); /* Starts watching the channel's broker, unless it is already watched. */
void drops_check(struct channel *channel, bool has_lag); /* Observes CONDITION_BROKER_DROPS in a health check. */
void drops_unwatch(const struct channel *channel); /* Call before breaker_leave. */
uint64_t drops_total(const struct channel *channel);
