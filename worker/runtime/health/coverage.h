/* Checks for missing shards. The runner owns the checks until coverage_stop. Data thread only. */
#pragma once

#include "worker/runtime/runner.h"

struct connection_problem coverage_check(const struct channel *channel); /* The cause is NULL if no shard is missing. */
void coverage_stop(struct runner *runner);
