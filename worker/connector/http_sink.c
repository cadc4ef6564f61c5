/* Outputs as HTTP requests: one request an output, its payload the body, one at a time and in order over a kept connection.
 *
 * An output is done when the server has said so (2xx). A status that blames the event (400, 409, 413, 415, 422) gives that event up;
 * everything else, from 401 to 503 and silence, is trouble of the server or of the connector: the connection ends with the cause, the
 * pipeline says so, and after a reconnect the same output is sent again. So nothing is lost, and what the server had taken without saying
 * so comes twice.
 *
 * Is it the event or the server? The next events tell: one that is refused (404), or was answered 500 or 503 `tries` times, is a suspect, and
 * those behind it are asked. If the server takes one, the suspects are asked once more and then given up; if it takes none, the server is in
 * trouble, and all are sent again. If there are dead letters, everything that waits goes there after `tries` tries, so that other streams go on
 * beyond LIMIT_INPUTS_PASSED_MAX: their inputs come by the same window.
 * A few outputs are still held, to see when the server is back. */

#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/base/url.h"
#include "common/net/http_head.h"
#include "worker/connector/connector.h"
#include "worker/connector/outbox.h"
#include "worker/connector/tcp_link.h"

#define TIMEOUT_MS_DEFAULT 5000u
#define TIMEOUT_MS_MAX 600000u
#define TRIES_DEFAULT 10u                /* with the pauses in between about a quarter of a minute */
#define TRIES_MAX 1000u
#define GIVEN_UP_DOWN 2u                 /* in a row: it is the server */
#define HELD_WHILE_DOWN 4u
#define SUSPECTS_MAX 32u                 /* in a row: it is the server */
#define FULL_REQUESTS 32u                /* while the server answers: a close waits for them */
#define FULL_BYTES (1u << 20)
#define SKIPPED_BYTES_MAX (1u << 20)     /* of an answer's body; a longer one costs its connection */

enum http_phase {
    HTTP_IDLE,                           /* down */
    HTTP_CONNECTING,                     /* the first answer, or an open socket with nothing to send, makes it up */
    HTTP_UP,
    HTTP_EMPTYING,                       /* closing: sends what waits */
    HTTP_CLOSED,                         /* frees itself with the next wake-up */
};
struct http_sink {
    struct connection base;
    struct url url;
    char *head;                          /* of every request, up to the value of content-length */
    uint32_t timeout_ms;
    struct tls_context *tls;             /* NULL: plain */
    struct outbox outbox;
    enum http_phase phase;
    struct tcp_link *link;               /* NULL: none; the next request opens one */
    bool is_open;
    bool is_used;                        /* the link has carried an answer: the server may close it between requests */
    bool is_asked;                       /* a request is under way */
    uint64_t asked;                      /* its position */
    bool was_full;
    bool is_behind;                      /* since the server was in trouble, until what has gathered is sent: other streams do not wait for that */
    struct bytes_buffer in;
    size_t scanned;
    uint64_t skip_bytes;                 /* of the body of the answer */
    uint32_t settled, failed;            /* to be told */
    uint32_t tries_max;
    uint32_t tries;                      /* that came to nothing since the server took or refused an event, or one was given up */
    uint32_t given_up;                   /* in a row */
    char *cause;                         /* of the last of these tries */
    uint64_t witness;                    /* an event that was taken: what the server still does not take of those before is given up */
    bool has_taken;                      /* the server has taken an event: URL and token are right */
    uv_timer_t timer;
    struct thread_task wake;
    bool is_awake;
};

static void sink_ask(struct http_sink *sink);

static struct http_sink *sink_of(struct connection *connection)
{
    return container_of(connection, struct http_sink, base);
}
static void sink_wake(struct http_sink *sink)
{
    if (sink->is_awake) return;
    sink->is_awake = true;
    data_thread_post(sink->base.options.thread, &sink->wake);
}

