/* Incremental decoder for the body of an HTTP/1.1 request or response (RFC 9112, sections 6 and 7.1). It does no I/O.
 * Chunk extensions and trailers are discarded. Private to common/net. */
#pragma once

#include "common/net/http_head.h"

enum http_body_state {
    HTTP_BODY_LENGTH,
    HTTP_BODY_UNTIL_CLOSE, /* A response without a length. The caller detects its end. */
    HTTP_BODY_CHUNK_SIZE,
    HTTP_BODY_CHUNK_DATA,
    HTTP_BODY_CHUNK_END,
    HTTP_BODY_TRAILER,
};

struct http_body { /* A zeroed struct describes an empty body. */
    enum http_body_state state;
    uint64_t left; /* The bytes that are announced but have not arrived. Less than 2^63. */
};

enum http_body_result { HTTP_BODY_INCOMPLETE, HTTP_BODY_COMPLETE, HTTP_BODY_INVALID };

struct http_body http_body_of(const struct http_head *head);
/* Consumes the part of *in that belongs to the body, and appends its content to *out. Call this again only after
 * HTTP_BODY_INCOMPLETE. */
enum http_body_result http_body_read(struct http_body *body, struct bytes_buffer *in, struct bytes_buffer *out);
