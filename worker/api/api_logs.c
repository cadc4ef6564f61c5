/* Streams a pipeline's outputs as server-sent events, by polling its tail. */
#include <inttypes.h>
#include <stdio.h>

#include "common/base/mem.h"
#include "worker/api/call.h"
#include "worker/host/host_inspect.h"

#define POLL_MS 20u
#define KEEP_ALIVE_POLLS (15000u / POLL_MS)
#define UNSENT_BYTES_MAX (1u << 20)

void call_free_stream(struct call *call)
{
    host_end_outputs(call->api->backend.host, call->id, call->reader);
    call->api->streams--;
    free(call->reader);
    call_free(call);
}

static void warn_of_skipped_outputs(struct call *call)
{
    OWNED(text_builder) text = {0};
    if (call->skipped == 0) return;
    text_append_format(&text, "event: warning\ndata: {\"warning\":\"skipped %" PRIu64 " events\"}\n\n", call->skipped);
    http_stream_send(call->http, text_builder_view(&text));
    call->skipped = 0;
}

static void on_poll(void *arg)
{
    struct call *call = arg;
    struct host_outputs outputs = host_poll_outputs(call->api->backend.host, call->id, call->reader);
    if (http_stream_unsent_bytes(call->http) > UNSENT_BYTES_MAX) {
        call->skipped += outputs.count;
    } else {
        warn_of_skipped_outputs(call);
        if (outputs.count > 0) http_stream_send(call->http, text_builder_view(&outputs.events));
        if (++call->polls % KEEP_ALIVE_POLLS == 0) http_stream_send(call->http, TEXT(":\n\n"));
    }
    call->skipped += outputs.skipped;
    text_builder_free(&outputs.events);
    if (!outputs.is_stopped) return;
    warn_of_skipped_outputs(call);
    http_stream_send(call->http, TEXT("event: error\ndata: {\"message\":\"the pipeline stopped\"}\n\n"));
    http_stream_close(call->http);
    call_free_stream(call);
}

void worker_api_pipeline_logs(struct call *call)
{
    struct worker_api *api = call->api;
    struct host_view pipeline;
    char reader[32];
    if (!call_pipeline(call, &pipeline)) return;
    if (api->streams >= LIMIT_STREAMS_MAX) {
        call_fail(call, 503, "overloaded", "the limit of %u open log streams is reached; close a stream and retry",
                  api->streams);
        return;
    }
    (void)snprintf(reader, sizeof reader, "logs-%016" PRIx64, rng_next(&api->rng));
    call->reader = mem_strdup(reader);
    api->streams++;
    call_count(call, 200);
    api_headers_add(&call->headers, "cache-control", "no-store");
    call->timer = net_timer_start(api->loop, POLL_MS, POLL_MS, on_poll, call);
    http_stream_begin(call->http, call->headers.items, call->headers.count, "text/event-stream");
    on_poll(call);
}
