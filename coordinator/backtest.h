/* Runs a deployed program and an edited one on the history of the pipeline, and reports how their results differ.
 * It can also run only the deployed program, to plot an alarm. Nothing is published. */
#pragma once

#include "coordinator/control/state/state.h"
#include "coordinator/sessions/backend.h"

/* Reads the history (common/history/stream.h) from standard input. Appends one server-sent event to *out, which is
 * either "report" or "error". Call it only in a sandbox (sandbox.h), because it blocks and does not free its memory. */
void backtest_run(const struct control *control, const struct backend_backtest *request, struct text_builder *out);
