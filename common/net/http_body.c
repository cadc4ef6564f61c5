/* Decodes HTTP message bodies. Lines of chunked encoding are parsed strictly, to prevent request smuggling. */
#include "common/net/http_body.h"

#include "common/base/utf8.h"

#define LINE_BYTES_MAX 1024u
#define SIZE_DIGITS_MAX 15u

struct http_body http_body_of(const struct http_head *head)
{
    if (head->is_chunked) return (struct http_body){.state = HTTP_BODY_CHUNK_SIZE};
    if (head->status != 0 && !head->has_length) return (struct http_body){.state = HTTP_BODY_UNTIL_CLOSE};
    return (struct http_body){.state = HTTP_BODY_LENGTH, .left = head->length};
}

/* Takes the next line, without its CR LF. A line must not contain other control characters than tabs. */
static enum http_body_result take_line(struct bytes *in, struct text *line)
{
    size_t length = 0;
    while (length < in->length && (in->data[length] >= ' ' || in->data[length] == '\t')) length++;
    if (length > LINE_BYTES_MAX || (length < in->length && in->data[length] != '\r')) return HTTP_BODY_INVALID;
    if (in->length - length < 2) return HTTP_BODY_INCOMPLETE;
    if (in->data[length + 1] != '\n') return HTTP_BODY_INVALID;
    *line = text_slice((const char *)in->data, length);
    *in = bytes_of(in->data + length + 2, in->length - length - 2);
    return HTTP_BODY_COMPLETE;
}

static bool parse_chunk_size(struct text line, uint64_t *out)
{
    uint64_t size = 0;
    size_t digits = 0;
    for (; digits < line.length && digits < SIZE_DIGITS_MAX && hex_value(line.data[digits]) >= 0; digits++)
        size = size * 16 + (uint64_t)hex_value(line.data[digits]);
    struct text extensions = text_trim(text_slice(line.data + digits, line.length - digits));
    *out = size;
    return digits > 0 && (extensions.length == 0 || extensions.data[0] == ';');
}

static enum http_body_result read_line(struct http_body *body, struct text line)
{
    if (body->state == HTTP_BODY_TRAILER) return line.length == 0 ? HTTP_BODY_COMPLETE : HTTP_BODY_INCOMPLETE;
    if (body->state == HTTP_BODY_CHUNK_END) {
        body->state = HTTP_BODY_CHUNK_SIZE;
        return line.length == 0 ? HTTP_BODY_INCOMPLETE : HTTP_BODY_INVALID;
    }
    if (!parse_chunk_size(line, &body->left)) return HTTP_BODY_INVALID;
    body->state = body->left == 0 ? HTTP_BODY_TRAILER : HTTP_BODY_CHUNK_DATA;
    return HTTP_BODY_INCOMPLETE;
}

static void move(struct bytes *in, uint64_t length_max, struct bytes_buffer *out)
{
    struct bytes content;
    if (bytes_cut(in, in->length < length_max ? in->length : (size_t)length_max, &content) && content.length > 0)
        bytes_buffer_append(out, content.data, content.length);
}

static enum http_body_result decode(struct http_body *body, struct bytes *in, struct bytes_buffer *out)
{
    enum http_body_result result = HTTP_BODY_INCOMPLETE;
    if (body->state == HTTP_BODY_UNTIL_CLOSE) move(in, UINT64_MAX, out);
    while (result == HTTP_BODY_INCOMPLETE && in->length > 0) {
        struct text line;
        if (body->state == HTTP_BODY_LENGTH || body->state == HTTP_BODY_CHUNK_DATA) {
            size_t before = in->length;
            move(in, body->left, out);
            body->left -= before - in->length;
            if (body->left > 0 || body->state == HTTP_BODY_LENGTH) break;
            body->state = HTTP_BODY_CHUNK_END;
        }
        result = take_line(in, &line);
        if (result != HTTP_BODY_COMPLETE) break;
        result = read_line(body, line);
    }
    return body->state == HTTP_BODY_LENGTH && body->left == 0 ? HTTP_BODY_COMPLETE : result;
}

enum http_body_result http_body_read(struct http_body *body, struct bytes_buffer *in, struct bytes_buffer *out)
{
    struct bytes rest = bytes_buffer_view(in);
    enum http_body_result result = decode(body, &rest, out);
    if (rest.length < in->length) bytes_buffer_consume(in, in->length - rest.length);
    return result;
}
