/* Explains the outcome of sampled inputs. A tracer is a second engine for the same program. For each sample, it copies
 * the live engine's state and processes the input just before the live engine does. Both reach the same result, and the
 * live engine is unaffected. */
#pragma once

#include "worker/runtime/runner.h"

struct tracer;

/* Starts tracing. The data thread sends REPORT_TRACED until runner.traced_until_ms. Returns ERR_INVALID if a global
 * of the program has no value. Control loop only. */
MUST_CHECK int tracer_start(struct runner *runner);

/* ---- Data thread ---- */
void tracer_free(struct tracer *tracer); /* Accepts NULL. */
void trace_message(struct runner *runner, const struct channel *channel, const struct connection_message *message,
                   uint64_t now_ms);
void trace_event(struct runner *runner, struct text type, struct bytes fields, uint64_t now_ms);
/* Reports the inputs traced since the last call. Call after publishing the counters, so that they include every
 * reported input. */
void trace_flush(struct runner *runner);
