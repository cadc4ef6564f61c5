/* What is known about the brokers of a runner. Data thread only. */
#pragma once

#include "worker/runtime/runner.h"

uint32_t channel_probed_traits(const struct channel *channel); /* See common/catalog/broker_traits.h. */
void brokers_check(const struct runner *runner); /* Part of the health check. */
/* True if a broker that was never probed keeps closing the connection of an exactly-once sink. */
bool channel_needs_probe(const struct channel *channel);
#define BROKER_PROBE_FIX "to test whether the broker can resume exactly-once outputs, run: perun probe CONNECTOR"
