/* Converts values to JSON and to plain text. */
#include "common/json/number.h"
#include "common/engine/value/value.h"
#include "common/engine/value/value_limits.h"

/* Returns the maximum nesting depth of valid JSON text. */
static uint32_t nesting_of(struct text json)
{
    uint32_t depth = 0, deepest = 0;
    bool is_string = false;
    for (size_t i = 0; i < json.length; i++) {
        char c = json.data[i];
        if (is_string && c == '\\')
            i++;
        else if (c == '"')
            is_string = !is_string;
        else if (!is_string && (c == '{' || c == '[') && ++depth > deepest)
            deepest = depth;
        else if (!is_string && (c == '}' || c == ']'))
            depth--;
    }
    return deepest;
}

static bool append_source(struct text_builder *out, struct text source, struct value_text_limits limits)
{
    if (source.length / 2 > limits.depth && nesting_of(source) > limits.depth) return false;
    size_t start = out->length;
    text_append(out, source); /* Reserves enough space. The compact form overwrites this copy. */
    out->length = start + scan_compact(source, out->data + start);
    out->data[out->length] = '\0';
    return true;
}

static bool append_array(struct text_builder *out, struct value v, struct value_text_limits limits)
{
    if (limits.depth-- == 0) return false;
    text_append_char(out, '[');
    for (uint32_t i = 0; i < v.count; i++) {
        if (i > 0) text_append_char(out, ',');
        if (!value_append_json(out, v.items[i], limits)) return false;
    }
    text_append_char(out, ']');
    return true;
}

static bool append_map(struct text_builder *out, struct value v, struct value_text_limits limits)
{
    if (limits.depth-- == 0) return false;
    text_append_char(out, '{');
    for (uint32_t i = 0; i < v.count; i++) {
        if (i > 0) text_append_char(out, ',');
        json_append_text(out, v.members[i].key);
        text_append_char(out, ':');
        if (!value_append_json(out, v.members[i].value, limits)) return false;
    }
    text_append_char(out, '}');
    return true;
}

static void append_time(struct text_builder *out, int64_t ms)
{
    char text[CLOCK_RFC3339_BYTES];
    clock_format_rfc3339(ms, text);
    text_append(out, text_slice(text, sizeof text - 1));
}

bool value_append_json(struct text_builder *out, struct value v, struct value_text_limits limits)
{
    if (out->length > limits.length) return false;
    switch ((enum value_kind)v.kind) {
    case VALUE_NULL: text_append(out, TEXT("null")); return true;
    case VALUE_UNSET: text_append(out, value_text(v)); return true;
    case VALUE_BOOL: text_append(out, v.boolean ? TEXT("true") : TEXT("false")); return true;
    case VALUE_INT:
    case VALUE_DURATION:
        out->length += number_format_i64(v.integer, text_builder_reserve(out, NUMBER_TEXT_BYTES));
        return true;
    case VALUE_UINT:
        out->length += number_format_u64(v.large, text_builder_reserve(out, NUMBER_TEXT_BYTES));
        return true;
    case VALUE_FLOAT:
        out->length += number_format_f64(v.number, text_builder_reserve(out, NUMBER_TEXT_BYTES));
        return true;
    case VALUE_STRING:
        if (v.is_source)
            json_append_plain(out, value_text(v));
        else
            json_append_text(out, value_text(v));
        return true;
    case VALUE_TIMESTAMP:
        text_append_char(out, '"');
        append_time(out, v.integer);
        text_append_char(out, '"');
        return true;
    case VALUE_ARRAY: return v.is_source ? append_source(out, v.source->text, limits) : append_array(out, v, limits);
    case VALUE_MAP: return v.is_source ? append_source(out, v.source->text, limits) : append_map(out, v, limits);
    }
    UNREACHABLE();
}

bool value_append_text(struct text_builder *out, struct value v, size_t length_max)
{
    struct value_text_limits limits = {.depth = 2 * VALUE_DEPTH_MAX, .length = length_max};
    if (v.kind == VALUE_TIMESTAMP) {
        append_time(out, v.integer);
        return out->length <= length_max;
    }
    if (v.kind != VALUE_STRING) return value_append_json(out, v, limits) && out->length <= length_max;
    if (out->length > length_max || v.count > length_max - out->length) return false;
    text_append(out, value_text(v));
    return true;
}

struct value value_string_copy(struct work *work, struct text source)
{
    if (source.length > LIMIT_EXPRESSION_BYTES_MAX) return value_string_too_long(work);
    char *copy = work_alloc(work, source.length + 1);
    if (copy == NULL) return value_null();
    if (source.length > 0) memcpy(copy, source.data, source.length);
    return value_string(text_slice(copy, source.length));
}
