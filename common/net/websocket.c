/* The WebSocket protocol on top of a connection. Every close path ends in mark_closed, which detaches the connection
 * and defers on_close to a loop task. on_close therefore runs once, as the last callback, and never re-enters the
 * owner. */
#include "common/net/websocket.h"

#include "common/base/mem.h"
#include "common/base/url.h"
#include "common/net/http_internal.h"
#include "common/net/http_tunnel.h"
#include "common/net/websocket_frame.h"
#include "common/net/websocket_handshake.h"

#define CLOSE_WAIT_MS 350u /* Time to wait for the peer's Close frame. The deadline timer adds up to 100 ms. */
#define FLUSH_MS 1000u
#define PONGS_UNSENT_BYTES_MAX 65536u
#define KERNEL_BYTES_MAX (64 << 10) /* Requested send buffer size. The kernel doubles it for bookkeeping. */
#define REASON_BYTES 128

enum websocket_state { WS_HANDSHAKE, WS_OPEN, WS_CLOSING, WS_CLOSED };

struct websocket {
    struct net_loop *loop;
    struct loop_member member;
    struct connection *connection; /* NULL after the socket has closed. */
    const struct websocket_handler *handler;
    enum websocket_state state;
    bool is_client;
    /* Messages may be delivered. On a server socket, this is set one loop iteration after http_upgrade. */
    bool is_started;
    struct websocket_decoder decoder;
    /* Buffers data received before is_started (server) or the handshake response (client). */
    struct bytes_buffer early;
    size_t scanned;
    struct bytes_buffer request; /* The handshake request of a client socket. */
    char accept[WEBSOCKET_ACCEPT_BYTES]; /* The Sec-WebSocket-Accept value for this handshake. */
    unsigned code;
    unsigned http_status;
    char reason[REASON_BYTES];
    char peer[CONNECTION_ADDRESS_BYTES];
    char local[CONNECTION_ADDRESS_BYTES];
    struct loop_task task; /* Runs start, and is later reused for report_closed. */
    size_t exempt_bytes; /* Upper bound of the unsent bytes from websocket_send_exempt. */
    uint32_t stall_timeout_ms; /* 0 disables stall detection. */
    uint64_t stalled_since_ms; /* Time of the last observed progress, or 0 if no output is queued. */
    uint64_t stalled_bytes; /* Unacknowledged bytes at stalled_since_ms. */
    struct http_server *server;
    struct list server_node;
};

static void mark_closed(struct websocket *ws, unsigned code, const char *reason);

/* ---- Closing ---- */
static void report_closed(void *arg)
{
    struct websocket *ws = arg;
    const struct websocket_handler *handler = ws->handler;
    handler->on_close(handler->self, ws, ws->code, ws->http_status, ws->reason);
    loop_member_remove(&ws->member);
    if (ws->server != NULL) http_server_socket_removed(ws->server, &ws->server_node);
    loop_task_cancel(&ws->task);
    websocket_decoder_free(&ws->decoder);
    bytes_buffer_free(&ws->early);
    bytes_buffer_free(&ws->request);
    free(ws);
}

/* Detaches from the connection and schedules on_close. The connection must already be closing or closed. */
static void mark_closed(struct websocket *ws, unsigned code, const char *reason)
{
    if (ws->state == WS_CLOSED) return;
    ws->state = WS_CLOSED;
    ws->code = code;
    if (ws->reason[0] == '\0' && reason != NULL) snprintf(ws->reason, sizeof ws->reason, "%s", reason);
    if (ws->connection != NULL) connection_detach(ws->connection);
    ws->connection = NULL;
    loop_task_cancel(&ws->task);
    loop_task_init(&ws->task, report_closed, ws);
    loop_task_post(ws->loop, &ws->task);
}

