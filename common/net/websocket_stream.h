/* A byte stream over the binary messages of a client WebSocket, as MQTT uses it (MQTT 5, section 6). Like tls.h, this
 * module works on memory buffers, and the caller does the socket I/O. Use each stream from one thread only. */
#pragma once

#include <stdbool.h>

#include "common/base/bytes.h"
#include "common/base/err.h"

struct websocket_stream;

/* Creates a stream whose first output is the handshake request. `authority` is the Host header, `target` is the path
 * and query, and `protocol` is the subprotocol. The strings are copied and must not contain control characters. */
struct websocket_stream *websocket_stream_create(const char *authority, const char *target, const char *protocol);
void websocket_stream_free(struct websocket_stream *stream); /* Accepts NULL. */
bool websocket_stream_is_open(const struct websocket_stream *stream); /* True once the handshake has succeeded. */
/* Processes bytes from the network and sets *data to their payload, which is valid until the next call. Returns
 * ERR_CLOSED after a Close frame, and ERR_PROTOCOL after a failed handshake or an invalid frame. *data then contains
 * the payload up to that point. Call websocket_stream_write afterwards, because a response may be due. */
MUST_CHECK int websocket_stream_receive(struct websocket_stream *stream, struct bytes wire, struct bytes *data);
/* Describes the error that websocket_stream_receive returned. The string belongs to the stream. */
const char *websocket_stream_error(const struct websocket_stream *stream);
/* Appends any pending request or control frame to *wire. If the stream is open, also frames and empties *data. */
void websocket_stream_write(struct websocket_stream *stream, struct bytes_buffer *data, struct bytes_buffer *wire);
