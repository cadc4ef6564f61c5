/* Encodes an event as one line. Every line has a timestamp, so a server stores a repeated line only once. This makes it
 * safe to resend a batch after a partial write. */
#include <math.h>

#include "common/base/restricted.h"
#include "common/codec/influx/influx.h"
#include "common/json/number.h"
#include "common/json/scan.h"

struct writer {
    const struct codec_event *event;
    struct text_builder *out, *why;
};

static bool fail_point(const struct writer *w, const char *problem)
{
    text_append_format(w->why, "the point %s" RESTRICTED_DETAIL "measurement `%.*s`", problem,
                       TEXT_ARGS(text_prefix(w->event->measurement, 64)));
    return false;
}

static bool fail(const struct writer *w, const char *what, struct text name, const char *problem)
{
    text_append_format(w->why, "%s `%.*s` %s", what, TEXT_ARGS(text_prefix(name, 64)), problem);
    return false;
}

static bool is_listed(const struct codec_names *names, const struct scan_value *key)
{
    for (uint32_t i = 0; i < names->count; i++)
        if (scan_text_equal(key, names->items[i])) return true;
    return false;
}

/* Returns a string without its JSON escapes, or the JSON of any other value. Valid until the next call. */
static struct text plain_text(const struct writer *w, const struct scan_value *value)
{
    if (value->kind == SCAN_TRUE || value->kind == SCAN_FALSE)
        return text_of(value->kind == SCAN_TRUE ? "true" : "false");
    if (value->kind != SCAN_ESCAPED) return value->text;
    char *buffer = text_builder_reserve(w->event->scratch, value->text.length);
    return text_slice(buffer, scan_unescape(value->text, buffer));
}

/* Outside string fields, the protocol has no escape for a line break or for a backslash before a delimiter. */
#define UNWRITABLE "is empty, or has a control character or a backslash that the line protocol cannot represent"
static bool put_name(const struct writer *w, struct text name, const char *specials)
{
    for (size_t i = 0; i < name.length; i++) {
        char c = name.data[i];
        if ((uint8_t)c < ' ') return false;
        if (c == '\\' && (i + 1 == name.length || influx_is_special(name.data[i + 1], INFLUX_NAME_SPECIALS "\"")))
            return false;
        if (influx_is_special(c, specials)) text_append_char(w->out, '\\');
        text_append_char(w->out, c);
    }
    return name.length > 0;
}

static bool put_key(const struct writer *w, char separator, const struct scan_value *key)
{
    struct text name = plain_text(w, key);
    if (text_is(name, "time")) return fail(w, "the name", name, "is reserved; rename the field, or write `time: time`");
    text_append_char(w->out, separator);
    if (!put_name(w, name, INFLUX_NAME_SPECIALS)) return fail(w, "the name", key->text, UNWRITABLE);
    text_append_char(w->out, '=');
    return true;
}

static bool put_tag(const struct writer *w, struct text name)
{
    struct scan_value value = scan_member(w->event->json, name);
    if (value.kind == SCAN_MISSING || value.kind == SCAN_NULL || (value.kind == SCAN_STRING && value.text.length == 0))
        return true;
    if (value.kind == SCAN_ARRAY || value.kind == SCAN_OBJECT) return fail(w, "the tag", name, "is an array or a map");
    if (!put_key(w, ',', &(struct scan_value){name, SCAN_STRING})) return false;
    return put_name(w, plain_text(w, &value), INFLUX_NAME_SPECIALS) || fail(w, "the tag", name, UNWRITABLE);
}

/* A line break becomes `\n`, because many receivers split lines before they parse quotes. */
static void put_quoted(const struct writer *w, struct text string)
{
    text_append_char(w->out, '"');
    for (size_t i = 0; i < string.length; i++) {
        if (influx_is_special(string.data[i], INFLUX_STRING_SPECIALS "\n")) text_append_char(w->out, '\\');
        text_append_char(w->out, string.data[i] == '\n' ? 'n' : string.data[i]);
    }
    text_append_char(w->out, '"');
}

