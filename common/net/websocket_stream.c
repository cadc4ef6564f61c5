/* Implements a byte stream on the WebSocket handshake and frame codec. */
#include "common/net/websocket_stream.h"

#include <stdio.h>

#include "common/base/mem.h"
#include "common/net/websocket_frame.h"
#include "common/net/websocket_handshake.h"

#define FRAME_BYTES_MAX 16384u /* Servers and proxies commonly refuse frames above 32 or 64 KiB. */

struct websocket_stream {
    struct rng rng; /* Generates the handshake key and the masks. */
    bool is_open;
    char accept[WEBSOCKET_ACCEPT_BYTES];
    struct bytes_buffer response; /* The incomplete handshake response. */
    size_t scanned;
    struct websocket_decoder decoder;
    struct bytes_buffer pending; /* The handshake request or one control frame. */
    int error; /* 0 until the stream has ended. */
    char reason[160];
};

struct websocket_stream *websocket_stream_create(const char *authority, const char *target, const char *protocol)
{
    struct websocket_stream *stream = mem_zalloc(sizeof *stream);
    struct http_header header = {.name = "sec-websocket-protocol", .value = protocol};
    rng_init(&stream->rng, rng_seed_from_system());
    websocket_request_write(&stream->pending, &(struct websocket_request){authority, target, &header, 1}, &stream->rng,
                            stream->accept);
    return stream;
}

void websocket_stream_free(struct websocket_stream *stream)
{
    if (stream == NULL) return;
    websocket_decoder_free(&stream->decoder);
    bytes_buffer_free(&stream->response);
    bytes_buffer_free(&stream->pending);
    free(stream);
}

bool websocket_stream_is_open(const struct websocket_stream *stream)
{
    return stream->is_open;
}

const char *websocket_stream_error(const struct websocket_stream *stream)
{
    return stream->reason;
}

/* ---- Sending ---- */

static void write_frame(struct websocket_stream *stream, enum websocket_opcode opcode, struct bytes payload,
                        struct bytes_buffer *wire)
{
    uint64_t mask = rng_next(&stream->rng);
    websocket_encode(wire, opcode, text_slice((const char *)payload.data, payload.length), (const uint8_t *)&mask);
}

/* Only the latest ping needs a response (RFC 6455, section 5.5.3), so a peer that never reads cannot fill memory. */
static void respond(struct websocket_stream *stream, enum websocket_opcode opcode, struct bytes payload)
{
    stream->pending.length = 0;
    write_frame(stream, opcode, payload, &stream->pending);
}

void websocket_stream_write(struct websocket_stream *stream, struct bytes_buffer *data, struct bytes_buffer *wire)
{
    if (stream->pending.length > 0) bytes_buffer_append(wire, stream->pending.data, stream->pending.length);
    stream->pending.length = 0;
    if (!stream->is_open || stream->error != 0) return;
    for (size_t at = 0; at < data->length; at += FRAME_BYTES_MAX) {
        size_t length = data->length - at < FRAME_BYTES_MAX ? data->length - at : FRAME_BYTES_MAX;
        write_frame(stream, WEBSOCKET_BINARY, bytes_of(data->data + at, length), wire);
    }
    data->length = 0;
}

/* ---- Receiving ---- */

/* Returns the bytes of `wire` that follow the response. */
static struct bytes receive_response(struct websocket_stream *stream, struct bytes wire)
{
    struct http_head head;
    size_t length, before = stream->response.length;
    bytes_buffer_append(&stream->response, wire.data, wire.length);
    if (!http_head_try_read_response(&stream->response, &stream->scanned, &head, &length)) return bytes_of(NULL, 0);
    const char *problem = websocket_response_problem(&head, stream->accept);
    bytes_buffer_free(&stream->response);
    stream->is_open = problem == NULL;
    if (stream->is_open) return bytes_of(wire.data + (length - before), wire.length - (length - before));
    char status[32] = "";
    if (head.status != 0) (void)snprintf(status, sizeof status, " (HTTP %u)", head.status);
    (void)snprintf(stream->reason, sizeof stream->reason, "WebSocket: %s%s; check the scheme, port and path", problem,
                   status);
    stream->error = ERR_PROTOCOL;
    return bytes_of(NULL, 0);
}

static void receive_frames(struct websocket_stream *stream, struct bytes *wire)
{
    struct websocket_decoder *d = &stream->decoder;
    char close[WEBSOCKET_CONTROL_BYTES_MAX];
    switch (websocket_decode(d, wire)) {
    case WEBSOCKET_FOUND_NOTHING:
    case WEBSOCKET_FOUND_PONG: return;
    case WEBSOCKET_FOUND_PING: respond(stream, WEBSOCKET_PONG, bytes_of(d->control, d->control_length)); return;
    case WEBSOCKET_FOUND_CLOSE:
        respond(stream, WEBSOCKET_CLOSE, bytes_of(d->control, d->control_length));
        (void)snprintf(stream->reason, sizeof stream->reason, "connection closed by peer (WebSocket code %u)",
                       d->close_code);
        stream->error = ERR_CLOSED;
        return;
    case WEBSOCKET_FOUND_ERROR:
        respond(stream, WEBSOCKET_CLOSE, bytes_of(close, websocket_encode_close(close, d->close_code, d->error)));
        (void)snprintf(stream->reason, sizeof stream->reason, "WebSocket protocol error: %s", d->error);
        stream->error = ERR_PROTOCOL;
        return;
    }
}

int websocket_stream_receive(struct websocket_stream *stream, struct bytes wire, struct bytes *data)
{
    stream->decoder.message.length = 0;
    if (!stream->is_open && stream->error == 0) wire = receive_response(stream, wire);
    while (wire.length > 0 && stream->error == 0) receive_frames(stream, &wire);
    *data = bytes_buffer_view(&stream->decoder.message);
    return stream->error;
}