static void send_frame(struct websocket *ws, enum websocket_opcode opcode, struct text payload)
{
    OWNED(bytes_buffer) frame = {0};
    uint64_t random = ws->is_client ? rng_next(&ws->loop->rng) : 0;
    uint8_t mask[4];
    memcpy(mask, &random, sizeof mask);
    websocket_encode(&frame, opcode, payload, ws->is_client ? mask : NULL);
    connection_write_soon(ws->connection, frame.data, frame.length);
}

static void send_close(struct websocket *ws, unsigned code, const char *reason)
{
    char payload[WEBSOCKET_CONTROL_BYTES_MAX];
    size_t length = code == 1005 ? 0 : websocket_encode_close(payload, code, reason);
    send_frame(ws, WEBSOCKET_CLOSE, text_slice(payload, length));
}

static void flush_and_close(struct websocket *ws, unsigned code, const char *reason)
{
    connection_finish(ws->connection, FLUSH_MS);
    mark_closed(ws, code, reason);
}

/* ---- Input ---- */
static void on_peer_close(struct websocket *ws)
{
    struct websocket_decoder *d = &ws->decoder;
    if (ws->state == WS_OPEN && d->control_length > 2)
        snprintf(ws->reason, sizeof ws->reason, "%.*s", (int)(d->control_length - 2), (const char *)d->control + 2);
    /* The side that closed first determines the close code. */
    unsigned code = ws->state == WS_OPEN ? d->close_code : ws->code;
    if (ws->state == WS_OPEN) send_close(ws, d->close_code, "");
    flush_and_close(ws, code, "closed by peer");
}

static void on_ping(struct websocket *ws)
{
    /* Skip pongs if the peer floods pings without reading. RFC 6455, section 5.5.3 allows this. */
    if (connection_unsent_bytes(ws->connection) > PONGS_UNSENT_BYTES_MAX || ws->state != WS_OPEN) return;
    send_frame(ws, WEBSOCKET_PONG, text_slice((const char *)ws->decoder.control, ws->decoder.control_length));
}

static void process_input(struct websocket *ws, struct bytes data)
{
    while (data.length > 0 && ws->state != WS_CLOSED) {
        switch (websocket_decode(&ws->decoder, &data)) {
        case WEBSOCKET_FOUND_NOTHING:
        case WEBSOCKET_FOUND_PONG: break;
        case WEBSOCKET_FOUND_MESSAGE:
            if (ws->state == WS_OPEN)
                ws->handler->on_message(ws->handler->self, ws,
                                        text_slice((const char *)ws->decoder.message.data, ws->decoder.message.length));
            break;
        case WEBSOCKET_FOUND_PING: on_ping(ws); break;
        case WEBSOCKET_FOUND_CLOSE: on_peer_close(ws); break;
        case WEBSOCKET_FOUND_ERROR:
            if (ws->state == WS_OPEN) send_close(ws, ws->decoder.close_code, ws->decoder.error);
            flush_and_close(ws, ws->decoder.close_code, ws->decoder.error);
            break;
        }
    }
}

/* ---- Handshake ---- */
bool websocket_is_handshake(const struct http_request *request)
{
    const struct http_head *head = &request->head;
    const char *path = request->connection->server->handler->websocket_path,
               *version = http_head_value(head, "sec-websocket-version");
    return path != NULL && text_is(request->path, path) && head->method == HTTP_GET && !head->is_http_1_0 &&
           head->length == 0 && http_tunnel_is_requested(request, "websocket") && version != NULL &&
           strcmp(version, "13") == 0 && websocket_is_key(http_head_value(head, "sec-websocket-key"));
}

static void fail_handshake(struct websocket *ws, unsigned status, const char *reason)
{
    ws->http_status = status;
    connection_abort(ws->connection);
    mark_closed(ws, 1006, reason);
}