/* ---- ending -------------------------------------------------------------------------------------------------------------- */
/* Suspects stay as they are; see sink_drop_link. */
static void sink_close_link(struct http_sink *sink)
{
    tcp_link_drop(sink->link);
    sink->link = NULL;
    sink->is_open = sink->is_used = sink->is_asked = false;
    sink->in.length = 0;
    sink->scanned = 0;
    sink->skip_bytes = 0;
    (void)uv_timer_stop(&sink->timer);
}
/* What the server has not taken is sent again. */
static void sink_drop_link(struct http_sink *sink)
{
    sink_close_link(sink);
    outbox_rewind(&sink->outbox);
}
static void sink_finish(struct http_sink *sink)
{
    sink_drop_link(sink);
    sink->phase = HTTP_CLOSED;
    sink_wake(sink);
}
static void sink_tell_refused(const struct http_sink *sink, const struct outbox_item *item, const char *why)
{
    struct connection_publication publication = outbox_publication(item);
    publication.topic = text_of("");     /* sink_publish has put one in */
    sink->base.options.events->on_refused(sink->base.options.self, &publication, why);
}
/* `item` waits in the outbox, in front. */
static void sink_give_up(struct http_sink *sink, const struct outbox_item *item)
{
    uint64_t position = item->position;
    sink_tell_refused(sink, item, sink->cause);
    outbox_sent(&sink->outbox, 0);
    outbox_done(&sink->outbox, position);
    sink->failed++;
    sink_wake(sink);
}
static bool sink_is_down(const struct http_sink *sink)
{
    return sink->given_up >= GIVEN_UP_DOWN;
}
/* May the event be why, rather than the server's state? */
static bool may_be_of_the_event(unsigned status)
{
    return status >= 500 && (status < 502 || status > 504);
}
/* A try came to nothing, with this answer or none (0), and everything waits in the outbox. is_alone: no other event was answered so. */
static void sink_count_try(struct http_sink *sink, unsigned status, bool is_alone, const char *why)
{
    struct outbox_item item;
    bool has_dead_letters = sink->base.options.has_dead_letters, is_one = is_alone && (may_be_of_the_event(status) || (has_dead_letters && status != 0));
    mem_replace(&sink->cause, why);
    sink->tries++;
    if ((sink->tries < sink->tries_max && !sink_is_down(sink)) || (!has_dead_letters && !is_one)) return;
    sink->tries = 0;
    if (has_dead_letters) sink->given_up += is_one ? 1 : GIVEN_UP_DOWN;
    while (outbox_peek(&sink->outbox, &item)) {
        sink_give_up(sink, &item);
        if (is_one) return;
    }
}
static void sink_end_by(struct http_sink *sink, enum connection_end end, unsigned status, const char *why)
{
    if (sink->phase == HTTP_EMPTYING) {
        sink_finish(sink);
        return;
    }
    OWNED(text_builder) reason = { 0 };
    bool is_alone = sink->outbox.sent <= 1;
    text_append_format(&reason, "%s://%s: %s", sink->url.is_tls ? "https" : "http", sink->url.authority, why);
    sink->base.was_reached = sink->is_open;          /* a move would help nobody, and begin the count of tries anew */
    sink_drop_link(sink);
    sink_count_try(sink, status, is_alone, why);
    sink->phase = HTTP_IDLE;
    sink->is_behind = true;
    sink_wake(sink);                     /* there may be room now */
    sink->base.options.events->on_ended(sink->base.options.self, end, text_builder_cstr(&reason));
}
static void sink_end(struct http_sink *sink, enum connection_end end, const char *why)
{
    sink_end_by(sink, end, 0, why);
}

