/* Looks for records that match a sharded source but none of its shards. The check has its own thread and client, so it
 * neither delays nor disconnects the reader. */
#pragma once

#include "common/model/run_assignment.h"
#include "worker/connectors/api/problem.h"

struct log_coverage;

/* Copies its arguments. Returns NULL if the connection cannot list its topics. */
struct log_coverage *log_coverage_open(const struct connection *like, const struct run_history *spec);
/* `filter` is not restricted to a shard. Add all sources before the first poll. */
void log_coverage_add_source(struct log_coverage *coverage, struct text filter, int64_t start_ms);
/* Starts a due check and reports losses. Returns the latest result, whose cause is NULL if no shard is missing. */
struct connection_problem log_coverage_poll(struct log_coverage *coverage, const struct connection *connection);
void log_coverage_close(struct log_coverage *coverage); /* Accepts NULL. */