static void on_handshake_data(struct websocket *ws)
{
    struct http_head head;
    size_t length;
    if (!http_head_try_read_response(&ws->early, &ws->scanned, &head, &length)) return;
    const char *problem = websocket_response_problem(&head, ws->accept);
    if (problem != NULL) {
        fail_handshake(ws, head.status, problem);
    } else {
        ws->state = WS_OPEN;
        connection_set_deadline(ws->connection, 0);
        snprintf(ws->peer, sizeof ws->peer, "%s", ws->connection->peer);
        snprintf(ws->local, sizeof ws->local, "%s", ws->connection->local);
        OWNED(bytes_buffer) early = ws->early;
        ws->early = (struct bytes_buffer){0};
        if (ws->handler->on_open != NULL) ws->handler->on_open(ws->handler->self, ws);
        process_input(ws, bytes_of(early.data + length, early.length - length));
    }
}

/* ---- Connection callbacks ---- */
static void on_data(void *self, struct bytes data)
{
    struct websocket *ws = self;
    if (ws->is_started && ws->state != WS_HANDSHAKE) {
        process_input(ws, data);
        return;
    }
    bytes_buffer_append(&ws->early, data.data, data.length);
    if (ws->is_client) on_handshake_data(ws);
}

/* Both sides can send at any time, so reading must continue while output is blocked. Reading pauses only if TLS replies
 * triggered by the peer grow the output far beyond the message queue limit. */
static void configure_buffers(struct connection *connection)
{
    connection_limit_send_buffer(connection, KERNEL_BYTES_MAX);
    connection->duplex_bytes_max = 2 * (size_t)LIMIT_WS_QUEUE_BYTES_MAX;
}

static void on_connected(void *self)
{
    struct websocket *ws = self;
    configure_buffers(ws->connection);
    connection_write(ws->connection, ws->request.data, ws->request.length);
    bytes_buffer_free(&ws->request);
}

static void on_deadline(void *self)
{
    struct websocket *ws = self;
    if (ws->state == WS_HANDSHAKE) {
        fail_handshake(ws, 0, ws->connection->was_open ? "no response to the handshake" : "cannot connect");
        return;
    }
    connection_finish(ws->connection, FLUSH_MS); /* The peer did not respond to the Close frame. */
    mark_closed(ws, ws->code, NULL);
}

static void on_closed(void *self)
{
    struct websocket *ws = self;
    bool was_open = ws->connection->was_open;
    ws->connection = NULL;
    const char *reason = ws->state == WS_HANDSHAKE && !was_open ? "cannot connect" : "connection lost";
    mark_closed(ws, ws->state == WS_CLOSING ? ws->code : 1006, reason);
}

static const struct connection_events socket_events = {
    .on_open = on_connected,
    .on_data = on_data,
    .on_deadline = on_deadline,
    .on_closed = on_closed,
};

static void on_loop_stop(struct loop_member *member)
{
    websocket_close(container_of(member, struct websocket, member), 1001, "going away");
}

static struct websocket *new_socket(struct net_loop *loop, const struct websocket_handler *handler, bool is_client)
{
    struct websocket *ws = mem_zalloc(sizeof *ws);
    ws->loop = loop;
    ws->handler = handler;
    ws->is_client = is_client;
    ws->decoder.expects_mask = !is_client;
    ws->decoder.message_bytes_max = LIMIT_WS_MESSAGE_BYTES_MAX;
    list_init(&ws->server_node);
    loop_member_add(loop, &ws->member, on_loop_stop);
    return ws;
}

/* ---- Server side ---- */
static void start(void *arg)
{
    struct websocket *ws = arg;
    OWNED(bytes_buffer) early = ws->early;
    ws->early = (struct bytes_buffer){0};
    ws->is_started = true;
    if (early.length > 0) process_input(ws, bytes_buffer_view(&early));
}

