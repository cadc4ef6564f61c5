/* Builds the request for the current part of a batch, and classifies the response. */
#pragma once

#include "worker/connectors/http/batcher.h"
#include "worker/connectors/http/settings.h"

struct request_context { /* Shared by the requests of a sink. */
    struct http_settings settings;
    struct connection *connection; /* Provides the outbox, and receives was_reached. */
    uint64_t series; /* A random number. It makes idempotency keys for outputs that have no identity. */
    char *alerts_origin; /* Owned. For an Alertmanager connector, the pipeline's label. Otherwise NULL. */
};

struct sink_request { /* A zeroed struct is idle. The buffers are reused. */
    struct transfer transfer;
    struct batch batch;
    uint64_t in_progress_until_ms; /* Until this monotonic time, the server may be processing an earlier attempt. */
    uint64_t started_ms; /* Loop time. */
    uint64_t delivered_before; /* The number of outputs that the sink had delivered by then. */
    uint64_t number; /* See struct refusals. */
    bool is_retry; /* The current part has failed before. */
    struct text_builder url, headers, body, response;
    struct bytes_buffer header_list; /* The struct curl_slist nodes for `headers`. */
    size_t response_bytes;
};

enum request_outcome {
    REQUEST_DELIVERED,
    REQUEST_REJECTED, /* The server will never accept one of the outputs. */
    REQUEST_FAILED, /* The network or the server failed. */
    REQUEST_THROTTLED, /* The server is too slow or has requested a pause. */
    REQUEST_REFUSED, /* The URL or the credentials are wrong. */
    REQUEST_INVALID, /* Either one of the outputs is malformed, or the server refuses all of them. */
    REQUEST_FORBIDDEN, /* Either the credentials are wrong, or the server refuses one of the outputs. */
};
struct request_result {
    enum request_outcome outcome;
    bool has_response;
    uint64_t retry_after_ms;
};

/* Prepares request->transfer for transfers_start. The same part always yields the same idempotency key. It also yields
 * the same body, except for the end times of alerts. */
void sink_request_prepare(struct sink_request *request, struct request_context *context);
/* Classifies a completed transfer. Unless it was delivered, appends a reason that contains no secrets. */
struct request_result sink_request_result(struct sink_request *request, const struct request_context *context,
                                          CURLcode code, struct text_builder *reason);
void sink_request_free(struct sink_request *request); /* Free the transfer first. */
