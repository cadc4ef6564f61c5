/* Why did an input come out, or not? For a pipeline that is traced a second one of the same program explains some of its inputs: it takes over what
 * the first one remembers, and then the input, right before that one does. So both come to the same, and the one that runs is as it was. */
#pragma once

#include "worker/host/instance.h"

struct tracer;

/* Control loop: the data thread explains inputs, by REPORT_TRACED, until instance.traced_until_ms. ERR_INVALID: a global of the program has no value. */
MUST_CHECK int tracer_start(struct instance *instance);

/* ---- data thread ---- */
void tracer_free(struct tracer *tracer);                 /* NULL is ignored */
void trace_message(struct instance *instance, const struct lane *lane, const struct connection_message *message, uint64_t now_ms);
void trace_event(struct instance *instance, struct text type, struct bytes fields, uint64_t now_ms);
/* Reports what was explained since the last call. Behind the counts of those inputs: who is shown one finds it counted. */
void trace_flush(struct instance *instance);
