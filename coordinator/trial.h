/* Runs programs on sample messages and reports the results. Nothing is published. */
#pragma once

#include "coordinator/control/state/state.h"
#include "coordinator/sessions/backend.h"

/* Appends the results to *out as a JSON object. Call it only in a sandbox (sandbox.h), because it has no time limit and
 * does not free its memory. */
void trial_run(const struct control *control, const struct backend_trial *request, struct text_builder *out);
