/* Backpressure, time slices and the end of a batch of inputs. `self` is the channel. Data thread only. */
#pragma once

#include "worker/runtime/runner.h"

/* Evaluation steps after which a pipeline yields to the others on its thread. This takes about 10 ms. */
#define SLICE_STEPS 1000000u

struct slice { /* The work of a runner between two yields. */
    uint64_t first_step; /* pipeline_steps() at the start. */
    uint64_t loop_ms; /* Loop time at the start. */
    uint64_t previous_records; /* Number of records that were replicated before the start. */
    bool is_yielding; /* Inputs are paused until the `due` timer starts the next slice. */
    uint32_t yields; /* Number of consecutive slices before this one that ended with a yield. */
};

bool channel_can_take(void *self);
void channel_on_batch_end(void *self);
void runner_batch_end(struct runner *runner);
/* Applies a clock step or the end of a listening period. Logs nothing if there is neither. */
void runner_check_clock(struct runner *runner);
void runner_advance_soon(struct runner *runner); /* Advances the clock even if no timer is due. */
void runner_resume_inputs(struct runner *runner); /* Call when backpressure may have ended. */