struct websocket *websocket_accept(struct http_server *server, struct http_connection *hc,
                                   const struct websocket_handler *handler)
{
    struct websocket *ws = new_socket(server->loop, handler, false);
    ws->state = WS_OPEN;
    websocket_make_accept(http_head_value(&hc->request->head, "sec-websocket-key"), ws->accept);
    ws->server = server;
    /* Register the socket before releasing the HTTP connection, so that a closing server never sees a count of 0. */
    http_server_socket_added(server, &ws->server_node);
    ws->connection = http_connection_release(hc, &socket_events, ws, &ws->early);
    configure_buffers(ws->connection);
    snprintf(ws->peer, sizeof ws->peer, "%s", ws->connection->peer);
    snprintf(ws->local, sizeof ws->local, "%s", ws->connection->local);
    char response[192];
    int length = snprintf(response, sizeof response,
                          "HTTP/1.1 101 Switching Protocols\r\nupgrade: websocket\r\nconnection: Upgrade\r\n"
                          "sec-websocket-accept: %s\r\n\r\n",
                          ws->accept);
    connection_write(ws->connection, response, (size_t)length);
    loop_task_init(&ws->task, start, ws);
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
    struct websocket *ws = new_socket(loop, handler, true);
    ws->is_started = true;
    struct websocket_request request = {url.authority, url.target, headers, headers_count};
    websocket_request_write(&ws->request, &request, &loop->rng, ws->accept);
    loop_task_init(&ws->task, report_closed, ws);
    ws->connection = connection_new(loop, &socket_events, ws);
    connection_set_deadline(ws->connection, timeout_ms);
    connection_dial(ws->connection, url.host, url.port, url.is_tls);
    *out = ws;
    return 0;
}

/* ---- Operations on an open socket ---- */
/* True if output is queued and the peer has acknowledged nothing within the stall timeout. Progress is detected as a
 * change in the kernel's count of unacknowledged bytes. */
static bool is_stalled(struct websocket *ws)
{
    if (ws->stall_timeout_ms == 0 || connection_unsent_bytes(ws->connection) == 0) {
        ws->stalled_since_ms = 0;
        return false;
    }
    uint64_t now_ms = uv_now(&ws->loop->uv), bytes = connection_unacknowledged_bytes(ws->connection);
    if (ws->stalled_since_ms == 0 || bytes != ws->stalled_bytes) {
        ws->stalled_since_ms = now_ms;
        ws->stalled_bytes = bytes;
    }
    return now_ms - ws->stalled_since_ms >= ws->stall_timeout_ms;
}

static int send_message(struct websocket *ws, struct text message, size_t exempt_bytes)
{
    if (ws->state != WS_OPEN) return ERR_CLOSED;
    if (message.length > LIMIT_WS_MESSAGE_BYTES_MAX) return ERR_TOO_BIG;
    size_t unsent = connection_unsent_bytes(ws->connection);
    exempt_bytes += ws->exempt_bytes < unsent ? ws->exempt_bytes : unsent;
    if (unsent + message.length > LIMIT_WS_QUEUE_BYTES_MAX + exempt_bytes || is_stalled(ws)) return ERR_FULL;
    ws->exempt_bytes = exempt_bytes;
    /* The peer's heartbeats must still be read while a large queue drains. */
    ws->connection->duplex_bytes_max = 2 * (size_t)LIMIT_WS_QUEUE_BYTES_MAX + exempt_bytes;
    send_frame(ws, WEBSOCKET_TEXT, message);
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
    if (ws->state == WS_HANDSHAKE) fail_handshake(ws, 0, reason);
    if (ws->state != WS_OPEN) return;
    send_close(ws, code, reason);
    ws->state = WS_CLOSING;
    ws->code = code;
    snprintf(ws->reason, sizeof ws->reason, "%s", reason == NULL ? "" : reason);
    connection_set_deadline(ws->connection, CLOSE_WAIT_MS);
}

void websocket_abort(struct websocket *ws)
{
    if (ws->state == WS_CLOSED) return;
    connection_abort(ws->connection);
    mark_closed(ws, 1006, "aborted");
}

void websocket_set_stall_timeout(struct websocket *ws, uint32_t stalled_ms_max)
{
    ws->stall_timeout_ms = stalled_ms_max;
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
    return ws->connection == NULL ? 0 : connection_unsent_bytes(ws->connection);
}
