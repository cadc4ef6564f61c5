/* Follows a sample of a traced pipeline's outputs to the responses of their sinks, and sends REPORT_TRACED_DELIVERY.
 * Data thread only. */
#pragma once

#include "worker/runtime/runner.h"

/* Starts following outputs until instance.traced_until_ms, and reports those whose response is overdue. */
void trace_delivery_poll(struct instance *instance);
void trace_delivery_stop(struct instance *instance);

/* The steps of an output, in order. Call these only if instance_data.deliveries is set. */
void trace_delivery_on_output(struct instance *instance, const struct pipeline_output *output);
void trace_delivery_on_publish(const struct channel *channel, const struct connection_publication *publication);
void trace_delivery_on_refused(const struct channel *channel, const struct connection_publication *publication,
                               const char *response);
void trace_delivery_on_settled(const struct channel *channel);
