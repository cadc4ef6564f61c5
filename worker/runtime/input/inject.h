/* Runs injected events. The host owns the injection. Only the feed's thread may call these functions. */
#pragma once

#include "worker/runtime/runner.h"

/* Runs one slice of runner_data.pending_injection, which must be set, and responds if that completes it. */
void runner_continue_injection(struct runner *runner);
void runner_finish_injection(struct runner *runner); /* Completes pending injections without yielding. */
void runner_replay_event(struct runner *runner, const struct input_record *event); /* Applies INPUT_EVENT. */
