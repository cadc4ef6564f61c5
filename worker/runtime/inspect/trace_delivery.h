/* Follows a sample of a traced pipeline's outputs to the responses of their sinks, and sends REPORT_TRACED_DELIVERY.
 * Data thread only. */
#pragma once

#include "worker/runtime/runner.h"

/* Starts following outputs until runner.traced_until_ms, and reports those whose response is overdue. */
void trace_delivery_poll(struct runner *runner);
void trace_delivery_stop(struct runner *runner);

/* The steps of an output, in order. Call these only if runner_data.deliveries is set. */
void trace_delivery_on_output(struct runner *runner, const struct pipeline_output *output);
void trace_delivery_on_publish(const struct channel *channel, const struct connection_publication *publication);
void trace_delivery_on_refused(const struct channel *channel, const struct connection_publication *publication,
                               const char *response);
void trace_delivery_on_settled(const struct channel *channel);
