/* Runs programs on sample messages and reports the results. Nothing is published. */
#pragma once

#include "coordinator/control/state.h"
#include "coordinator/sessions/backend.h"

/* Appends a JSON object to *out. Call it only in a sandbox (sandbox.h): it has no time limit and frees nothing. */
void trial_run(const struct control *control, const struct backend_trial *asked, struct text_builder *out);
