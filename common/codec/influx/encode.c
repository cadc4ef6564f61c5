/* Encodes an event as one line. Every line has a timestamp, so a server stores a repeated line only once. This makes it
 * safe to resend a batch after a partial write. */
#include <ctype.h>
#include <math.h>

#include "common/base/limits.h"
#include "common/base/restricted.h"
#include "common/codec/influx/influx.h"
#include "common/json/number.h"
#include "common/json/scan.h"

#define FLATTENED_ELEMENTS_MAX 64u /* A longer array is a series of samples, which should not become fields. */
/* Renames a field that has the name of a tag, because InfluxDB 3 refuses such a pair. Underscores follow until the name
 * is free, so two fields never get the same name. */
#define FIELD_SUFFIX "_field"
#define FIELD_SUFFIX_LONGEST FIELD_SUFFIX "________"

struct key_tags { /* The components of the key. */
    struct key_tag {
        struct text name;
        struct scan_value value;
        bool is_written;
        size_t suffix_length; /* For a field with this name. 0 until it is needed. */
    } items[LIMIT_VPL_ITEMS_MAX];
    uint32_t count;
};

struct writer {
    const struct codec_event *event;
    struct key_tags *key_tags;
    struct text_builder *out, *why;
    struct text_builder *path; /* The name of the current field, such as "meter.watts". */
    char separator; /* Precedes the next field. */
    bool omits_key; /* The fields that the tags repeat are left out. */
    bool has_whole_key; /* Every component of the key is a tag. */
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

static bool is_listed(const struct codec_names *names, struct text name)
{
    for (uint32_t i = 0; i < names->count; i++)
        if (text_equal(name, names->items[i])) return true;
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
static bool is_writable(struct text name)
{
    for (size_t i = 0; i < name.length; i++) {
        char c = name.data[i];
        if ((uint8_t)c < ' ') return false;
        if (c == '\\' && (i + 1 == name.length || influx_is_special(name.data[i + 1], INFLUX_NAME_SPECIALS "\"")))
            return false;
    }
    return name.length > 0;
}

static bool put_name(const struct writer *w, struct text name, const char *specials)
{
    if (!is_writable(name)) return false;
    for (size_t i = 0; i < name.length; i++) {
        if (influx_is_special(name.data[i], specials)) text_append_char(w->out, '\\');
        text_append_char(w->out, name.data[i]);
    }
    return true;
}

static bool put_key(const struct writer *w, char separator, struct text name)
{
    if (text_is(name, "time")) return fail(w, "the name", name, "is reserved; rename the field, or write `time: time`");
    text_append_char(w->out, separator);
    if (!put_name(w, name, INFLUX_NAME_SPECIALS)) return fail(w, "the name", name, UNWRITABLE);
    text_append_char(w->out, '=');
    return true;
}

/* ---- Tags ---- */

/* Hashes the output after *from, and advances *from to its end. */
static uint64_t hash_written(const struct text_builder *out, size_t *from)
{
    size_t begin = *from;
    *from = out->length;
    return begin == out->length ? 0 : bytes_hash(BYTES_HASH_SEED, out->data + begin, out->length - begin);
}

static struct scan_value find_child(struct scan_value parent, struct text name)
{
    struct scan_value item;
    uint64_t index;
    if (parent.kind == SCAN_OBJECT) return scan_member(parent.text, name);
    if (parent.kind == SCAN_ARRAY && text_parse_u64(name, UINT32_MAX, &index) == 0)
        for (struct scan_cursor cursor = scan_cursor_of(parent.text); scan_next_element(&cursor, &item);)
            if (index-- == 0) return item;
    return (struct scan_value){.kind = SCAN_MISSING};
}

/* Finds a value by its name in the point, such as `meter.id` or `phases.0`. */
static struct scan_value find_flattened(struct scan_value parent, struct text name)
{
    struct scan_value value = find_child(parent, name);
    for (size_t i = 0; i < name.length && value.kind == SCAN_MISSING && parent.kind != SCAN_MISSING; i++)
        if (name.data[i] == '.')
            value = find_flattened(find_child(parent, text_slice(name.data, i)),
                                   text_slice(name.data + i + 1, name.length - i - 1));
    return value;
}

static bool put_tag(const struct writer *w, struct text name)
{
    const struct scan_value event = {w->event->json, SCAN_OBJECT};
    struct scan_value value = w->event->is_legacy ? find_child(event, name) : find_flattened(event, name);
    if (value.kind == SCAN_MISSING || value.kind == SCAN_NULL || (value.kind == SCAN_STRING && value.text.length == 0))
        return true;
    if (value.kind == SCAN_ARRAY || value.kind == SCAN_OBJECT) return fail(w, "the tag", name, "is an array or a map");
    if (!put_key(w, ',', name)) return false;
    return put_name(w, plain_text(w, &value), INFLUX_NAME_SPECIALS) || fail(w, "the tag", name, UNWRITABLE);
}

static bool can_be_tag(const struct writer *w, struct text name, const struct scan_value *value)
{
    return value->kind != SCAN_NULL && !text_is(name, "time") && is_writable(name) && is_writable(plain_text(w, value));
}

/* Returns false if a component is left out because it is null, empty or unwritable. */
static bool put_key_tags(const struct writer *w, uint64_t *series)
{
    size_t hashed = w->out->length;
    bool has_all = true;
    struct scan_value name, value;
    if (w->event->key.length == 0) return true;
    for (struct scan_cursor cursor = scan_cursor_of(w->event->key); scan_next_member(&cursor, &name, &value);) {
        bool is_tag = can_be_tag(w, name.text, &value) && put_key(w, ',', name.text) &&
                      put_name(w, plain_text(w, &value), INFLUX_NAME_SPECIALS);
        if (w->key_tags->count < ARRAY_COUNT(w->key_tags->items))
            w->key_tags->items[w->key_tags->count++] = (struct key_tag){name.text, value, is_tag, 0};
        has_all &= is_tag;
        *series += hash_written(w->out, &hashed);
    }
    return has_all;
}

static bool is_same_value(struct scan_value a, struct scan_value b)
{
    double x, y;
    if (a.kind != b.kind) return false;
    if (a.kind == SCAN_TRUE || a.kind == SCAN_FALSE || text_equal(a.text, b.text)) return true;
    return a.kind == SCAN_NUMBER && text_parse_f64(a.text, &x) == 0 && text_parse_f64(b.text, &y) == 0 && x == y;
}

static struct key_tag *find_key_tag(const struct writer *w, struct text name)
{
    for (struct key_tag *tag = w->key_tags->items; tag < w->key_tags->items + w->key_tags->count; tag++)
        if (text_equal(tag->name, name)) return tag;
    return NULL;
}

static bool repeats_key_tag(const struct writer *w, struct text name, const struct scan_value *value)
{
    const struct key_tag *tag = find_key_tag(w, name);
    return tag != NULL && tag->is_written && is_same_value(tag->value, *value);
}

/* ---- Fields ---- */

/* A line break becomes `\n` or `\r`, because many receivers split lines before they parse quotes. */
static void put_quoted(const struct writer *w, struct text string)
{
    text_append_char(w->out, '"');
    for (size_t i = 0; i < string.length; i++) {
        char c = string.data[i];
        if (influx_is_special(c, INFLUX_STRING_SPECIALS "\n\r")) text_append_char(w->out, '\\');
        text_append_char(w->out, c == '\n' ? 'n' : c == '\r' ? 'r' : c);
    }
    text_append_char(w->out, '"');
}

static void put_i64(const struct writer *w, int64_t value)
{
    char digits[NUMBER_TEXT_BYTES];
    text_append(w->out, text_slice(digits, number_format_i64(value, digits)));
}

/* Works on the digits, because a float would round them. A meter may add a plus sign and leading zeros. */
static bool parse_whole(struct text text, int64_t *out)
{
    int sign = text_consume(&text, '-') ? -1 : 1;
    if (sign > 0) (void)text_consume(&text, '+');
    while (text.length > 1 && text.data[0] == '0' && isdigit((uint8_t)text.data[1])) (void)text_consume(&text, '0');
    const char *c = text.data, *end = c + text.length;
    if (c == end || !isdigit((uint8_t)*c) || number_length(c, end) != text.length) return false;
    double places = 0, exponent = 0; /* `places` counts the digits that are left before the decimal point. */
    for (; c < end && isdigit((uint8_t)*c); c++) places++;
    while (c < end && *c != 'e' && *c != 'E') c++;
    if (c < end && text_parse_f64(text_slice(c + 1, (size_t)(end - c - 1)), &exponent) != 0) return false;
    int64_t value = 0;
    places += exponent;
    for (end = c, c = text.data; c < end || (places > 0 && value != 0);) {
        int digit = c < end ? *c++ - '0' : 0;
        if (digit < 0) continue; /* The decimal point. */
        if (places-- <= 0
                ? digit != 0
                : __builtin_mul_overflow(value, 10, &value) || __builtin_add_overflow(value, sign * digit, &value))
            return false;
    }
    *out = value;
    return true;
}

static bool put_integer(const struct writer *w, const struct scan_value *value)
{
    int64_t whole;
    if (value->kind == SCAN_NUMBER) {
        struct number number = number_parse(value->text);
        bool is_whole = number.kind == NUMBER_FLOAT && fabs(number.f) < 0x1p63 && number.f == trunc(number.f);
        if (number.kind != NUMBER_INT && !is_whole) return false;
        whole = is_whole ? (int64_t)number.f : number.i;
    } else if (w->event->is_legacy || !parse_whole(plain_text(w, value), &whole)) {
        return false;
    }
    put_i64(w, whole);
    text_append_char(w->out, 'i');
    return true;
}

/* Numbers are floats by default. The first point fixes a field's type, so a reading of 20 would otherwise make the
 * server reject a later 20.5. */
static bool put_value(const struct writer *w, struct text name, const struct scan_value *value)
{
    if (is_listed(&w->event->layout->integers, name))
        return put_integer(w, value) || fail(w, "the field", name, "is listed in `integers` but is not an integer");
    if (value->kind == SCAN_NUMBER && number_parse(value->text).kind == NUMBER_OVERFLOW)
        return fail(w, "the field", name, "is too large for a float");
    if (value->kind == SCAN_NUMBER || value->kind == SCAN_TRUE || value->kind == SCAN_FALSE)
        text_append(w->out, plain_text(w, value));
    else
        put_quoted(w, plain_text(w, value));
    return true;
}

/* Devices quote the numbers that JSON lacks. As the first value of a field, such a string would fix the wrong type. */
static bool is_missing_reading(const struct scan_value *value)
{
    static const char *const words[] = {"nan", "NaN", "NAN", "inf", "Inf", "Infinity"};
    struct text word = value->text;
    if (value->kind != SCAN_STRING) return value->kind == SCAN_NULL;
    if (!text_consume(&word, '-')) (void)text_consume(&word, '+');
    for (size_t i = 0; i < ARRAY_COUNT(words); i++)
        if (text_is(word, words[i])) return true;
    return false;
}

/* True for a map, and for a short array that is not a list of strings. Empty ones stay JSON strings. */
static bool is_flattened(const struct scan_value *value)
{
    struct scan_value key, item;
    uint32_t count = 0;
    if (value->kind != SCAN_OBJECT && value->kind != SCAN_ARRAY) return false;
    struct scan_cursor cursor = scan_cursor_of(value->text);
    if (value->kind == SCAN_OBJECT) return scan_next_member(&cursor, &key, &item);
    while (scan_next_element(&cursor, &item)) {
        bool is_string = item.kind == SCAN_STRING || item.kind == SCAN_ESCAPED;
        if (++count > FLATTENED_ELEMENTS_MAX || (is_string && !is_missing_reading(&item))) return false;
    }
    return count > 0;
}

static bool is_omitted(const struct writer *w, struct text name, const struct scan_value *value)
{
    const struct codec_layout *layout = w->event->layout;
    if (layout->fields.count > 0 || is_listed(&layout->integers, name)) return is_listed(&layout->tags, name);
    bool is_key_field = w->has_whole_key && name.length > 0 && text_equal(name, w->event->key_field);
    if (w->omits_key && (is_key_field || repeats_key_tag(w, name, value))) return true;
    return is_listed(&layout->tags, name) || is_listed(&layout->omitted, name) || text_is(name, "_measurement") ||
           text_is(name, "_time");
}

/* Extends w->path if it is the name of a component of the key. Returns false if no suffix makes it unique. */
static bool avoid_key_tags(const struct writer *w)
{
    const struct scan_value event = {w->event->json, SCAN_OBJECT};
    struct key_tag *tag = find_key_tag(w, text_builder_view(w->path));
    if (tag == NULL || w->event->is_legacy) return true;
    text_append_cstr(w->path, FIELD_SUFFIX_LONGEST);
    for (size_t length = strlen(FIELD_SUFFIX); tag->suffix_length == 0; length++) {
        if (length > strlen(FIELD_SUFFIX_LONGEST)) return false;
        struct text name = text_slice(w->path->data, tag->name.length + length);
        if (find_key_tag(w, name) == NULL && find_flattened(event, name).kind == SCAN_MISSING)
            tag->suffix_length = length;
    }
    w->path->length = tag->name.length + tag->suffix_length;
    return true;
}

static bool put_members(struct writer *w, const struct scan_value *container, bool is_selected);

/* Writes the value at w->path. `is_selected` is true if `fields` is omitted or lists a parent of the value. */
static bool put_field(struct writer *w, const struct scan_value *value, bool is_selected)
{
    struct text name = text_builder_view(w->path);
    if (is_missing_reading(value) || is_omitted(w, name, value)) return true;
    is_selected |= is_listed(&w->event->layout->fields, name) || text_is(name, "_incomplete");
    if (is_flattened(value)) {
        text_append_char(w->path, '.');
        return put_members(w, value, is_selected);
    }
    if (!is_selected) return true;
    if (w->out->length > LIMIT_PAYLOAD_BYTES_MAX) return fail_point(w, "is too large");
    size_t length = name.length;
    if (!avoid_key_tags(w)) return fail_point(w, "has a field with the name of a tag; rename the field");
    if (!put_key(w, w->separator, text_builder_view(w->path))) return false;
    w->separator = ',';
    return put_value(w, text_slice(w->path->data, length), value);
}

static bool put_members(struct writer *w, const struct scan_value *container, bool is_selected)
{
    size_t prefix = w->path->length;
    bool is_map = container->kind == SCAN_OBJECT;
    struct scan_value key, value;
    struct scan_cursor cursor = scan_cursor_of(container->text);
    for (uint64_t i = 0; is_map ? scan_next_member(&cursor, &key, &value) : scan_next_element(&cursor, &value); i++) {
        w->path->length = prefix;
        if (is_map)
            text_append(w->path, plain_text(w, &key));
        else
            text_append_u64(w->path, i);
        if (!put_field(w, &value, is_selected)) return false;
    }
    return true;
}

/* A point needs a field, so one that has only its key keeps that as a field too. */
static bool put_fields(struct writer *w)
{
    const struct scan_value event = {w->event->json, SCAN_OBJECT};
    text_builder_clear(w->path);
    if (!put_members(w, &event, w->event->layout->fields.count == 0)) return false;
    if (w->separator == ',') return true;
    if (!w->omits_key) return fail_point(w, "needs at least one field that is not null or NaN");
    w->omits_key = false;
    return put_fields(w);
}

/* ---- Points ---- */

static bool put_time(const struct writer *w, uint64_t series, bool may_collide)
{
    const struct codec_event *event = w->event;
    int64_t time_ns = event->time_ns;
    if (may_collide && event->make_unique != NULL && !event->make_unique(event->self, series, &time_ns))
        return fail_point(w, "shares its millisecond with too many points; add `tags` or set `time`");
    text_append_char(w->out, ' ');
    put_i64(w, time_ns);
    return true;
}

/* Removes and returns the part of *rest before the first unescaped character of `ends`. */
static struct text take_until(struct text *rest, const char *ends, const char *specials)
{
    struct text part = text_slice(rest->data, 0);
    for (; part.length < rest->length && !influx_is_special(part.data[part.length], ends); part.length++)
        part.length += part.data[part.length] == '\\' && part.length + 1 < rest->length &&
                       influx_is_special(part.data[part.length + 1], specials);
    *rest = text_slice(rest->data + part.length, rest->length - part.length);
    return part;
}

/* Removes a field from *rest, and returns its name. `value` includes the equals sign. */
static struct text take_field(struct text *rest, struct text *value)
{
    struct text name = take_until(rest, "=", INFLUX_NAME_SPECIALS);
    *value = take_until(rest, ", \"", "");
    if (text_consume(rest, '"')) {
        (void)take_until(rest, "\"", INFLUX_STRING_SPECIALS);
        (void)text_consume(rest, '"');
    }
    value->length = (size_t)(rest->data - value->data);
    return name;
}

struct names { /* A hash table of the escaped names in a point. It borrows the scratch buffer. */
    struct name_slot {
        uint64_t hash;
        bool is_tag, is_field;
    } * slots;
    size_t count;
};

/* Returns the slot of a name. It stays free until one of its flags is set. */
static struct name_slot *find_name(const struct names *names, struct text name)
{
    uint64_t hash = text_hash(BYTES_HASH_SEED, name);
    size_t i = hash % names->count;
    while ((names->slots[i].is_tag || names->slots[i].is_field) && names->slots[i].hash != hash)
        i = (i + 1) % names->count;
    names->slots[i].hash = hash;
    return &names->slots[i];
}

static struct names index_names(const struct writer *w, struct text series, struct text fields)
{
    struct names names = {.count = 1};
    struct text value;
    for (size_t i = 0; i < w->event->source.length; i++) names.count += w->event->source.data[i] == '=' ? 2 : 0;
    size_t size = names.count * sizeof *names.slots;
    names.slots = memset(text_builder_reserve(w->event->scratch, size), 0, size);
    (void)take_until(&series, ",", INFLUX_MEASUREMENT_SPECIALS);
    for (; text_consume(&series, ','); (void)take_until(&series, ",", INFLUX_NAME_SPECIALS))
        find_name(&names, take_until(&series, "=", INFLUX_NAME_SPECIALS))->is_tag = true;
    do find_name(&names, take_field(&fields, &value))->is_field = true;
    while (text_consume(&fields, ','));
    return names;
}

static void put_source_field(const struct writer *w, const struct names *names, struct text name, struct text value)
{
    size_t begin = w->out->length;
    text_append(w->out, name);
    if (!w->event->is_legacy && find_name(names, name)->is_tag)
        for (text_append_cstr(w->out, FIELD_SUFFIX);; text_append_char(w->out, '_')) {
            const struct name_slot *slot = find_name(names, text_slice(w->out->data + begin, w->out->length - begin));
            if (!slot->is_tag && !slot->is_field) break;
        }
    text_append(w->out, value);
}

/* Only the measurement identifies the series here, because the same tags can be written in any order. */
static bool put_source(const struct writer *w)
{
    struct text rest = text_trim(w->event->source), value, series = take_until(&rest, " ", INFLUX_NAME_SPECIALS);
    text_append(w->out, series);
    while (text_consume(&rest, ' ')) text_append_char(w->out, ' ');
    struct names names = index_names(w, series, rest);
    do {
        struct text name = take_field(&rest, &value);
        if (w->event->is_incomplete && text_is(name, "_incomplete")) continue;
        put_source_field(w, &names, name, value);
        text_append_char(w->out, ',');
        if (w->out->length > LIMIT_PAYLOAD_BYTES_MAX + 1) return fail_point(w, "is too large");
    } while (text_consume(&rest, ','));
    if (w->event->is_incomplete)
        put_source_field(w, &names, TEXT("_incomplete"), TEXT("=true"));
    else
        w->out->length--;
    text_append(w->out, rest);
    return scan_member(w->event->json, TEXT("_time")).kind == SCAN_NUMBER ||
           put_time(w, text_hash(BYTES_HASH_SEED, w->event->measurement), true);
}

bool influx_encode(const struct codec_event *event, struct text_builder *out, struct text_builder *why)
{
    struct key_tags key_tags;
    key_tags.count = 0; /* An initializer would zero the whole array for every point. */
    struct writer w = {event, &key_tags, out, why, event->path, ' ', event->key.length > 0, false};
    size_t hashed = out->length;
    if (event->source.length > 0) return put_source(&w);
    if (!text_starts_with(event->json, "{")) return fail(&w, "the argument", TEXT("payload"), "must be a map");
    if (text_starts_with(event->measurement, "#")) return fail_point(&w, "would be read as a comment");
    if (!put_name(&w, event->measurement, INFLUX_MEASUREMENT_SPECIALS))
        return fail(&w, "the argument", TEXT("measurement"), UNWRITABLE);
    uint64_t series = hash_written(out, &hashed); /* A sum, because the order of tags does not affect the series. */
    for (uint32_t i = 0; i < event->layout->tags.count; i++) {
        if (!put_tag(&w, event->layout->tags.items[i])) return false;
        series += hash_written(out, &hashed);
    }
    w.has_whole_key = put_key_tags(&w, &series);
    return put_fields(&w) && put_time(&w, series, !event->layout->has_window_time || !w.has_whole_key);
}
