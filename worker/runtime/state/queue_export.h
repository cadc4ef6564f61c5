/* Prints the queued records of a serialized state. It needs no program, and only reads the segment files. */
#pragma once

#include <stdio.h>

#include "common/model/run_assignment.h"

struct queue_export {
    FILE *out; /* Receives one JSON object per line. */
    bool prints_inputs; /* Print the waiting inputs instead of the undelivered outputs. */
    uint64_t outputs, inputs; /* The records found so far, whether printed or not. */
    uint64_t unreadable; /* The records of the printed kind that are in missing or damaged files. */
};

/* `state` is a result of feed_write_state, and `owner` has the names of its runner. `directory` has the segment files.
 * Returns false if the state is malformed. */
bool queue_export_run(struct queue_export *export, struct bytes state, const struct run_assignment *owner,
                      const char *directory);
