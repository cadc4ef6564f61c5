/* The HTTP sink. Each output becomes the body of one request. Requests are sent one at a time, in order, over a
 * keep-alive connection.
 *
 * A 2xx response settles the output. The statuses 400, 409, 413, 415 and 422 indicate a bad event, which is discarded.
 * Any other status or a timeout indicates a server or configuration problem. The connection then ends with that reason,
 * and the output is resent after reconnecting. Delivery is therefore at least once.
 *
 * Some failures could be caused by either the event or the server. An output that is refused (404, for example), or
 * that gets a status such as 500 or 503 `tries` times, becomes a suspect, and the sink sends the following outputs. If
 * the server accepts one of them, each suspect is retried once and discarded if it fails again. Otherwise the server is
 * at fault and all outputs are resent.
 *
 * If dead letters are configured, all queued outputs become dead letters after `tries` attempts. Other streams share
 * the input window and would otherwise stall after LIMIT_SINK_BACKLOG_MAX inputs. A few outputs stay queued to detect
 * when the server recovers. */

#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/base/url.h"
#include "common/net/http_head.h"
#include "worker/connectors/http/http_sink.h"
#include "worker/connector/sink_queue.h"
#include "worker/connector/tcp_link.h"
#include "worker/connectors/http/probe.h"

#define TIMEOUT_MS_DEFAULT 5000u
#define TIMEOUT_MS_MAX 600000u
#define TRIES_DEFAULT 10u /* About 15 s, including backoff. */
#define TRIES_MAX 1000u
#define DISCARDS_UNTIL_DOWN 2u /* Consecutive discards after which the server is considered down. */
#define QUEUED_WHILE_DOWN 4u
#define SUSPECTS_MAX 32u /* Consecutive suspects after which the server is considered at fault. */
#define FULL_REQUESTS 32u /* Queue limit for a healthy server. It is small because a close drains the queue. */
#define SKIPPED_BYTES_MAX (1u << 20) /* A longer response body is not read. The connection is dropped instead. */

enum http_phase {
    HTTP_IDLE, /* Not connected. */
    HTTP_CONNECTING, /* Lasts until the first response, or until the socket opens if there is nothing to send. */
    HTTP_UP,
    HTTP_DRAINING, /* Sending the queued outputs before closing. */
    HTTP_CLOSED, /* The next wake-up frees the sink. */
};
struct http_sink {
    struct sink_queue queue;
    struct url url;
    char *head; /* Common request header, up to the value of content-length. */
    uint32_t timeout_ms;
    struct tls_context *tls; /* NULL for plain HTTP. */
    enum http_phase phase;
    struct tcp_link *link; /* If NULL, the next request opens a link. */
    bool is_open;
    bool is_used; /* The link has carried a response, so the server may close it between requests. */
    bool is_request_in_flight;
    uint64_t request_position; /* Outbox position of the request in flight. */
    struct bytes_buffer in;
    size_t scanned;
    uint64_t skip_bytes; /* Bytes of the response body that remain to be skipped. */
    uint32_t tries_max;
    uint32_t tries; /* Failed attempts since an output was last accepted, rejected or discarded. */
    uint32_t discarded; /* Consecutive discards. */
    char *cause; /* Reason for the last failed attempt. */
    /* Position of an output that settled after some suspects. Earlier outputs that fail again are discarded. */
    uint64_t accepted_position;
    bool has_accepted; /* The server has accepted an event, so the URL and token are valid. */
    uint64_t drain_until_ms; /* In HTTP_DRAINING, the loop time after which no request is started. */
    uv_timer_t timer;
};

static void sink_send_next(struct http_sink *sink);

static struct http_sink *sink_of(struct connection *connection)
{
    return container_of(connection, struct http_sink, queue.base);
}

