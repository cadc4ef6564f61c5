/* Writes compact JSON to a text_builder. The output round-trips through json_parse. */
#include <math.h>
#include <stdio.h>
#include <stdlib.h>

#include "common/base/clock.h"
#include "common/base/utf8.h"
#include "common/json/number.h"
#include "common/json/validate.h"
#include "common/json/value.h"

static void before_value(struct json_writer *w)
{
    if (w->needs_comma) text_append_char(w->out, ',');
    w->needs_comma = true;
}

static void begin(struct json_writer *w, char bracket)
{
    before_value(w);
    text_append_char(w->out, bracket);
    w->needs_comma = false;
}

static void end(struct json_writer *w, char bracket)
{
    text_append_char(w->out, bracket);
    w->needs_comma = true;
}

void json_begin_object(struct json_writer *w)
{
    begin(w, '{');
}

void json_end_object(struct json_writer *w)
{
    end(w, '}');
}

void json_begin_array(struct json_writer *w)
{
    begin(w, '[');
}

void json_end_array(struct json_writer *w)
{
    end(w, ']');
}

void json_put_key(struct json_writer *w, const char *key)
{
    json_put_cstr(w, key);
    text_append_char(w->out, ':');
    w->needs_comma = false;
}

void json_put_raw(struct json_writer *w, struct text json)
{
    before_value(w);
    text_append(w->out, json);
}

void json_put_null(struct json_writer *w)
{
    json_put_raw(w, TEXT("null"));
}

void json_put_bool(struct json_writer *w, bool value)
{
    json_put_raw(w, value ? TEXT("true") : TEXT("false"));
}

void json_put_u64(struct json_writer *w, uint64_t value)
{
    before_value(w);
    if (value > JSON_INTEGER_MAX) text_append_char(w->out, '"');
    text_append_u64(w->out, value);
    if (value > JSON_INTEGER_MAX) text_append_char(w->out, '"');
}

/* Formats with "%g" at the lowest precision that round-trips. */
static void format_by_search(double value, char out[NUMBER_TEXT_BYTES])
{
    for (int precision = 1; precision <= 17; precision++) {
        snprintf(out, NUMBER_TEXT_BYTES, "%.*g", precision, value);
        double back = strtod(out, NULL);
        if (!(back < value) && !(back > value)) break;
    }
}

void json_put_f64(struct json_writer *w, double value)
{
    char digits[NUMBER_TEXT_BYTES];
    if (!isfinite(value)) {
        json_put_null(w);
        return;
    }
    bool is_integer = !(floor(value) < value);
    if (value >= 0 && value <= (double)JSON_INTEGER_MAX && is_integer && !signbit(value)) {
        json_put_u64(w, (uint64_t)value);
        return;
    }
    /* Integers use "%.0f", because "%g" would write 100 as 1e+02. For fractions of at least 1e-4, number_format_f64
     * gives the same result as the "%g" search and is faster. */
    if (is_integer && fabs(value) <= (double)JSON_INTEGER_MAX)
        snprintf(digits, sizeof digits, "%.0f", value);
    else if (!is_integer && fabs(value) >= 1e-4)
        number_format_f64(value, digits);
    else
        format_by_search(value, digits);
    json_put_raw(w, text_of(digits));
}

/* ---- Strings ---- */
static void append_escaped(struct text_builder *out, unsigned char c)
{
    char buffer[8];
    text_append(out, text_escape_json(buffer, c));
}

/* Returns the length of the longest prefix that is valid UTF-8 and needs no escaping. */
static size_t plain_bytes(const char *at, const char *end_at)
{
    const char *begin_at = at;
    while (at < end_at) {
        while (end_at - at >= 8 && json_are_plain(at)) at += 8;
        if (at == end_at) break;
        unsigned char c = (unsigned char)*at;
        if (c < 0x20 || c == '"' || c == '\\') break;
        size_t bytes = utf8_length(at, end_at);
        if (bytes == 0) break;
        at += bytes;
    }
    return (size_t)(at - begin_at);
}

/* True if the string is ASCII and needs no escaping, which is the common case. The last eight-byte load may overlap the
 * previous load. */
static bool is_all_plain(struct text value)
{
    if (value.length < 8) {
        char padded[8] = {' ', ' ', ' ', ' ', ' ', ' ', ' ', ' '};
        for (size_t i = 0; i < value.length; i++) padded[i] = value.data[i];
        return json_are_plain(padded);
    }
    for (size_t i = 0; i + 8 < value.length; i += 8)
        if (!json_are_plain(value.data + i)) return false;
    return json_are_plain(value.data + value.length - 8);
}

void json_append_plain(struct text_builder *out, struct text plain)
{
    char *at = text_builder_reserve(out, plain.length + 2);
    *at++ = '"';
    if (plain.length > 0) memcpy(at, plain.data, plain.length);
    memcpy(at + plain.length, "\"", 2); /* Write the closing quote and the terminating NUL. */
    out->length += plain.length + 2;
}

void json_append_text(struct text_builder *out, struct text value)
{
    if (is_all_plain(value)) {
        json_append_plain(out, value);
        return;
    }
    text_append_char(out, '"');
    for (const char *at = value.data, *end_at = at + value.length; at < end_at;) {
        size_t plain = plain_bytes(at, end_at);
        text_append(out, text_slice(at, plain));
        at += plain;
        if (at == end_at) break;
        if ((unsigned char)*at < 0x80)
            append_escaped(out, (unsigned char)*at);
        else
            text_append(out, TEXT("\xef\xbf\xbd"));
        at++;
    }
    text_append_char(out, '"');
}

