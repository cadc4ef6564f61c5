/* Fuzzes the line protocol in both directions. The input is decoded as lines, and is also encoded if it is JSON. Every
 * encoded event must be exactly one line, which decodes to the same tag and time. */
#include "common/codec/decoder.h"
#include "common/json/scan.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static struct text json_of(const struct codec_output *out, uint32_t index)
{
    return text_slice(out->json.data + out->items[index].offset, out->items[index].length);
}

static void check_round_trip(struct decoder *decoder, struct text json)
{
    OWNED(text_builder) line = {0}, why = {0}, scratch = {0}, path = {0};
    OWNED(codec_output) decoded = {0};
    struct scan_value measurement = scan_member(json, TEXT("_measurement")), tag = scan_member(json, TEXT("t"));
    struct codec_layout layout = {.tags = {&TEXT("t"), 1}, .integers = {&TEXT("i"), 1}};
    struct codec_event event = {.json = json,
                                .scratch = &scratch,
                                .path = &path,
                                .layout = &layout,
                                .measurement = measurement.kind == SCAN_MISSING ? TEXT("m") : measurement.text,
                                .time_ns = 42};
    if (!decoder->ops->encode(&event, &line, &why)) {
        INVARIANT(why.length > 0);
        return;
    }
    INVARIANT(memchr(line.data, '\n', line.length) == NULL);
    if (line.length > LIMIT_PAYLOAD_BYTES_MAX) return;
    decoder_run(decoder, (struct codec_input){.payload = bytes_of(line.data, line.length)}, &decoded);
    INVARIANT(decoded.count == 1 && decoded.items[0].status == CODEC_OK);
    INVARIANT(text_is(scan_member(json_of(&decoded, 0), TEXT("_time")).text, "42"));
    struct scan_value decoded_tag = scan_member(json_of(&decoded, 0), TEXT("t"));
    INVARIANT(tag.kind != SCAN_STRING || tag.text.length == 0 || scan_text_equal(&decoded_tag, tag.text));
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct codec_format format = {.type = codec_type_find(TEXT("influx"))};
    OWNED(text_builder) why = {0};
    OWNED(decoder) decoder = {0};
    OWNED(codec_output) out = {0};
    struct scan_value value;
    if (format.type->ops == NULL) return 0;
    INVARIANT(decoder_init(&decoder, &format, &why) == 0);
    decoder_run(&decoder, (struct codec_input){.payload = bytes_of(data, size)}, &out);
    for (uint32_t i = 0; i < out.count; i++) {
        if (out.items[i].status != CODEC_OK) continue;
        enum scan_status status = scan_document(json_of(&out, i), &value);
        INVARIANT(status == SCAN_OK || status == SCAN_TOO_LARGE);
        if (status == SCAN_OK) check_round_trip(&decoder, value.text);
    }
    if (scan_document(text_slice((const char *)data, size), &value) == SCAN_OK && value.kind == SCAN_OBJECT)
        check_round_trip(&decoder, value.text);
    return 0;
}