/* ---- Disconnecting ---- */
/* Closes the link without rewinding the outbox, so suspects are not resent yet. */
static void sink_close_link(struct http_sink *sink)
{
    tcp_link_drop(sink->link);
    sink->link = NULL;
    sink->is_open = sink->is_used = sink->is_request_in_flight = false;
    sink->in.length = 0;
    sink->scanned = 0;
    sink->skip_bytes = 0;
    (void)uv_timer_stop(&sink->timer);
}
/* Closes the link and queues all unsettled outputs for resending. */
static void sink_drop_link(struct http_sink *sink)
{
    sink_close_link(sink);
    outbox_rewind(&sink->queue.outbox);
}
static void sink_finish(struct http_sink *sink)
{
    sink_drop_link(sink);
    sink->phase = HTTP_CLOSED;
    sink_queue_close(&sink->queue);
}
/* Discards `item`, which must be the next unsent output in the outbox. */
static void sink_discard(struct http_sink *sink, const struct outbox_item *item)
{
    outbox_sent(&sink->queue.outbox);
    sink_queue_reject(&sink->queue, item->position, sink->cause);
    sink_queue_wake(&sink->queue);
}
static bool sink_is_down(const struct http_sink *sink)
{
    return sink->discarded >= DISCARDS_UNTIL_DOWN;
}
/* True for a 5xx status that a particular event might have caused. */
static bool may_be_event_error(unsigned status)
{
    return status >= 500 && (status < 502 || status > 504);
}
/* Counts a failed attempt and discards outputs at the retry limit. The outbox must be rewound. `status` is 0 if there
 * was no response. `is_alone` means that no other output failed in this attempt. */
static void sink_count_try(struct http_sink *sink, unsigned status, bool is_alone, const char *why)
{
    struct outbox_item item;
    bool has_dead_letters = sink->queue.base.options.has_dead_letters,
         is_event_at_fault = is_alone && (may_be_event_error(status) || (has_dead_letters && status != 0));
    mem_replace(&sink->cause, why);
    sink->tries++;
    if ((sink->tries < sink->tries_max && !sink_is_down(sink)) || (!has_dead_letters && !is_event_at_fault)) return;
    sink->tries = 0;
    if (has_dead_letters) sink->discarded += is_event_at_fault ? 1 : DISCARDS_UNTIL_DOWN;
    while (outbox_peek(&sink->queue.outbox, &item)) {
        sink_discard(sink, &item);
        if (is_event_at_fault) return;
    }
}
static void sink_end_with_status(struct http_sink *sink, enum connection_end end, unsigned status, const char *why)
{
    if (sink->phase == HTTP_DRAINING) {
        sink_finish(sink);
        return;
    }
    OWNED(text_builder) reason = {0};
    bool is_alone = sink->queue.outbox.sent <= 1;
    text_append_format(&reason, "%s://%s: %s", sink->url.is_tls ? "https" : "http", sink->url.authority, why);
    sink->queue.base.was_reached = sink->is_open; /* A failover would not help, and it would reset the retry count. */
    sink_drop_link(sink);
    sink_count_try(sink, status, is_alone, why);
    sink->phase = HTTP_IDLE;
    sink_queue_retry(&sink->queue, end, text_builder_cstr(&reason));
}
static void sink_end(struct http_sink *sink, enum connection_end end, const char *why)
{
    sink_end_with_status(sink, end, 0, why);
}

/* ---- Responses ---- */
static bool is_event_error(unsigned status)
{
    return status == 400 || status == 409 || status == 413 || status == 415 || status == 422;
}
/* True if an early retry would get the same status. */
static bool is_refusal(unsigned status)
{
    return status >= 300 && status < 500 && status != 408 && status != 425 && status != 429;
}
static void sink_on_server_error(struct http_sink *sink, unsigned status, const char *why)
{
    enum connection_end end = sink->phase == HTTP_CONNECTING ? CONNECTION_UNREACHABLE : CONNECTION_LOST;
    if (is_refusal(status) && !sink->has_accepted) end = CONNECTION_REFUSED; /* The URL or token is probably wrong. */
    sink_end_with_status(sink, end, status, why);
}
/* Makes the failed output a suspect, so that the next output can show whether the server works. Returns false if the
 * output should be retried first, no other output is queued, or there are too many suspects. */
