/* Receives the outputs of the engine, and queues or publishes them. Outputs are borrowed for the call. Only the feed's
 * thread may call these functions. */
#pragma once

#include "worker/runtime/runner.h"

/* Starts a series of output identities. Call when the runner becomes the primary, before it runs the engine. */
void runner_start_series(struct runner *runner);
void runner_on_output(void *self, const struct pipeline_output *output);
void runner_publish(struct runner *runner, uint32_t channel_index, struct connection_publication *publication);

void runner_flush(struct runner *runner); /* Sends what the connections can take. Call after replication_flush. */
void channel_on_settled(struct channel *channel, uint32_t failed);
