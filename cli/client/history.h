/* Reads and formats the cluster's event history. Main thread only. */
#pragma once

#include "cli/client/client.h"

/* Calls `visit` for each event after index *since, oldest first, and advances *since to the last index read. A nonzero
 * `last` limits the result to that many of the newest events. A non-NULL `subject` selects the events of one object.
 * Returns EXIT_OK, or prints an error and returns another exit code. */
int history_each(struct client *client, uint64_t *since, uint64_t last, const char *subject,
                 void (*visit)(void *arg, const struct json *event), void *arg);
/* Appends the subject of an event, such as "worker w1". A migration is identified by its pipeline, such as "pipeline
 * alerts/hot". */
void history_append_subject(struct text_builder *out, const struct json *event);
/* Appends the reason for an event, if it has one. For a migration, also appends the source and target workers. */
void history_append_reason(struct text_builder *out, const struct json *event);
