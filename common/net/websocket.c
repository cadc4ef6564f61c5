/* Connects a WebSocket codec to a stream, and adds timeouts and queue limits. Every close path ends in mark_closed,
 * which defers on_close to a loop task. on_close therefore runs once, as the last callback, and never re-enters the
 * owner. */
#include "common/net/websocket.h"

#include "common/base/mem.h"
#include "common/base/url.h"
#include "common/net/http_internal.h"
#include "common/net/websocket_codec.h"

#define CLOSE_WAIT_MS 350u /* Time to wait for the peer's Close frame. */
#define FLUSH_MS 500u
#define PONGS_UNSENT_BYTES_MAX 65536u
#define KERNEL_BYTES_MAX (64u << 10) /* Requested send buffer size. The kernel doubles it for bookkeeping. */
#define CLIENT_SOCKETS_MAX 64u
#define NO_CODEC "no file descriptors left"

enum websocket_state { WS_CONNECTING, WS_HANDSHAKE, WS_OPEN, WS_CLOSING, WS_CLOSED };

struct websocket {
    struct net_loop *loop;
    struct loop_member member;
    struct net_stream *stream; /* NULL after the socket has closed. */
    struct websocket_codec *codec;
    const struct websocket_handler *handler;
    enum websocket_state state;
    struct bytes_buffer request; /* A client's handshake request, until the stream is open. */
    unsigned code;
    unsigned http_status;
    int cause;
    char reason[WEBSOCKET_REASON_BYTES];
    char peer[NET_ADDRESS_BYTES];
    char local[NET_ADDRESS_BYTES];
    struct loop_task task; /* Batches the writes of one loop iteration, and finally runs on_close. */
    size_t exempt_bytes; /* Upper bound of the unsent bytes from websocket_send_exempt. */
    uint32_t stall_timeout_ms; /* 0 disables stall detection. */
    uint64_t stalled_since_ms; /* Time of the last observed progress, or 0 if no output is queued. */
    uint64_t acked_bytes; /* The value of net_stream_acked_bytes at stalled_since_ms. */
    struct http_server *server;
    struct list server_node;
};

/* ---- Closing ---- */
static void report_closed(struct websocket *ws)
{
    ws->handler->on_close(ws->handler->self, ws, ws->code, ws->http_status, ws->reason);
    loop_member_remove(&ws->member);
    if (ws->server != NULL) http_server_socket_removed(ws->server, &ws->server_node);
    loop_task_cancel(&ws->task);
    websocket_codec_free(ws->codec);
    bytes_buffer_free(&ws->request);
    free(ws);
}

/* Drops the stream, if there still is one, and schedules on_close. The side that closed first determines the code. */
static void mark_closed(struct websocket *ws, unsigned code, const char *reason)
{
    if (ws->state == WS_CLOSED) return;
    if (ws->state != WS_CLOSING) {
        ws->code = code;
        snprintf(ws->reason, sizeof ws->reason, "%s", reason == NULL ? "" : reason);
    }
    ws->state = WS_CLOSED;
    net_stream_drop(ws->stream);
    ws->stream = NULL;
    loop_task_post(ws->loop, &ws->task);
}

static void flush_and_close(struct websocket *ws, unsigned code, const char *reason)
{
    net_stream_finish_and_drop(ws->stream, FLUSH_MS);
    ws->stream = NULL;
    mark_closed(ws, code, reason);
}

/* ---- Input and output ---- */
/* Reports the progress of the codec to the owner, and writes the pending output. */
static void advance(struct websocket *ws)
{
    const struct websocket_codec_status *status = websocket_codec_status(ws->codec);
    struct text message;
    if (ws->state == WS_HANDSHAKE && status->is_open) {
        ws->state = WS_OPEN;
        net_stream_set_deadline(ws->stream, 0);
        if (ws->handler->on_open != NULL) ws->handler->on_open(ws->handler->self, ws);
    }
    while (websocket_codec_next(ws->codec, &message))
        if (ws->state == WS_OPEN) ws->handler->on_message(ws->handler->self, ws, message);
    if (ws->state == WS_CLOSED) return;
    ws->http_status = status->http_status;
    if (status->is_closed)
        flush_and_close(ws, status->code == 0 ? 1006 : status->code,
                        status->reason[0] == '\0' ? "closed by peer" : status->reason);
    else
        net_stream_flush(ws->stream);
}

static void on_task(void *self)
{
    struct websocket *ws = self;
    if (ws->state == WS_CLOSED) {
        report_closed(ws);
        return;
    }
    net_stream_resume(ws->stream);
    advance(ws);
}