/* ---- answers ------------------------------------------------------------------------------------------------------------- */
static bool sink_is_full(const struct connection *connection)
{
    const struct http_sink *sink = container_of(connection, const struct http_sink, base);
    bool has_many = sink->is_behind ? sink->outbox.sent + sink->outbox.waiting > LIMIT_INPUTS_PASSED_MAX : sink->outbox.waiting > FULL_REQUESTS;
    return has_many || sink->outbox.waiting_bytes >= FULL_BYTES;
}
static void sink_tell(struct http_sink *sink)
{
    const struct connection_events *events = sink->base.options.events;
    uint32_t settled = sink->settled, failed = sink->failed;
    sink->settled = sink->failed = 0;
    sink->base.settled = sink->outbox.settled;
    if (settled + failed > 0) events->on_settled(sink->base.options.self, failed);
    if (!sink->was_full || sink_is_full(&sink->base)) return;
    sink->was_full = false;
    events->on_room(sink->base.options.self);
}
static bool is_of_the_event(unsigned status)
{
    return status == 400 || status == 409 || status == 413 || status == 415 || status == 422;
}
/* Will not be answered otherwise a little later. */
static bool is_refusal(unsigned status)
{
    return status >= 300 && status < 500 && status != 408 && status != 425 && status != 429;
}
static void sink_in_trouble(struct http_sink *sink, unsigned status, const char *why)
{
    enum connection_end end = sink->phase == HTTP_CONNECTING ? CONNECTION_UNREACHABLE : CONNECTION_LOST;
    if (is_refusal(status) && !sink->has_taken) end = CONNECTION_REFUSED;        /* somebody has to mend URL or token */
    sink_end_by(sink, end, status, why);
}
static void sink_event_refused(struct http_sink *sink, const char *why)
{
    struct outbox_item item;
    outbox_get(&sink->outbox, sink->asked, &item);
    sink_tell_refused(sink, &item, why);
    sink->failed++;
}
/* Asks the next event whether it is the one before that the server does not take; false: there is none, or there were enough. */
static bool sink_suspects(struct http_sink *sink, unsigned status)
{
    bool was_tried = sink->tries + 2 >= sink->tries_max || sink_is_down(sink);       /* the last try comes after those */
    if ((!is_refusal(status) && !was_tried) || sink->outbox.waiting == 0 || sink->outbox.sent >= SUSPECTS_MAX) return false;
    sink_close_link(sink);               /* servers may hang up behind a refusal: the next event must not meet that */
    return true;
}
/* The answer to the request under way; false if the connection ended with it. */
static bool sink_answered(struct http_sink *sink, unsigned status)
{
    bool is_done = status >= 200 && status < 300, is_refused = !is_done && (is_of_the_event(status) || sink->asked < sink->witness);
    char why[96];
    (void)snprintf(why, sizeof why, "the server answers %u %s", status, http_reason(status));
    if (!is_done && !is_refused) {
        if (!sink_suspects(sink, status)) sink_in_trouble(sink, status, why);
        return false;
    }
    if (is_done) sink->settled++;
    else sink_event_refused(sink, why);
    outbox_done(&sink->outbox, sink->asked);
    if (sink->outbox.sent > 0) {         /* suspects: asked once more, for the server may just have come back */
        sink->witness = sink->asked;
        outbox_rewind(&sink->outbox);
    }
    sink->has_taken |= is_done;
    sink->is_behind &= sink->outbox.waiting > FULL_REQUESTS;
    sink->is_asked = false;
    sink->is_used = true;
    sink->tries = sink->given_up = 0;
    (void)uv_timer_stop(&sink->timer);
    return true;
}
/* Takes one whole head, if it is there. */
static bool sink_take_head(struct http_sink *sink)
{
    struct http_head head;
    size_t length;
    if (!http_head_take_answer(&sink->in, &sink->scanned, &head, &length)) return false;
    if (head.status == 0 || head.status == 101 || !sink->is_asked) {
        sink_end(sink, sink->phase == HTTP_CONNECTING ? CONNECTION_UNREACHABLE : CONNECTION_LOST, "the answer is not HTTP/1.1");
        return false;
    }
    unsigned status = head.status;
    bool is_bodiless = status == 204 || status == 304, is_kept = head.keep_alive && (is_bodiless || head.has_length);
    uint64_t body_bytes = is_bodiless || !head.has_length ? 0 : head.length;
    bytes_buffer_consume(&sink->in, length);
    sink->scanned = 0;
    if (status < 200) return true;       /* an interim answer: the real one follows */
    if (!sink_answered(sink, status)) return false;
    if (is_kept && body_bytes <= SKIPPED_BYTES_MAX) sink->skip_bytes = body_bytes;
    else sink_drop_link(sink);
    return true;
}
static void sink_came_up(struct http_sink *sink)
{
    if (sink->phase != HTTP_CONNECTING) return;
    sink->phase = HTTP_UP;
    sink->base.options.events->on_connected(sink->base.options.self, false);
}
static void on_bytes(void *self, struct bytes bytes)
{
    struct http_sink *sink = self;
    bytes_buffer_append(&sink->in, bytes.data, bytes.length);
    bool goes_on = true;
    while (goes_on && sink->link != NULL && sink->in.length > 0) {
        size_t skipped = sink->skip_bytes < sink->in.length ? (size_t)sink->skip_bytes : sink->in.length;
        bytes_buffer_consume(&sink->in, skipped);
        sink->skip_bytes -= skipped;
        if (sink->in.length > 0) goes_on = sink_take_head(sink);
    }
    if (sink->phase == HTTP_IDLE || sink->phase == HTTP_CLOSED) return;
    if (sink->outbox.sent == 0) sink_came_up(sink);
    sink_ask(sink);
    sink_tell(sink);
}

