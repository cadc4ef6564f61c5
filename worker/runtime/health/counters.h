/* Publishes a runner's counters to other threads. Data thread only, unless noted. */
#pragma once

#include "worker/runtime/runner.h"

void runner_publish_counts(struct runner *runner);
void runner_log_counts(struct runner *runner); /* Logs the counters that indicate a problem. Rate-limited. */
void feed_publish_counts(const struct feed *feed); /* Publishes and logs the counters that members have delayed. */
uint64_t runner_inputs_dropped(const struct runner *runner); /* Summed over all channels. Thread-safe. */