static bool sink_add_suspect(struct http_sink *sink, unsigned status)
{
    /* Reserve the last attempt for the retry after the following outputs. */
    bool was_tried = sink->tries + 2 >= sink->tries_max || sink_is_down(sink);
    if ((!is_refusal(status) && !was_tried) || sink->queue.outbox.waiting == 0 ||
        sink->queue.outbox.sent >= SUSPECTS_MAX)
        return false;
    sink_close_link(sink); /* A server may disconnect after an error, which must not affect the next output. */
    return true;
}
/* Handles the status of the request in flight. Returns false if the link was closed. */
static bool sink_on_response(struct http_sink *sink, unsigned status)
{
    bool is_done = status >= 200 && status < 300,
         is_refused = !is_done && (is_event_error(status) || sink->request_position < sink->accepted_position);
    char why[96];
    (void)snprintf(why, sizeof why, "the server returned %u %s", status, http_reason(status));
    if (!is_done && !is_refused) {
        if (!sink_add_suspect(sink, status)) sink_on_server_error(sink, status, why);
        return false;
    }
    if (is_done)
        sink_queue_deliver(&sink->queue, sink->request_position);
    else
        sink_queue_reject(&sink->queue, sink->request_position, why);
    if (sink->queue.outbox.sent > 0) { /* Retry the suspects once, because the server may have just recovered. */
        sink->accepted_position = sink->request_position;
        outbox_rewind(&sink->queue.outbox);
    }
    sink->has_accepted |= is_done;
    sink->is_request_in_flight = false;
    sink->is_used = true;
    sink->tries = sink->discarded = 0;
    return true;
}
/* Consumes one response header. Returns false if the header is incomplete or the request failed. */
static bool sink_take_head(struct http_sink *sink)
{
    struct http_head head;
    size_t length;
    if (!http_head_try_read_response(&sink->in, &sink->scanned, &head, &length)) return false;
    if (head.status == 0 || head.status == 101 || !sink->is_request_in_flight) {
        sink_end(sink, sink->phase == HTTP_CONNECTING ? CONNECTION_UNREACHABLE : CONNECTION_LOST,
                 "the response is not HTTP/1.1");
        return false;
    }
    unsigned status = head.status;
    bool is_bodiless = status == 204 || status == 304,
         is_keep_alive = head.keep_alive && (is_bodiless || head.has_length);
    uint64_t body_bytes = is_bodiless || !head.has_length ? 0 : head.length;
    bytes_buffer_consume(&sink->in, length);
    sink->scanned = 0;
    if (status < 200) return true; /* An interim response. The final response follows. */
    if (!sink_on_response(sink, status)) return false;
    if (is_keep_alive && body_bytes <= SKIPPED_BYTES_MAX)
        sink->skip_bytes = body_bytes;
    else
        sink_drop_link(sink);
    return true;
}
static void sink_set_connected(struct http_sink *sink)
{
    if (sink->phase != HTTP_CONNECTING) return;
    sink->phase = HTTP_UP;
    sink->queue.base.options.events->on_connected(sink->queue.base.options.self, false);
}
static bool sink_awaits_response(const struct http_sink *sink)
{
    return sink->is_request_in_flight || sink->skip_bytes > 0;
}
static void on_bytes(void *self, struct bytes bytes)
{
    struct http_sink *sink = self;
    bytes_buffer_append(&sink->in, bytes.data, bytes.length);
    bool should_continue = true;
    while (should_continue && sink->link != NULL && sink->in.length > 0) {
        size_t skipped = sink->skip_bytes < sink->in.length ? (size_t)sink->skip_bytes : sink->in.length;
        bytes_buffer_consume(&sink->in, skipped);
        sink->skip_bytes -= skipped;
        if (sink->in.length > 0) should_continue = sink_take_head(sink);
    }
    if (sink->phase == HTTP_IDLE || sink->phase == HTTP_CLOSED) return;
    if (!sink_awaits_response(sink)) (void)uv_timer_stop(&sink->timer);
    if (sink->queue.outbox.sent == 0) sink_set_connected(sink);
    sink_send_next(sink);
    sink_queue_notify(&sink->queue);
}

/* ---- Requests ---- */
static void sink_write(struct http_sink *sink, const struct outbox_item *item)
{
    char rest[96 + OUTPUT_ID_BYTES_MAX], buffer[OUTPUT_ID_BYTES_MAX];
    struct text id = output_id_format(item->output_id, buffer);
    const char *type = connector_payload_is_json(item->payload) ? "application/json" : "text/plain; charset=utf-8";
    struct bytes_buffer *out = tcp_link_out(sink->link);
    int rest_bytes = snprintf(rest, sizeof rest, "%zu\r\ncontent-type: %s%s%.*s\r\n\r\n", item->payload.length, type,
                              id.length > 0 ? "\r\nidempotency-key: " : "", (int)id.length, id.data);
    bytes_buffer_append(out, sink->head, strlen(sink->head));
    bytes_buffer_append(out, rest, (size_t)rest_bytes);
    bytes_buffer_append(out, item->payload.data, item->payload.length);
    sink->request_position = item->position;
    sink->is_request_in_flight = true;
    outbox_sent(&sink->queue.outbox);
    tcp_link_flush(sink->link);
}
static void on_open(void *self)
{
    struct http_sink *sink = self;
    sink->is_open = sink->queue.base.was_reached = true;
    if (outbox_is_empty(&sink->queue.outbox)) {
        (void)uv_timer_stop(&sink->timer);
        sink_set_connected(sink);
    }
    sink_send_next(sink);
}
/* A server may close a keep-alive connection at any time. In that case, retry the request once on a new connection. */
static void on_end(void *self, const char *reason)
{
    struct http_sink *sink = self;
    if (sink->is_used && sink->phase != HTTP_CONNECTING) {
        sink_drop_link(sink);
        sink_send_next(sink);
        return;
    }
    sink_end(sink, sink->phase == HTTP_CONNECTING ? CONNECTION_UNREACHABLE : CONNECTION_LOST, reason);
}
static const struct tcp_link_events link_events = {.on_open = on_open, .on_bytes = on_bytes, .on_end = on_end};

