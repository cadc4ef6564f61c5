/* Why does an event go no further? For pipeline_options.on_reason. The condition is evaluated again, part by part, at no cost for the event. */
#pragma once

#include "worker/engine/streams.h"

void reason_of_condition(struct pipeline *p, uint32_t stream, const struct program_operator *op, const struct event *event);
/* An event that `stage` did not pass on; p->is_kept: it has it. Silent if others have left it. */
void reason_of_stage(const struct pipeline *p, struct stage *stage, uint64_t events_out_before);
/* Of a merge: one for each branch that has this input. */
void reason_of_branch(struct pipeline *p, uint32_t stream, const struct program_input *input, const struct event *event);
/* Of the current input, without any of its values; for everybody, also without on_reason. `is_fault`: a limit was hit, else an output was dropped.
 * Borrowed until the next input. */
__attribute__((cold)) const char *reason_of_failure(struct pipeline *p, bool is_fault);
