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
/* Appends the pipelines of a migration object, or of the detail of a migration event. */
void history_append_moved(struct text_builder *out, const struct json *migration);
/* Appends the pipelines that a version or the detail of its event has changed, such as "a changed, b added". */
void history_append_changes(struct text_builder *out, const struct json *edit);
/* True if the event records the graceful shutdown of a worker or of its pipeline. The API lists these under the kinds
 * `worker_lost` and `placement_failed`. */
bool history_is_stop(const struct json *event);
/* A brief view (client.h) omits the routine elections and placements of one machine, and shows the kinds `placement_*`
 * as `pipeline_*`. */
bool history_is_shown(const struct json *event, bool is_brief);
void history_append_kind(struct text_builder *out, const struct json *event, bool is_brief);
