/* Fuzzes the HTTP header parser. It must either reject the input with a status and an error code, or return slices that
 * lie within the input. The decoded body must not depend on how the input is split.
 *
 * The first byte selects request or response parsing. It also sets the length of an initial partial read. */
#include <stdlib.h>

#include "common/base/mem.h"
#include "common/net/http_body.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void check_within(const char *start, size_t length, const char *slice, size_t slice_length)
{
    INVARIANT(slice >= start && slice + slice_length <= start + length);
}

static void check_head(const struct http_head *head, const char *copy, size_t length, bool is_request)
{
    /* An absolute URL without a path yields a constant "/", which is not part of the input. */
    bool is_root = is_request && text_is(head->target, "/");
    if (is_request && !is_root) check_within(copy, length, head->target.data, head->target.length);
    if (!is_request) INVARIANT(head->status >= 100 && head->status <= 999);
    INVARIANT(head->headers_count <= LIMIT_HEADERS_COUNT_MAX);
    for (size_t i = 0; i < head->headers_count; i++) {
        const struct http_header *header = &head->headers[i];
        check_within(copy, length, header->name, strlen(header->name));
        check_within(copy, length, header->value, strlen(header->value));
        for (const char *at = header->name; *at != '\0'; at++)
            INVARIANT(*at > ' ' && *at < 0x7f && !(*at >= 'A' && *at <= 'Z'));
        INVARIANT(http_head_value(head, header->name) != NULL);
    }
    if (is_request) INVARIANT(!head->has_transfer_coding || (head->is_chunked && !head->has_length));
}

static void decode_target(struct text target)
{
    struct arena arena = {0};
    struct text decoded;
    if (http_decode(&arena, target, true, &decoded)) INVARIANT(decoded.length <= target.length);
    arena_free(&arena);
}

static enum http_body_result decode_body(const struct http_head *head, struct text rest, size_t piece_bytes,
                                         struct bytes_buffer *out)
{
    OWNED(bytes_buffer) in = {0};
    struct http_body body = http_body_of(head);
    enum http_body_result result = http_body_read(&body, &in, out);
    for (size_t at = 0; at < rest.length && result == HTTP_BODY_INCOMPLETE; at += piece_bytes) {
        bytes_buffer_append(&in, rest.data + at, rest.length - at < piece_bytes ? rest.length - at : piece_bytes);
        result = http_body_read(&body, &in, out);
    }
    return result;
}

static void check_body(const struct http_head *head, struct text rest)
{
    OWNED(bytes_buffer) whole = {0}, pieces = {0};
    INVARIANT(decode_body(head, rest, rest.length, &whole) == decode_body(head, rest, 1, &pieces));
    INVARIANT(whole.length == pieces.length && whole.length <= rest.length);
    INVARIANT(whole.length == 0 || memcmp(whole.data, pieces.data, whole.length) == 0);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (size < 2) return 0;
    bool is_request = (data[0] & 1) != 0;
    struct text bytes = text_slice((const char *)data + 1, size - 1);
    struct http_problem why = {0};
    size_t first = data[0] < bytes.length ? data[0] : bytes.length, scanned = 0, full_scanned = 0;
    size_t early = http_head_end(text_slice(bytes.data, first), &scanned);
    size_t length = http_head_end(bytes, &full_scanned);
    if (early != 0)
        INVARIANT(early == length);
    else
        INVARIANT(http_head_end(bytes, &scanned) == length);
    if (length == 0 && http_head_is_over_limit(bytes, &why)) INVARIANT(why.status >= 400 && why.code != NULL);
    if (length == 0 || length == HTTP_HEAD_MALFORMED) return 0;
    char *copy = mem_alloc(length);
    struct http_head *head = mem_zalloc(sizeof *head);
    memcpy(copy, bytes.data, length);
    bool is_ok = is_request ? http_head_read_request(copy, length, head, &why)
                            : http_head_read_response(copy, length, head, &why);
    if (is_ok)
        check_head(head, copy, length, is_request);
    else
        INVARIANT(why.status >= 400 && why.code != NULL && why.text != NULL);
    if (is_ok && is_request) decode_target(head->target);
    if (is_ok) check_body(head, text_slice(bytes.data + length, bytes.length - length));
    free(copy);
    free(head);
    return 0;
}
