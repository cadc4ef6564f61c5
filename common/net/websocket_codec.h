/* The WebSocket protocol (RFC 6455) for text messages, implemented by libwebsockets. The library performs the opening
 * and closing handshakes, frames, masks and validates messages, and responds to pings.
 *
 * Like tls.h, this module works on memory buffers, and the caller does the network I/O. Each function appends its
 * output to *wire. Use a library and its codecs from one thread only. Private to common/net. */
#pragma once

#include "common/base/bytes.h"
#include "common/net/websocket_handshake.h"

#define WEBSOCKET_CODEC_DESCRIPTORS 2u /* File descriptors that each codec keeps open. */
#define WEBSOCKET_REASON_BYTES 128

struct websocket_library;
/* Returns NULL if the library cannot be initialized, for example because no file descriptor is available. */
struct websocket_library *websocket_library_open(uint32_t codecs_max);
void websocket_library_close(struct websocket_library *library); /* Free its codecs first. Accepts NULL. */

struct websocket_codec;
struct websocket_codec_status {
    bool is_open; /* The opening handshake has succeeded. */
    bool is_closed; /* No further input is processed. Send the remaining output and close the connection. */
    unsigned code; /* The close code of the side that closed first, 1005 if it sent none, or 0. */
    unsigned http_status; /* The status of a handshake response that the client has refused. */
    char reason[WEBSOCKET_REASON_BYTES]; /* May be "". */
};

/* These functions write the response to a valid handshake request, or a new request. They return NULL if descriptors
 * have run out. */
struct websocket_codec *websocket_codec_accept(struct websocket_library *library, const char *key,
                                               struct bytes_buffer *wire);
struct websocket_codec *websocket_codec_connect(struct websocket_library *library,
                                                const struct websocket_request *request, struct bytes_buffer *wire);
void websocket_codec_free(struct websocket_codec *codec); /* Accepts NULL. */
const struct websocket_codec_status *websocket_codec_status(const struct websocket_codec *codec);

/* Processes bytes from the network. A binary message closes the codec with code 1003, and a message above
 * LIMIT_WS_MESSAGE_BYTES_MAX with code 1009. */
void websocket_codec_receive(struct websocket_codec *codec, struct bytes data, struct bytes_buffer *wire);
/* Returns the next complete message, which is valid until this function or websocket_codec_receive is called again.
 * Returns false if there is none. */
bool websocket_codec_next(struct websocket_codec *codec, struct text *message);
/* These functions require an open codec. They do nothing once a Close frame has been sent or received. */
void websocket_codec_send(struct websocket_codec *codec, struct text message, struct bytes_buffer *wire);
void websocket_codec_close(struct websocket_codec *codec, unsigned code, const char *reason, struct bytes_buffer *wire);