/* ---- requests ------------------------------------------------------------------------------------------------------------ */
static void sink_write(struct http_sink *sink, const struct outbox_item *item)
{
    char rest[96];
    const char *type = connector_payload_is_json(item->payload) ? "application/json" : "text/plain; charset=utf-8";
    struct bytes_buffer *out = tcp_link_out(sink->link);
    int rest_bytes = snprintf(rest, sizeof rest, "%zu\r\ncontent-type: %s\r\n\r\n", item->payload.length, type);
    bytes_buffer_append(out, sink->head, strlen(sink->head));
    bytes_buffer_append(out, rest, (size_t)rest_bytes);
    bytes_buffer_append(out, item->payload.data, item->payload.length);
    sink->asked = item->position;
    sink->is_asked = true;
    outbox_sent(&sink->outbox, 0);
    tcp_link_flush(sink->link);
}
static void on_open(void *self)
{
    struct http_sink *sink = self;
    sink->is_open = true;
    if (outbox_is_empty(&sink->outbox)) {
        (void)uv_timer_stop(&sink->timer);
        sink_came_up(sink);
    }
    sink_ask(sink);
}
/* A server may close a kept connection at any time: the request that met this is asked once more on a new one. */
static void on_end(void *self, const char *reason)
{
    struct http_sink *sink = self;
    if (sink->is_used && sink->phase != HTTP_CONNECTING) {
        sink_drop_link(sink);
        sink_ask(sink);
        return;
    }
    sink_end(sink, sink->phase == HTTP_CONNECTING ? CONNECTION_UNREACHABLE : CONNECTION_LOST, reason);
}
static const struct tcp_link_events link_events = { .on_open = on_open, .on_bytes = on_bytes, .on_end = on_end };

static void on_timeout(uv_timer_t *timer)
{
    struct http_sink *sink = container_of(timer, struct http_sink, timer);
    sink_end(sink, sink->phase == HTTP_CONNECTING ? CONNECTION_UNREACHABLE : CONNECTION_LOST, "no answer");
}
static void sink_open_link(struct http_sink *sink)
{
    struct tcp_link_target target = { .host = sink->url.host, .port = sink->url.port, .tls = sink->tls };
    sink->link = tcp_link_open(&sink->base.options.thread->loop, &target, &link_events, sink);
    (void)uv_timer_start(&sink->timer, on_timeout, sink->timeout_ms, 0);
}
/* The next request, if there is one and the way is free; a close is over when there is none. */
static void sink_ask(struct http_sink *sink)
{
    struct outbox_item item;
    if (sink->is_asked || sink->skip_bytes > 0 || sink->phase == HTTP_IDLE || sink->phase == HTTP_CLOSED) return;
    if (!outbox_peek(&sink->outbox, &item)) {
        if (sink->phase == HTTP_EMPTYING) sink_finish(sink);
        return;
    }
    if (sink->link == NULL) {
        sink_open_link(sink);
    } else if (sink->is_open) {
        (void)uv_timer_start(&sink->timer, on_timeout, sink->timeout_ms, 0);
        sink_write(sink, &item);
    }
}

