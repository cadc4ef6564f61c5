/* Connects a feed to worker/replication. Only the feed's thread may call these functions. */
#pragma once

#include "worker/runtime/runner.h"

extern const struct replication_events feed_replication_events; /* `self` is the feed. */
/* Logs the runner's state. If `state` is not empty, it is the snapshot that the runner has just loaded. */
void runner_replicate_state(struct runner *runner, struct bytes state);
