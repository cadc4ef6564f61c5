/* The part of a pipeline's description that the event stream also sends. */
#pragma once

#include "common/json/value.h"
#include "common/net/http_client.h"

/* Copies the fields "events_late", "operators_total" and "operators" from a worker's metrics response. The fields are
 * null if `response` is NULL or the call failed. */
void api_put_operators(struct json_writer *w, const struct http_response *response);