/* ---- the class ----------------------------------------------------------------------------------------------------------- */
static int sink_publish(struct connection *connection, const struct connection_publication *publication)
{
    struct http_sink *sink = sink_of(connection);
    struct connection_publication request = *publication;
    struct outbox_item oldest;
    while (sink_is_down(sink) && sink->outbox.sent + sink->outbox.waiting >= HELD_WHILE_DOWN && outbox_peek(&sink->outbox, &oldest))
        sink_give_up(sink, &oldest);
    request.topic = TEXT("http");        /* the outbox is one of topics; here the URL says where */
    int rc = outbox_add(&sink->outbox, &request, 0, 0);
    if (rc == 0 && sink_is_full(connection)) sink->was_full = true;
    return rc;
}
static void sink_flush(struct connection *connection)
{
    struct http_sink *sink = sink_of(connection);
    if (sink->phase == HTTP_UP) sink_ask(sink);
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
    sink->phase = HTTP_EMPTYING;
    sink_wake(sink);
}
/* ---- life ---------------------------------------------------------------------------------------------------------------- */
static void on_timer_closed(uv_handle_t *handle)
{
    struct http_sink *sink = container_of((uv_timer_t *)handle, struct http_sink, timer);
    const struct connection_events *events = sink->base.options.events;
    void *self = sink->base.options.self;
    outbox_leave(&sink->outbox, events, self);
    bytes_buffer_free(&sink->in);
    tls_context_close(sink->tls);
    free(sink->head);
    free(sink->cause);
    free(sink);
    events->on_closed(self);
}
static void on_wake(struct thread_task *task)
{
    struct http_sink *sink = container_of(task, struct http_sink, wake);
    bool is_last = sink->phase == HTTP_CLOSED;
    sink->is_awake = is_last;            /* nobody posts another one for what is being freed */
    sink_tell(sink);
    if (is_last) uv_close((uv_handle_t *)&sink->timer, on_timer_closed);
    else if (sink->phase == HTTP_EMPTYING) sink_ask(sink);
}
static char *request_head(const struct http_sink *sink, const struct connector_params *params)
{
    struct text_builder head = { 0 };
    const char *token = connector_param(params, "token", NULL);
    text_append_format(&head, "%s %s%s HTTP/1.1\r\nhost: %s\r\nuser-agent: perun\r\n",
                       connector_param(params, "method", "POST"), sink->url.target[0] == '/' ? "" : "/", sink->url.target, sink->url.authority);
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
    const char *url = connector_param(params, "url", ""), *ca_file = connector_param(params, "ca_file", NULL), *problem = "";
    int rc = connector_params_agree(params, "http", why);
    if (rc == 0) rc = connector_param_u32(params, "timeout_ms", TIMEOUT_MS_DEFAULT, 1, TIMEOUT_MS_MAX, &sink->timeout_ms, why);
    if (rc == 0) rc = connector_param_u32(params, "tries", TRIES_DEFAULT, 1, TRIES_MAX, &sink->tries_max, why);
    if (rc != 0) return rc;
    if (url_parse(&sink->url, url, URL_HTTP, &problem) != 0) {
        text_append_format(why, "parameter url %s", problem);
        return ERR_INVALID;
    }
    if (has_line_break(connector_param(params, "token", NULL)) || has_line_break(connector_param(params, "method", NULL))) {
        text_append_cstr(why, "parameters token and method must be one line");
        return ERR_INVALID;
    }
    if (!sink->url.is_tls || tls_context_open(&sink->tls, TLS_CLIENT, &(struct tls_files){ .ca = ca_file }) == 0) return 0;
    text_append_cstr(why, "ca_file cannot be used: the worker's log says why");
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
    sink->base = (struct connection){ .class = &http_class, .outbox = &sink->outbox, .options = *options };
    sink->head = request_head(sink, options->params);
    sink->wake.run = on_wake;
    (void)uv_timer_init(&options->thread->loop, &sink->timer);
    *out = &sink->base;
    return 0;
}

const struct connection_class http_class = {
    .type = "http",
    .client = "",
    .open = sink_open,
    .connect = sink_connect,
    .publish = sink_publish,
    .is_full = sink_is_full,
    .flush = sink_flush,
    .disconnect = sink_disconnect,
    .close = sink_close,
};