static void on_timeout(uv_timer_t *timer)
{
    struct http_sink *sink = container_of(timer, struct http_sink, timer);
    if (sink->skip_bytes > 0) { /* The status already settled the output, and only the body is late. */
        sink_drop_link(sink);
        sink_send_next(sink);
        return;
    }
    sink_end(sink, sink->phase == HTTP_CONNECTING ? CONNECTION_UNREACHABLE : CONNECTION_LOST, "no response");
}
static void sink_open_link(struct http_sink *sink)
{
    struct tcp_link_target target = {.host = sink->url.host, .port = sink->url.port, .tls = sink->tls};
    sink->link = tcp_link_open(&sink->queue.base.options.thread->loop, &target, &link_events, sink);
    (void)uv_timer_start(&sink->timer, on_timeout, sink->timeout_ms, 0);
}
/* Sends the next request if none is in flight. Finishes a pending close when no output or time is left. */
static void sink_send_next(struct http_sink *sink)
{
    struct outbox_item item;
    if (sink_awaits_response(sink) || sink->phase == HTTP_IDLE || sink->phase == HTTP_CLOSED) return;
    bool is_overdue = sink->phase == HTTP_DRAINING && uv_now(sink->timer.loop) >= sink->drain_until_ms;
    if (is_overdue || !outbox_peek(&sink->queue.outbox, &item)) {
        if (sink->phase == HTTP_DRAINING) sink_finish(sink);
        return;
    }
    if (sink->link == NULL) {
        sink_open_link(sink);
    } else if (sink->is_open) {
        (void)uv_timer_start(&sink->timer, on_timeout, sink->timeout_ms, 0);
        sink_write(sink, &item);
    }
}

/* ---- Connection class operations ---- */
static int sink_publish(struct connection *connection, const struct connection_publication *publication)
{
    struct http_sink *sink = sink_of(connection);
    struct connection_publication request = *publication;
    struct outbox_item oldest;
    if (publication->payload.length > LIMIT_PAYLOAD_BYTES_MAX) return ERR_TOO_BIG;
    while (sink_is_down(sink) && sink->queue.outbox.sent + sink->queue.outbox.waiting >= QUEUED_WHILE_DOWN &&
           outbox_peek(&sink->queue.outbox, &oldest))
        sink_discard(sink, &oldest);
    request.topic = TEXT("");
    sink_queue_append(&sink->queue, &request);
    return 0;
}
static void sink_flush(struct connection *connection)
{
    struct http_sink *sink = sink_of(connection);
    if (sink->phase == HTTP_UP) sink_send_next(sink);
}
static void sink_connect(struct connection *connection)
{
    struct http_sink *sink = sink_of(connection);
    INVARIANT(sink->phase == HTTP_IDLE && sink->link == NULL);
    sink->phase = HTTP_CONNECTING;
    sink_open_link(sink);
}
static void sink_disconnect(struct connection *connection)
{
    struct http_sink *sink = sink_of(connection);
    sink_drop_link(sink);
    sink->phase = HTTP_IDLE;
}
static void sink_close(struct connection *connection, enum connection_close how, uint32_t timeout_ms)
{
    struct http_sink *sink = sink_of(connection);
    if (how == CONNECTION_ABANDON || sink->phase != HTTP_UP) {
        sink_finish(sink);
        return;
    }
    if (sink->timeout_ms > timeout_ms) sink->timeout_ms = timeout_ms;
    if (uv_is_active((uv_handle_t *)&sink->timer) && uv_timer_get_due_in(&sink->timer) > timeout_ms)
        (void)uv_timer_start(&sink->timer, on_timeout, timeout_ms, 0);
    /* One window can queue thousands of outputs, which would delay the successor for minutes. */
    sink->drain_until_ms = connection->has_successor ? uv_now(sink->timer.loop) + timeout_ms : UINT64_MAX;
    sink->phase = HTTP_DRAINING;
    sink_queue_wake(&sink->queue);
}
/* ---- Lifecycle ---- */
static void on_timer_closed(uv_handle_t *handle)
{
    struct http_sink *sink = container_of((uv_timer_t *)handle, struct http_sink, timer);
    bytes_buffer_free(&sink->in);
    tls_context_close(sink->tls);
    free(sink->head);
    free(sink->cause);
    sink_queue_free(&sink->queue, sink);
}
static void on_close(struct sink_queue *queue)
{
    uv_close((uv_handle_t *)&sink_of(&queue->base)->timer, on_timer_closed);
}
static void on_wake(struct sink_queue *queue)
{
    struct http_sink *sink = sink_of(&queue->base);
    if (sink->phase == HTTP_DRAINING) sink_send_next(sink);
}
static const struct sink_queue_ops queue_ops = {.waiting_max = FULL_REQUESTS, .on_wake = on_wake, .on_close = on_close};

