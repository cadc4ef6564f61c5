/* Explains the outcome of sampled inputs. A tracer is a second engine for the same program. For each sample, it copies
 * the live engine's state and processes the input just before the live engine does. Both reach the same result, and the
 * live engine is unaffected. Each topic filter has its own tracer and budget, so busy topics cannot hide a rare one. */
#pragma once

#include "common/model/outcome.h"
#include "worker/runtime/runner.h"

struct tracer;

/* The inputs that a tracer samples. The control loop and the tracer share it, and each has one reference. */
struct trace_selection {
    uint64_t id; /* Constant. Identifies the tracer in its reports. */
    char *filter; /* Constant. A topic filter, or empty for all inputs. */
    _Atomic uint64_t until_ms; /* Monotonic time at which tracing expires. */
    _Atomic uint64_t outcomes[OUTCOME_COUNT]; /* Counts all inputs that match a filter, not only the samples. */
    _Atomic uint32_t references;
};
struct trace_selection *trace_selection_new(uint64_t id, struct text filter); /* The caller has the only reference. */
void trace_selection_release(struct trace_selection *selection);
bool trace_selection_is_shared(const struct trace_selection *selection); /* True while it has a tracer. */

/* Starts a tracer. The data thread sends REPORT_TRACED until the selection expires. Returns ERR_INVALID if a global of
 * the program has no value. Control loop only. */
MUST_CHECK int tracer_start(struct runner *runner, struct trace_selection *selection);

/* ---- Data thread ---- */
void tracers_free(struct tracer *first); /* Accepts NULL. */
void trace_message(struct runner *runner, const struct channel *channel, const struct connection_message *message,
                   uint64_t now_ms);
/* Counts the live engine's result for one event of a message. */
void trace_result(const struct channel *channel, struct text topic, const struct pipeline_result *result);
void trace_event(struct runner *runner, struct text type, struct bytes fields, uint64_t now_ms);
/* Reports the inputs traced since the last call. Call after publishing the counters, so that they include every
 * reported input. */
void trace_flush(struct runner *runner);
