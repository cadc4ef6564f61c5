/* The formats that every build has: "json", "value" and "bytes". */
#include "common/codec/output.h"
#include "common/json/scan.h"
#include "common/json/value.h"

_Static_assert((int)CODEC_TOO_LARGE == (int)SCAN_TOO_LARGE, "enum codec_status must extend enum scan_status");

static struct text without_byte_order_mark(struct bytes payload)
{
    return text_without_mark(text_slice((const char *)payload.data, payload.length));
}

/* Only compressed JSON comes here. The engine scans other JSON in place. */
static void decode_json(void *self, const struct codec_input *in, struct codec_output *out)
{
    (void)self;
    struct scan_value value;
    struct text source = without_byte_order_mark(in->payload);
    enum scan_status status = scan_document(source, &value);
    if (status == SCAN_OK) {
        codec_put(out, text_trim(source));
        if (!codec_add_objects(out, 0)) status = SCAN_NOT_OBJECT;
    }
    if (status != SCAN_OK) codec_reject(out, (enum codec_status)status, "the error is in the decompressed payload");
}

/* A payload that is not valid JSON becomes a string, without the line ends that follow it. */
static void decode_value(void *self, const struct codec_input *in, struct codec_output *out)
{
    (void)self;
    struct scan_value value;
    struct text source = without_byte_order_mark(in->payload);
    enum scan_status status = scan_document(source, &value);
    if (status != SCAN_OK && status != SCAN_MALFORMED) {
        codec_reject(out, (enum codec_status)status, "%s",
                     status == SCAN_NOT_UTF8 ? "use `format: \"bytes\"` for binary payloads" : "");
        return;
    }
    codec_put(out, TEXT("{\"value\":"));
    if (status == SCAN_OK)
        codec_put(out, text_trim(source));
    else
        json_append_text(&out->json, in->is_legacy ? source : codec_without_line_end(source));
    codec_put(out, TEXT("}"));
    codec_add_event(out, 0, in->payload);
}

static void decode_bytes(void *self, const struct codec_input *in, struct codec_output *out)
{
    (void)self;
    if (in->payload.length > LIMIT_EXPRESSION_ELEMENTS_MAX) {
        codec_reject(out, CODEC_TOO_LARGE, "`format: \"bytes\"` accepts up to %u bytes", LIMIT_EXPRESSION_ELEMENTS_MAX);
        return;
    }
    codec_put(out, TEXT("{\"value\":"));
    codec_put_bytes(out, in->payload);
    codec_put(out, TEXT("}"));
    codec_add_event(out, 0, in->payload);
}

static bool encode_bytes(const struct codec_event *event, struct text_builder *out, struct text_builder *why)
{
    bool is_valid = text_starts_with(event->json, "[");
    struct scan_cursor cursor = is_valid ? scan_cursor_of(event->json) : (struct scan_cursor){0};
    for (struct scan_value element; is_valid && scan_next_element(&cursor, &element);) {
        uint64_t byte = 0;
        is_valid = element.kind == SCAN_NUMBER && text_parse_u64(element.text, UINT8_MAX, &byte) == 0;
        text_append_char(out, (char)byte);
    }
    if (!is_valid) text_append_cstr(why, "the payload is not an array of ints from 0 to 255");
    return is_valid;
}

const struct codec_ops codec_json = {.decode = decode_json};
const struct codec_ops codec_value = {.decode = decode_value};
const struct codec_ops codec_bytes = {
    .decode = decode_bytes, .encode = encode_bytes, .content_type = "application/octet-stream"};
