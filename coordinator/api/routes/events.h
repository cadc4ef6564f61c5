/* Streamed responses, such as server-sent events. */
#pragma once

#include "coordinator/api/request.h"

#define API_STREAM_UNSENT_BYTES_MAX (1u << 20) /* A stream with more unsent data than this is closed. */
/* Starts a stream of server-sent events. The caller must decrement api->streams_count when req is freed. Responds and
 * returns false for a HEAD request, or if too many streams are open. */
bool api_stream_begin(struct request *req);
bool api_stream_begin_as(struct request *req, const char *content_type);
void api_stream_end(struct request *req); /* Closes the stream and frees req. */
