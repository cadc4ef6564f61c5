/* Collects the events and rejections of one message. */
#include "common/codec/output.h"

#include <math.h>

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/json/number.h"
#include "common/json/scan.h"
#include "common/json/validate.h"

#define WRAPPER TEXT("{\"value\":")

void codec_output_free(struct codec_output *out)
{
    text_builder_free(&out->json);
    text_builder_free(&out->reply_topic);
    bytes_buffer_free(&out->reply);
    bytes_buffer_free(&out->scratch);
    free(out->items);
}

/* ---- Items ---- */
static void add_item(struct codec_output *out, enum codec_status status, size_t offset, size_t length, struct bytes raw)
{
    if (out->count == out->capacity) {
        out->capacity = 2 * out->capacity + 8;
        out->items = mem_realloc_array(out->items, out->capacity, sizeof *out->items);
    }
    out->items[out->count++] = (struct codec_item){status, (uint32_t)offset, (uint32_t)length, raw};
}

void codec_add_event(struct codec_output *out, size_t offset, struct bytes raw)
{
    add_item(out, CODEC_OK, offset, out->json.length - offset, raw);
}

bool codec_add_objects(struct codec_output *out, size_t offset)
{
    struct text json = text_slice(out->json.data + offset, out->json.length - offset);
    struct scan_value element;
    uint32_t count_before = out->count;
    if (json.data[0] == '{') {
        codec_add_event(out, offset, out->payload);
        return true;
    }
    if (json.data[0] != '[') return false;
    struct scan_cursor cursor = scan_cursor_of(json);
    while (!codec_is_full(out) && scan_next_element(&cursor, &element)) {
        if (element.kind != SCAN_OBJECT) {
            out->count = count_before;
            return false;
        }
        add_item(out, CODEC_OK, (size_t)(element.text.data - out->json.data), element.text.length, (struct bytes){0});
    }
    return true;
}

void codec_begin_document(struct codec_output *out)
{
    codec_put(out, WRAPPER);
}

void codec_end_document(struct codec_output *out)
{
    if (codec_add_objects(out, WRAPPER.length)) return;
    codec_put(out, TEXT("}"));
    codec_add_event(out, 0, out->payload);
}

PRINTF_LIKE(4, 0)
static void add_rejection(struct codec_output *out, enum codec_status status, struct bytes raw, const char *format,
                          va_list args)
{
    size_t offset = out->json.length;
    text_append_format_list(&out->json, format, args);
    add_item(out, status, offset, out->json.length - offset, raw);
    text_append_char(&out->json, '\0');
}

void codec_reject_part(struct codec_output *out, enum codec_status status, struct bytes raw, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    add_rejection(out, status, raw, format, args);
    va_end(args);
}

bool codec_reject(struct codec_output *out, enum codec_status status, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    out->json.length = out->count = out->extreme_floats = 0;
    add_rejection(out, status, out->payload, format, args);
    va_end(args);
    return false;
}

/* ---- JSON values ---- */
void codec_put_i64(struct codec_output *out, int64_t value)
{
    out->json.length += number_format_i64(value, text_builder_reserve(&out->json, NUMBER_TEXT_BYTES));
}

void codec_put_u64(struct codec_output *out, uint64_t value)
{
    if (value <= INT64_MAX)
        codec_put_i64(out, (int64_t)value);
    else
        text_append_u64(&out->json, value);
}

void codec_put_f64(struct codec_output *out, double value)
{
    bool is_extreme = value != 0 && (fabs(value) < 1e-11 || fabs(value) > 1e16);
    if (!isfinite(value) || (is_extreme && ++out->extreme_floats > CODEC_EXTREME_FLOATS_MAX))
        codec_put(out, TEXT("null"));
    else if (is_extreme && !isnormal(value)) /* The search for the shortest decimal would take ten times as long. */
        text_append_format(&out->json, "%.16e", value);
    else
        out->json.length += number_format_f64(value, text_builder_reserve(&out->json, NUMBER_TEXT_BYTES));
}

/* Copies up to 16 bytes with two overlapping loads. Returns false if they need escaping. */
static inline bool copy_short(char *to, const char *from, size_t length)
{
    char word[8];
    if (length >= 8) {
        memcpy(to, from, 8);
        memcpy(to + length - 8, from + length - 8, 8);
        return json_are_plain(from) && json_are_plain(from + length - 8);
    }
    if (length >= 4) {
        uint32_t head, tail;
        memcpy(&head, from, 4);
        memcpy(&tail, from + length - 4, 4);
        memcpy(to, &head, 4);
        memcpy(to + length - 4, &tail, 4);
        memcpy(word, &(uint64_t){(uint64_t)head << 32 | tail}, 8);
        return json_are_plain(word);
    }
    for (size_t i = 0; i < length; i++)
        if ((signed char)(to[i] = from[i]) < ' ' || from[i] == '"' || from[i] == '\\') return false;
    return true;
}

void codec_put_string(struct codec_output *out, struct bytes value)
{
    char *to = text_builder_reserve(&out->json, value.length + 2);
    if (value.length > 16 || !copy_short(to + 1, (const char *)value.data, value.length)) {
        json_append_text(&out->json, text_slice((const char *)value.data, value.length));
        return;
    }
    to[0] = to[value.length + 1] = '"';
    out->json.length += value.length + 2;
}

void codec_put_bytes(struct codec_output *out, struct bytes value)
{
    codec_put(out, TEXT("["));
    for (size_t i = 0; i < value.length; i++) {
        codec_put_i64(out, value.data[i]);
        codec_put(out, TEXT(","));
    }
    codec_put_end(out, ']');
}

void codec_put_time(struct codec_output *out, int64_t ms)
{
    char formatted[CLOCK_RFC3339_BYTES];
    if (ms < CLOCK_MS_MIN || ms > CLOCK_MS_MAX) {
        codec_put(out, TEXT("null"));
        return;
    }
    clock_format_rfc3339(ms, formatted);
    json_append_plain(&out->json, text_of(formatted));
}

void codec_put_seconds(struct codec_output *out, int64_t seconds, uint32_t nanos)
{
    bool is_valid = seconds >= CLOCK_MS_MIN / 1000 && seconds <= CLOCK_MS_MAX / 1000 && nanos < 1000000000;
    codec_put_time(out, is_valid ? seconds * 1000 + nanos / 1000000 : INT64_MAX);
}

bool codec_end_key(struct codec_output *out, size_t offset)
{
    char first = out->json.data[offset];
    if (UNLIKELY(first != '"')) {
        if (first == '[' || first == '{') return false;
        size_t length = out->json.length - offset;
        codec_put(out, TEXT("\"\""));
        memmove(out->json.data + offset + 1, out->json.data + offset, length);
        out->json.data[offset] = '"';
    }
    codec_put(out, TEXT(":"));
    return true;
}
