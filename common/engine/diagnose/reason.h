/* Reports why an event was dropped or buffered, through pipeline_options.on_reason. Conditions are evaluated again
 * clause by clause, without charging the event's budget. Use these functions only on the pipeline's thread. */
#pragma once

#include "common/engine/streams.h"

void reason_report_condition(struct pipeline *p, uint32_t stream, const struct program_operator *op,
                             const struct event *event);
/* Reports an event that `stage` did not forward. p->outcome.is_buffered indicates whether the stage stored it. Reports
 * nothing if the stage emitted other events in response. */
void reason_report_stage(const struct pipeline *p, struct stage *stage, uint64_t events_out_before);
/* Reports one reason for each merge branch that reads `input`. */
void reason_report_branch(struct pipeline *p, uint32_t stream, const struct program_input *input,
                          const struct event *event);
/* Returns the error message for a failed input. The message contains no values from the input and is valid until the
 * next input. `is_fault` is true if a limit was hit and false if an output was dropped. This function does not require
 * on_reason. */
__attribute__((cold)) const char *reason_format_failure(struct pipeline *p, bool is_fault);
/* Reports that the current event has entered the reorder buffer of the stage. */
void reason_report_waiting(const struct pipeline *p, const struct stage *stage);
void reason_report_null_payload(const struct pipeline *p, const struct stage *stage);
