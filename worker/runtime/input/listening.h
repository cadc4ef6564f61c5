/* Pings a source after each second without input, to distinguish silent devices from a connection that delivers
 * nothing. The results go to timekeeping.h. Pipelines without event time or silence timers send no pings. */
#pragma once

#include "worker/runtime/runner.h"

struct listening {
    uv_timer_t timer; /* Fires for the next ping. */
    /* A value that changes with each logged input of the runner, and the monotonic time at which it was first seen.
     */
    uint64_t progress, progress_ms;
};

void listening_on_ready(struct channel *channel);
/* Call before the first input of a batch. Returns the wall-clock time of the batch. */
uint64_t listening_on_input(struct channel *channel);
void listening_on_quiet(void *self); /* Implements connection_events.on_quiet. */
void listening_on_ended(struct channel *channel);
