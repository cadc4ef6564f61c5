/* The client's side of WebSocket framing (RFC 6455) for the byte stream that MQTT uses. Message boundaries are not
 * reported. Does no I/O. Private to common/net. */
#pragma once

#include <stdbool.h>

#include "common/base/bytes.h"
#include "common/base/text.h"

#define WEBSOCKET_CONTROL_BYTES_MAX 125u

enum websocket_opcode {
    WEBSOCKET_CONTINUATION = 0x0,
    WEBSOCKET_TEXT = 0x1,
    WEBSOCKET_BINARY = 0x2,
    WEBSOCKET_CLOSE = 0x8,
    WEBSOCKET_PING = 0x9,
    WEBSOCKET_PONG = 0xa,
};

enum websocket_found {
    WEBSOCKET_FOUND_NOTHING, /* More data is needed. */
    WEBSOCKET_FOUND_PING, /* The payload is in decoder->control. */
    WEBSOCKET_FOUND_PONG,
    /* The code is in decoder->close_code (1005 if absent). The reason starts at byte 2 of decoder->control. */
    WEBSOCKET_FOUND_CLOSE,
    /* A protocol error, described by decoder->close_code and decoder->error. The connection must be closed. */
    WEBSOCKET_FOUND_ERROR,
};

struct websocket_decoder { /* Starts zeroed. */
    uint8_t header[10];
    size_t header_length; /* Header bytes received so far. */
    bool has_header;
    bool is_final;
    enum websocket_opcode opcode;
    bool is_fragmented; /* A fragmented message is in progress. */
    uint64_t payload_left;
    struct bytes_buffer message; /* The payload of binary frames, as it arrives. The caller empties it. */
    uint8_t control[WEBSOCKET_CONTROL_BYTES_MAX];
    size_t control_length;
    unsigned close_code;
    const char *error;
};

/* Consumes *data until a control frame is complete, or the data runs out. Must not be called again after a
 * protocol error. */
enum websocket_found websocket_decode(struct websocket_decoder *decoder, struct bytes *data);
void websocket_decoder_free(struct websocket_decoder *decoder);
/* Appends one unfragmented frame. */
void websocket_encode(struct bytes_buffer *out, enum websocket_opcode opcode, struct text payload,
                      const uint8_t mask[4]);
/* Builds the payload of a Close frame and returns its length. The reason is truncated to fit. */
size_t websocket_encode_close(char out[WEBSOCKET_CONTROL_BYTES_MAX], unsigned code, const char *reason);
