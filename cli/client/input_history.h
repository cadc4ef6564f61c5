/* Downloads the past inputs of a pipeline. */
#pragma once

#include <signal.h>

#include "cli/client/client.h"
#include "cli/ui/progress.h"
#include "common/history/stream.h"

struct input_history_query { /* All pointers are borrowed. */
    const char *group, *pipeline;
    const char *since, *until; /* Times or ages, as for history_parse_time. May be NULL. */
    bool wants_state; /* Starts at the last snapshot before `since`, and includes it. */
    struct progress *progress; /* May be NULL. */
    const volatile sig_atomic_t *is_interrupted; /* May be NULL. */
};

/* Calls `on_record` for each record from HISTORY_BEGIN to HISTORY_END. The download waits for the callback. Returns
 * EXIT_OK only for a complete history. Prints every error except an interruption and a stop by the callback. */
int input_history_download(struct client *client, const struct input_history_query *query, history_record_fn on_record,
                           void *self);
