/* The opening handshake of WebSocket (RFC 6455, section 4). Does no I/O. Private to common/net. */
#pragma once

#include "common/base/rng.h"
#include "common/net/http_head.h"

#define WEBSOCKET_ACCEPT_BYTES 29 /* 20 bytes in base64, plus the terminator. */

struct websocket_request {
    const char *authority; /* The value of the Host header. */
    const char *target; /* Path and query. The leading slash is optional. */
    const struct http_header *headers;
    size_t headers_count;
};

bool websocket_is_key(const char *key); /* True for a valid Sec-WebSocket-Key. Accepts NULL. */
/* Computes the Sec-WebSocket-Accept value for a valid key. */
void websocket_make_accept(const char *key, char out[WEBSOCKET_ACCEPT_BYTES]);
/* Appends a request with a random key, and sets `accept` to the value that the response must contain. */
void websocket_request_write(struct bytes_buffer *out, const struct websocket_request *request, struct rng *rng,
                             char accept[WEBSOCKET_ACCEPT_BYTES]);
/* Returns NULL if the response completes the handshake, otherwise a static description of the problem. If `accept`
 * is NULL, no response completes it. */
const char *websocket_response_problem(const struct http_head *head, const char *accept);