static char *request_head(const struct http_sink *sink, const struct connector_params *params)
{
    struct text_builder head = {0};
    const char *token = connector_param(params, "token", NULL);
    text_append_format(&head, "%s %s%s HTTP/1.1\r\nhost: %s\r\nuser-agent: perun\r\n",
                       connector_param(params, "method", "POST"), sink->url.target[0] == '/' ? "" : "/",
                       sink->url.target, sink->url.authority);
    if (token != NULL) text_append_format(&head, "authorization: Bearer %s\r\n", token);
    text_append_cstr(&head, "content-length: ");
    return text_builder_take(&head);
}
static bool has_line_break(const char *value)
{
    return value != NULL && strpbrk(value, "\r\n") != NULL;
}
static int read_params(struct http_sink *sink, const struct connector_params *params, struct text_builder *why)
{
    const char *url = connector_param(params, "url", ""), *ca_file = connector_param(params, "ca_file", NULL),
               *problem = "";
    int rc = connector_params_check_conflicts(params, "http", why);
    if (rc == 0)
        rc = connector_param_u32(params, "timeout_ms", TIMEOUT_MS_DEFAULT, 1, TIMEOUT_MS_MAX, &sink->timeout_ms, why);
    if (rc == 0) rc = connector_param_u32(params, "tries", TRIES_DEFAULT, 1, TRIES_MAX, &sink->tries_max, why);
    if (rc != 0) return rc;
    if (url_parse(&sink->url, url, URL_HTTP, &problem) != 0) {
        text_append_format(why, "parameter url %s", problem);
        return ERR_INVALID;
    }
    if (has_line_break(connector_param(params, "token", NULL)) ||
        has_line_break(connector_param(params, "method", NULL))) {
        text_append_cstr(why, "parameters token and method must not contain line breaks");
        return ERR_INVALID;
    }
    if (!sink->url.is_tls || tls_context_open(&sink->tls, TLS_CLIENT, &(struct tls_files){.ca = ca_file}) == 0)
        return 0;
    text_append_cstr(why, "cannot load ca_file; see the worker log for details");
    return ERR_INVALID;
}
static int sink_open(struct connection **out, const struct connection_options *options, struct text_builder *why)
{
    struct http_sink *sink = mem_zalloc(sizeof *sink);
    int rc = read_params(sink, options->params, why);
    if (rc != 0) {
        free(sink);
        return rc;
    }
    sink_queue_init(&sink->queue, &http_class, options, &queue_ops);
    sink->head = request_head(sink, options->params);
    (void)uv_timer_init(&options->thread->loop, &sink->timer);
    *out = &sink->queue.base;
    return 0;
}

static const struct sink_ops sink_ops = {.publish = sink_publish, .is_full = sink_queue_is_full, .flush = sink_flush};

const struct connection_class http_class = {
    .type = "http",
    .client = "",
    .open = sink_open,
    .connect = sink_connect,
    .sink = &sink_ops,
    .probe = &http_probe_ops,
    .disconnect = sink_disconnect,
    .close = sink_close,
};
