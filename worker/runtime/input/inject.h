/* Runs injected events. The host owns the injection. Only the feed's thread may call these functions. */
#pragma once

#include "worker/runtime/runner.h"

/* Injects the next events for one slice. Returns true if none remain. */
bool runner_inject_slice(struct runner *runner, struct injection *injection);
void runner_replay_event(struct runner *runner, const struct input_record *event); /* Applies INPUT_EVENT. */
