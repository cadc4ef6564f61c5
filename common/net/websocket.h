/* WebSocket connections (RFC 6455), created by http_upgrade or websocket_connect. All functions and callbacks run on
 * the loop's thread.
 *
 * Only text messages up to LIMIT_WS_MESSAGE_BYTES_MAX are supported. A binary message closes the socket with code 1003,
 * and an oversized message with code 1009. */
#pragma once

#include "common/base/text.h"
#include "common/net/loop.h"

struct websocket;
struct http_header;

struct websocket_handler { /* Borrowed until on_close has run. */
    void *self;
    void (*on_open)(void *self, struct websocket *socket); /* Called for client sockets only. May be NULL. */
    /* `message` is valid only during the callback. */
    void (*on_message)(void *self, struct websocket *socket, struct text message);
    /* The final callback, after which the socket is freed. `code` is the close code, or 1006 for an abnormal close.
     * Also called if connecting fails. `http_status` is then the status of the handshake response, or 0 if none
     * arrived. */
    void (*on_close)(void *self, struct websocket *socket, unsigned code, unsigned http_status, const char *reason);
};

/* Connects asynchronously to a ws:// or wss:// URL. Returns ERR_INVALID for a bad URL, or ERR_CLOSED if the loop is
 * stopping. After a successful return, on_close is always called eventually. */
MUST_CHECK int websocket_connect(struct websocket **out, struct net_loop *loop, const char *url,
                                 const struct http_header *headers, size_t headers_count, uint32_t timeout_ms,
                                 const struct websocket_handler *handler);
/* Queues a copy of the message. Errors:
 * - ERR_FULL: the queue would exceed LIMIT_WS_QUEUE_BYTES_MAX, or the stall timeout has expired. The caller should
 *   close the socket.
 * - ERR_TOO_BIG: the message exceeds LIMIT_WS_MESSAGE_BYTES_MAX.
 * - ERR_CLOSED: the socket is not open. */
MUST_CHECK int websocket_send(struct websocket *socket, struct text message);
/* Like websocket_send, but the message does not count against the queue limit. The caller must bound such messages by
 * waiting for the queue to drain before each batch. */
MUST_CHECK int websocket_send_exempt(struct websocket *socket, struct text message);
/* Makes websocket_send fail once the peer has stopped reading (TCP zero window) for this long. A stall is detected only
 * when sending. The default of 0 disables the check. */
void websocket_set_stall_timeout(struct websocket *socket, uint32_t stalled_ms_max);
/* Sends the queued messages and a Close frame, then waits up to 350 ms for the peer's Close frame. on_close is called
 * asynchronously with `code` within 500 ms. */
void websocket_close(struct websocket *socket, unsigned code, const char *reason);
/* Closes the socket without sending queued data. on_close is called asynchronously. */
void websocket_abort(struct websocket *socket);
int websocket_close_cause(const struct websocket *socket); /* In on_close: ERR_LOOKUP_TIMEOUT, or 0 for other causes. */
const char *websocket_peer(const struct websocket *socket); /* Returns the remote IP address. */
const char *websocket_local_address(const struct websocket *socket); /* Returns the local IP address. */
size_t websocket_unsent_bytes(const struct websocket *socket);