static void put_i64(const struct writer *w, int64_t value)
{
    char digits[NUMBER_TEXT_BYTES];
    text_append(w->out, text_slice(digits, number_format_i64(value, digits)));
}

static bool put_integer(const struct writer *w, const struct scan_value *value)
{
    if (value->kind != SCAN_NUMBER) return false;
    struct number number = number_parse(value->text);
    bool is_whole = number.kind == NUMBER_FLOAT && fabs(number.f) < 0x1p63 && number.f == trunc(number.f);
    if (number.kind != NUMBER_INT && !is_whole) return false;
    put_i64(w, is_whole ? (int64_t)number.f : number.i);
    text_append_char(w->out, 'i');
    return true;
}

/* Numbers are floats by default. The first point fixes a field's type, so a reading of 20 would otherwise make the
 * server reject a later 20.5. */
static bool put_value(const struct writer *w, const struct scan_value *key, const struct scan_value *value)
{
    if (is_listed(&w->event->layout->integers, key))
        return put_integer(w, value) ||
               fail(w, "the field", key->text, "is listed in `integers` but is not an integer");
    if (value->kind == SCAN_NUMBER && number_parse(value->text).kind == NUMBER_OVERFLOW)
        return fail(w, "the field", key->text, "is too large for a float");
    if (value->kind == SCAN_NUMBER || value->kind == SCAN_TRUE || value->kind == SCAN_FALSE)
        text_append(w->out, plain_text(w, value));
    else
        put_quoted(w, plain_text(w, value));
    return true;
}

static bool is_field(const struct codec_layout *layout, const struct scan_value *key)
{
    if (layout->fields.count > 0) return is_listed(&layout->fields, key) || scan_text_equal(key, TEXT("_incomplete"));
    return !is_listed(&layout->tags, key) && !is_listed(&layout->omitted, key) &&
           !scan_text_equal(key, TEXT("_measurement")) && !scan_text_equal(key, TEXT("_time"));
}

static bool put_fields(const struct writer *w)
{
    char separator = ' ';
    struct scan_value key, value;
    for (struct scan_cursor cursor = scan_cursor_of(w->event->json); scan_next_member(&cursor, &key, &value);) {
        if (value.kind == SCAN_NULL || !is_field(w->event->layout, &key)) continue;
        if (!put_key(w, separator, &key) || !put_value(w, &key, &value)) return false;
        separator = ',';
    }
    return separator == ',' || fail_point(w, "needs at least one field that is not null");
}

/* Hashes the output after *from, and advances *from to its end. */
static uint64_t hash_written(const struct text_builder *out, size_t *from)
{
    size_t begin = *from;
    *from = out->length;
    return begin == out->length ? 0 : bytes_hash(BYTES_HASH_SEED, out->data + begin, out->length - begin);
}

bool influx_encode(const struct codec_event *event, struct text_builder *out, struct text_builder *why)
{
    const struct writer w = {event, out, why};
    size_t hashed = out->length;
    if (!text_starts_with(event->json, "{")) return fail(&w, "the argument", TEXT("payload"), "must be a map");
    if (text_starts_with(event->measurement, "#")) return fail_point(&w, "would be read as a comment");
    if (!put_name(&w, event->measurement, INFLUX_MEASUREMENT_SPECIALS))
        return fail(&w, "the argument", TEXT("measurement"), UNWRITABLE);
    uint64_t series = hash_written(out, &hashed); /* A sum, because the order of tags does not affect the series. */
    for (uint32_t i = 0; i < event->layout->tags.count; i++) {
        if (!put_tag(&w, event->layout->tags.items[i])) return false;
        series += hash_written(out, &hashed);
    }
    if (!put_fields(&w)) return false;
    int64_t time_ns = event->time_ns;
    if (event->make_unique != NULL && !event->make_unique(event->self, series, &time_ns))
        return fail_point(&w, "shares its millisecond with too many points; add `tags` or set `time`");
    text_append_char(out, ' ');
    put_i64(&w, time_ns);
    return true;
}