/* Reading continues while output is blocked, because both sides can send at any time. */
static void on_bytes(void *self, struct bytes bytes)
{
    struct websocket *ws = self;
    struct bytes_buffer *out = net_stream_out(ws->stream);
    size_t length = out->length;
    bool is_backed_up = net_stream_unsent_bytes(ws->stream) > PONGS_UNSENT_BYTES_MAX;
    websocket_codec_receive(ws->codec, bytes, out);
    /* Skip pongs if the peer floods pings without reading. RFC 6455, section 5.5.3 allows this. */
    if (is_backed_up && !websocket_codec_status(ws->codec)->is_closed) out->length = length;
    advance(ws);
}

static void configure_stream(struct websocket *ws)
{
    net_stream_limit_send_buffer(ws->stream, KERNEL_BYTES_MAX);
    net_stream_peer_address(ws->stream, ws->peer);
    net_stream_local_address(ws->stream, ws->local);
}

static void on_open(void *self)
{
    struct websocket *ws = self;
    ws->state = WS_HANDSHAKE;
    configure_stream(ws);
    bytes_buffer_append(net_stream_out(ws->stream), ws->request.data, ws->request.length);
    bytes_buffer_free(&ws->request);
    net_stream_flush(ws->stream);
}

static void on_deadline(void *self)
{
    struct websocket *ws = self;
    if (net_stream_is_resolving(ws->stream)) ws->cause = ERR_LOOKUP_TIMEOUT;
    if (ws->state == WS_CLOSING)
        flush_and_close(ws, ws->code, NULL); /* The peer did not respond to the Close frame. */
    else if (ws->state == WS_HANDSHAKE)
        mark_closed(ws, 1006, "no response to the handshake");
    else
        mark_closed(ws, 1006, net_stream_timeout_reason(ws->stream, "cannot connect"));
}

static void on_end(void *self, const char *reason UNUSED)
{
    struct websocket *ws = self;
    mark_closed(ws, 1006, ws->state == WS_CONNECTING ? "cannot connect" : "connection lost");
}

static const struct net_stream_events stream_events = {
    .on_open = on_open, .on_bytes = on_bytes, .on_deadline = on_deadline, .on_end = on_end};

static void on_loop_stop(struct loop_member *member)
{
    websocket_close(container_of(member, struct websocket, member), 1001, "going away");
}

static struct websocket *new_socket(struct net_loop *loop, const struct websocket_handler *handler)
{
    struct websocket *ws = mem_zalloc(sizeof *ws);
    ws->loop = loop;
    ws->handler = handler;
    list_init(&ws->server_node);
    loop_task_init(&ws->task, on_task, ws);
    loop_member_add(loop, &ws->member, on_loop_stop);
    if (loop->websockets == NULL) loop->websockets = websocket_library_open(loop->accepted_max + CLIENT_SOCKETS_MAX);
    return ws;
}

/* ---- Server side ---- */
bool websocket_is_handshake(const struct http_request *request)
{
    const struct http_head *head = &request->head;
    const char *path = request->connection->server->handler->websocket_path,
               *version = http_head_value(head, "sec-websocket-version");
    return path != NULL && text_is(request->path, path) && head->method == HTTP_GET && !head->is_http_1_0 &&
           head->length == 0 && !head->is_chunked && http_request_wants_protocol(request, "websocket") &&
           version != NULL && strcmp(version, "13") == 0 &&
           websocket_is_key(http_head_value(head, "sec-websocket-key"));
}

struct websocket *websocket_accept(struct http_server *server, struct http_connection *hc,
                                   const struct websocket_handler *handler)
{
    struct websocket *ws = new_socket(server->loop, handler);
    struct bytes_buffer *out = net_stream_out(hc->stream);
    OWNED(bytes_buffer) early = {0};
    ws->state = WS_OPEN;
    ws->server = server;
    if (ws->loop->websockets != NULL)
        ws->codec =
            websocket_codec_accept(ws->loop->websockets, http_head_value(&hc->request->head, "sec-websocket-key"), out);
    /* Register the socket before releasing the HTTP connection, so that a closing server never sees a count of 0. */
    http_server_socket_added(server, &ws->server_node);
    ws->stream = http_connection_release(hc, &early);
    net_stream_set_owner(ws->stream, &stream_events, ws);
    net_stream_pause(ws->stream); /* Callbacks start in the next loop iteration. */
    configure_stream(ws);
    if (ws->codec == NULL)
        mark_closed(ws, 1006, NO_CODEC);
    else
        websocket_codec_receive(ws->codec, bytes_buffer_view(&early), out);
    loop_task_post(ws->loop, &ws->task);
    return ws;
}

