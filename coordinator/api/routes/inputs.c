/* Streams the past inputs of a pipeline. More records are requested only when the client has taken the earlier ones. */
#include "common/base/clock.h"
#include "coordinator/api/handler.h"
#include "coordinator/api/routes/events.h"
#include "coordinator/api/worker_calls/input_history.h"
#include "coordinator/api/worker_calls/inspect.h"

#define CHECK_INTERVAL_MS 5u

struct download {
    struct request *req;
    struct input_history *history;
    struct net_timer *timer; /* Runs while the client is behind. */
};

static void download_free(void *state)
{
    struct download *download = state;
    download->req->api->streams_count -= download->req->is_stream;
    net_timer_stop(&download->timer);
    input_history_close(download->history);
}

static void send_records(const struct request *req, struct bytes records)
{
    if (req->http != NULL) http_stream_send(req->http, text_slice((const char *)records.data, records.length));
}

static void on_error(void *self, unsigned status, const char *code, const char *message)
{
    OWNED(bytes_buffer) last = {0};
    struct request *req = ((struct download *)self)->req;
    if (!req->is_stream) {
        request_fail(req, status, code, "%s", message);
        return;
    }
    history_record_write(
        &last, &(struct history_record){.kind = HISTORY_ERROR, .payload = bytes_of(message, strlen(message))});
    send_records(req, bytes_buffer_view(&last));
    api_stream_end(req);
}

static void check_client(void *arg)
{
    struct download *download = arg;
    struct request *req = download->req;
    net_timer_stop(&download->timer);
    if (req->http == NULL || req->api->is_stopping || req->must_end_stream)
        api_stream_end(req);
    else if (http_stream_unsent_bytes(req->http) > API_STREAM_UNSENT_BYTES_MAX)
        download->timer = net_timer_start(req->backend->loop, CHECK_INTERVAL_MS, 0, check_client, download);
    else
        input_history_next(download->history);
}

static void on_records(void *self, struct bytes records, bool is_last)
{
    struct download *download = self;
    struct request *req = download->req;
    if (req->http != NULL && !req->is_stream && !api_stream_begin_as(req, HISTORY_CONTENT_TYPE)) return;
    send_records(req, records);
    if (is_last)
        api_stream_end(req);
    else
        check_client(download);
}

static bool read_time(struct request *req, const char *name, uint64_t now_ms, uint64_t *out_ms)
{
    struct text value;
    if (!http_request_query(req->received, name, &value) || history_parse_time(value, now_ms, out_ms)) return true;
    request_fail(req, 400, "invalid_parameter", "%s " HISTORY_TIME_SYNTAX, name);
    return false;
}

void api_pipeline_inputs(struct request *req)
{
    uint64_t now_ms = clock_wall_ms(), since_ms = 0, until_ms = now_ms;
    bool wants_state;
    if (!read_time(req, "since", now_ms, &since_ms) || !read_time(req, "until", now_ms, &until_ms) ||
        !api_query_bool(req, "with_state", &wants_state) || !inspect_check_pipeline(req))
        return;
    struct download *download = request_state(req, sizeof *download);
    *download = (struct download){.req = req};
    req->free_state = download_free;
    download->history = input_history_open(req, since_ms, until_ms, wants_state,
                                           &(struct input_history_events){download, on_records, on_error});
}
