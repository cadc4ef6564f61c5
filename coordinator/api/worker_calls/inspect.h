/* Helpers for the routes that read outputs, state and connector samples from workers. Event loop only. */
#pragma once

#include "coordinator/api/worker_calls/inject.h"

/* Returns the first replica of the pipeline in the path whose number is at least `from`, or NULL. A path that names one
 * replica, such as "p#1", selects only that replica. */
const struct instance *inspect_replica_from(const struct request *req, uint32_t from);
bool inspect_is_reachable(const struct worker *worker); /* Returns false for NULL. */
bool inspect_check_pipeline(struct request *req); /* Responds with 404 and returns false if no replica is selected. */
/* Copies the query parameters `stream` and `key` into the open JSON object of a worker request. */
void inspect_put_filters(const struct request *req, struct json_writer *w);
/* Returns false with a message in *why if the `stream` parameter is missing from the streams in a worker's reply. */
bool inspect_check_stream(const struct request *req, const struct json *reply, struct text_builder *why);
/* Returns a worker's successful reply, which the caller owns. Otherwise appends the reason to *why and returns NULL. */
struct json *inspect_parse_reply(const struct http_response *response, struct text_builder *why);
