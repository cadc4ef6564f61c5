/* Reads and writes binary payloads as text. */
#include "common/base/payload_text.h"

#include "common/base/base64.h"
#include "common/base/utf8.h"

bool payload_is_text(struct text payload)
{
    for (size_t i = 0; i < payload.length; i++)
        if ((uint8_t)payload.data[i] < ' ' && memchr("\t\n\r", payload.data[i], 3) == NULL) return false;
    return text_is_utf8(payload);
}

static bool has_prefix(struct text payload)
{
    return payload.length > 0 && payload.data[0] != '{' &&
           (text_starts_with(payload, "hex:") || text_starts_with(payload, "base64:"));
}

void payload_text_append(struct text_builder *out, struct text payload)
{
    if (payload_is_text(payload) && !has_prefix(payload)) {
        text_append(out, payload);
        return;
    }
    text_append_cstr(out, "base64:");
    base64_append(out, bytes_of(payload.data, payload.length));
}

/* Spaces may separate the bytes. */
static bool read_hex(struct text digits, struct bytes_buffer *out)
{
    while ((digits = text_trim(digits)).length >= 2) {
        int high = hex_value(digits.data[0]), low = hex_value(digits.data[1]);
        if (high < 0 || low < 0) return false;
        bytes_buffer_append(out, &(uint8_t){(uint8_t)(high * 16 + low)}, 1);
        digits = text_slice(digits.data + 2, digits.length - 2);
    }
    return digits.length == 0;
}

bool payload_text_decode(struct text *payload, struct arena *arena)
{
    if (!has_prefix(*payload)) return true;
    OWNED(bytes_buffer) decoded = {0};
    struct text encoding, rest;
    (void)text_cut(*payload, ':', &encoding, &rest);
    if (text_is(encoding, "hex") ? !read_hex(rest, &decoded) : base64_read(text_trim(rest), &decoded) != 0)
        return false;
    *payload = arena_text(arena, text_slice((const char *)decoded.data, decoded.length));
    return true;
}
