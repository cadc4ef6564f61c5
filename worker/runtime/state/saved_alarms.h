/* Ends the alarms of a snapshot that the next program does not continue. Requires exclusive access to `next`. */
#pragma once

#include "worker/runtime/runner.h"

enum saved_state { SAVED_STATE_KEPT, SAVED_STATE_IMPORTED, SAVED_STATE_RESET };
/* Returns a temporary runner with the snapshot's program and engine state, after it has removed the alarms that
 * `next` does not continue. Returns NULL if there can be no such alarms. */
struct runner *saved_alarms_remove(struct runner *next, struct bytes snapshot, enum saved_state use);
/* Appends the outputs of that runner to the queues of `next`, and frees it. Either argument may be NULL. */
void saved_alarms_finish(struct runner *next, struct runner *before);