void json_put_text(struct json_writer *w, struct text value)
{
    before_value(w);
    json_append_text(w->out, value);
}

void json_put_cstr(struct json_writer *w, const char *value)
{
    if (value == NULL)
        json_put_null(w);
    else
        json_put_text(w, text_of(value));
}

void json_put_time(struct json_writer *w, uint64_t wall_ms)
{
    char formatted[CLOCK_RFC3339_BYTES];
    clock_format_rfc3339(wall_ms > (uint64_t)CLOCK_MS_MAX ? CLOCK_MS_MAX : (int64_t)wall_ms, formatted);
    json_put_cstr(w, formatted);
}

/* ---- Parsed values ---- */
static void put_members(struct json_writer *w, const struct json *object)
{
    json_begin_object(w);
    for (const struct json *member = json_first(object); member != NULL; member = json_next(member))
        json_field_value(w, json_key(member), member);
    json_end_object(w);
}

static void put_elements(struct json_writer *w, const struct json *array)
{
    json_begin_array(w);
    for (const struct json *element = json_first(array); element != NULL; element = json_next(element))
        json_put_value(w, element);
    json_end_array(w);
}

static void put_scalar(struct json_writer *w, const struct json *value)
{
    struct text string;
    double number;
    bool is_true;
    if (json_as_text(value, &string) == 0)
        json_put_text(w, string);
    else if (json_as_bool(value, &is_true) == 0)
        json_put_bool(w, is_true);
    else if (json_as_number_text(value, &string) == 0)
        json_put_raw(w, string);
    else if (json_as_f64(value, &number) == 0)
        json_put_f64(w, number);
    else
        json_put_null(w);
}

void json_put_value(struct json_writer *w, const struct json *value)
{
    if (json_is(value, JSON_OBJECT))
        put_members(w, value);
    else if (json_is(value, JSON_ARRAY))
        put_elements(w, value);
    else
        put_scalar(w, value);
}

/* ---- Object fields ---- */
void json_field_null(struct json_writer *w, const char *key)
{
    json_put_key(w, key);
    json_put_null(w);
}

#define FIELD(kind, type) \
    void json_field_##kind(struct json_writer *w, const char *key, type value) \
    { \
        json_put_key(w, key); \
        json_put_##kind(w, value); \
    }
FIELD(bool, bool)
FIELD(u64, uint64_t)
FIELD(f64, double)
FIELD(text, struct text)
FIELD(cstr, const char *)
FIELD(time, uint64_t)
FIELD(raw, struct text)
FIELD(value, const struct json *)

void json_field_object(struct json_writer *w, const char *key)
{
    json_put_key(w, key);
    json_begin_object(w);
}

void json_field_array(struct json_writer *w, const char *key)
{
    json_put_key(w, key);
    json_begin_array(w);
}

/* JSON escaping alone is not enough here. A client would decode the control characters and print them, and the terminal
 * would interpret them. */
void json_field_message(struct json_writer *w, const char *key, const char *value)
{
    OWNED(text_builder) sanitized = {0};
    char escaped[TEXT_ESCAPED_BYTES];
    for (size_t at = 0, length = strlen(value), control_bytes; at<length; at += control_bytes> 0 ? control_bytes : 1) {
        unsigned char byte = (unsigned char)value[at];
        control_bytes = text_escape_control(text_slice(value + at, length - at), escaped);
        if (control_bytes > 0)
            text_append_cstr(&sanitized, escaped);
        else if (byte < 0x20 || byte == 0x7f)
            text_append_format(&sanitized, "\\u%04x", byte);
        else
            text_append_char(&sanitized, (char)byte);
    }
    json_field_cstr(w, key, text_builder_cstr(&sanitized));
}

void json_put_diag(struct json_writer *w, const struct diag *diag, const char *where, const char *name)
{
    json_begin_object(w);
    if (diag->code[0] != '\0') json_field_cstr(w, "code", diag->code);
    json_field_cstr(w, "severity", diag_severity_name(diag->severity));
    json_field_u64(w, "line", diag->line);
    json_field_u64(w, "column", diag->column);
    if (diag->end_column != 0) json_field_u64(w, "end_column", diag->end_column);
    json_field_message(w, "message", diag->message);
    if (diag->hint != NULL) json_field_message(w, "hint", diag->hint);
    if (diag->fix.length > 0) {
        json_put_key(w, "fix");
        json_begin_object(w);
        json_field_u64(w, "from", diag->column);
        json_field_u64(w, "to", diag->end_column);
        json_field_text(w, "text", diag->fix);
        json_end_object(w);
    }
    if (name != NULL) json_field_cstr(w, where, name);
    json_end_object(w);
}

void json_object_add_text(struct text_builder *object, struct text name, struct text value)
{
    if (object->length == 0)
        text_append_char(object, '{');
    else
        object->data[object->length - 1] = ',';
    json_append_text(object, name);
    text_append_char(object, ':');
    json_append_text(object, value);
    text_append_char(object, '}');
}