void websocket_close_by_server(struct list *server_node)
{
    websocket_close(container_of(server_node, struct websocket, server_node), 1001, "going away");
}

/* ---- Client side ---- */
int websocket_connect(struct websocket **out, struct net_loop *loop, const char *url_text,
                      const struct http_header *headers, size_t headers_count, uint32_t timeout_ms,
                      const struct websocket_handler *handler)
{
    struct url url;
    int rc = url_parse(&url, url_text, URL_WEBSOCKET, NULL);
    if (rc != 0) return rc;
    /* Otherwise, an owner that reconnects in on_close would keep the loop alive forever. */
    if (loop->is_stopping) return ERR_CLOSED;
    struct websocket *ws = *out = new_socket(loop, handler);
    struct websocket_request request = {url.authority, url.target, headers, headers_count};
    if (loop->websockets != NULL) ws->codec = websocket_codec_connect(loop->websockets, &request, &ws->request);
    if (ws->codec == NULL) {
        mark_closed(ws, 1006, NO_CODEC);
        return 0;
    }
    ws->stream = loop_dial(loop, &url, NULL, &stream_events, ws);
    net_stream_set_deadline(ws->stream, timeout_ms);
    return 0;
}

/* ---- Operations on an open socket ---- */
/* True if output is queued and the peer has acknowledged nothing within the stall timeout. */
static bool is_stalled(struct websocket *ws)
{
    if (ws->stall_timeout_ms == 0 || net_stream_unsent_bytes(ws->stream) == net_stream_out(ws->stream)->length) {
        ws->stalled_since_ms = 0;
        return false;
    }
    uint64_t now_ms = uv_now(&ws->loop->uv), acked_bytes = net_stream_acked_bytes(ws->stream);
    if (ws->stalled_since_ms == 0 || acked_bytes != ws->acked_bytes) {
        ws->stalled_since_ms = now_ms;
        ws->acked_bytes = acked_bytes;
    }
    return now_ms - ws->stalled_since_ms >= ws->stall_timeout_ms;
}

static int send_message(struct websocket *ws, struct text message, size_t exempt_bytes)
{
    if (ws->state != WS_OPEN) return ERR_CLOSED;
    if (message.length > LIMIT_WS_MESSAGE_BYTES_MAX) return ERR_TOO_BIG;
    size_t unsent = net_stream_unsent_bytes(ws->stream);
    exempt_bytes += ws->exempt_bytes < unsent ? ws->exempt_bytes : unsent;
    if (unsent + message.length > LIMIT_WS_QUEUE_BYTES_MAX + exempt_bytes || is_stalled(ws)) return ERR_FULL;
    ws->exempt_bytes = exempt_bytes;
    websocket_codec_send(ws->codec, message, net_stream_out(ws->stream));
    loop_task_post(ws->loop, &ws->task);
    return 0;
}

int websocket_send(struct websocket *ws, struct text message)
{
    return send_message(ws, message, 0);
}

int websocket_send_exempt(struct websocket *ws, struct text message)
{
    return send_message(ws, message, message.length);
}

void websocket_close(struct websocket *ws, unsigned code, const char *reason)
{
    if (ws->state < WS_OPEN) mark_closed(ws, 1006, reason);
    if (ws->state != WS_OPEN) return;
    websocket_codec_close(ws->codec, code, reason, net_stream_out(ws->stream));
    ws->state = WS_CLOSING;
    ws->code = code;
    snprintf(ws->reason, sizeof ws->reason, "%s", reason == NULL ? "" : reason);
    net_stream_set_deadline(ws->stream, CLOSE_WAIT_MS);
    loop_task_post(ws->loop, &ws->task);
}

void websocket_abort(struct websocket *ws)
{
    mark_closed(ws, 1006, "aborted");
}

void websocket_set_stall_timeout(struct websocket *ws, uint32_t stalled_ms_max)
{
    ws->stall_timeout_ms = stalled_ms_max;
}

int websocket_close_cause(const struct websocket *ws)
{
    return ws->cause;
}

const char *websocket_peer(const struct websocket *ws)
{
    return ws->peer;
}

const char *websocket_local_address(const struct websocket *ws)
{
    return ws->local;
}

size_t websocket_unsent_bytes(const struct websocket *ws)
{
    return ws->stream == NULL ? 0 : net_stream_unsent_bytes(ws->stream);
}
