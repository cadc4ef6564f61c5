/* Strict parser for the head (start line and headers) of an HTTP/1.x message. It does no I/O and may be used on any
 * thread. Used by common/net and by HTTP sinks.
 *
 * To prevent request smuggling (RFC 9112, section 11.2), the parser rejects ambiguous input: bare line feeds, folded
 * lines, whitespace before a colon, duplicate Content-Length headers, and a request with both
 * Content-Length and Transfer-Encoding. */
#pragma once

#include <stdbool.h>

#include "common/base/arena.h"
#include "common/base/bytes.h"
#include "common/base/limits.h"
#include "common/base/text.h"
#include "common/net/http_server.h"

struct http_problem {
    unsigned status;
    const char *code; /* Error code from api_errors.def. */
    const char *text;
};

struct http_head { /* All strings point into the parsed buffer. */
    enum http_method method;
    struct text target; /* The undecoded path and query. Set for requests only. */
    unsigned status; /* Set for responses only. */
    bool is_http_1_0;
    bool keep_alive;
    bool has_length;
    bool has_transfer_coding;
    bool is_chunked; /* The body uses chunked encoding, the only supported transfer coding. */
    uint64_t length;
    size_t headers_count;
    struct http_header headers[LIMIT_HEADERS_COUNT_MAX];
};

#define HTTP_HEAD_MALFORMED SIZE_MAX
/* Returns the length of the head, including the final blank line. Returns 0 if the head is incomplete, or
 * HTTP_HEAD_MALFORMED if it contains a bare line feed. *scanned stores the search position between calls and must start
 * at 0. */
size_t http_head_end(struct text bytes, size_t *scanned);
/* True if an incomplete head already exceeds a size limit. */
bool http_head_is_over_limit(struct text bytes, struct http_problem *why);
/* These functions parse a head whose `length` was found by http_head_end. They modify `data` by lowercasing header
 * names and terminating strings. On invalid input they return false and fill *why. */
bool http_head_read_request(char *data, size_t length, struct http_head *out, struct http_problem *why);
bool http_head_read_response(char *data, size_t length, struct http_head *out, struct http_problem *why);
/* Finds and parses, in place, the response head at the start of `in`. Returns false if more data is needed. Otherwise
 * sets *length to the size of the head. out->status is 0 if the head is invalid or too large. */
bool http_head_try_read_response(struct bytes_buffer *in, size_t *scanned, struct http_head *out, size_t *length);
/* Returns the first value of a header, or NULL. */
const char *http_head_value(const struct http_head *head, const char *name);
/* True if any header called `name` has `token` in its comma-separated list. */
bool http_head_has_token(const struct http_head *head, const char *name, const char *token);
/* Percent-decodes `source` into the arena. Returns false on an invalid escape. */
bool http_decode(struct arena *arena, struct text source, bool plus_is_space, struct text *out);
const char *http_reason(unsigned status);
