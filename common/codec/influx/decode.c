/* Decodes each line to a flat event with `_measurement`, the tags, the fields and `_time`. */
#include <math.h>
#include <stdlib.h>

#include "common/base/mem.h"
#include "common/codec/influx/influx.h"
#include "common/json/number.h"

struct reader {
    struct text rest;
    struct codec_output *out;
    struct text_builder *scratch;
    /* A string field may contain line breaks. This is cleared after such a line turns out to be malformed, so that no
     * byte is read more than twice. */
    bool allows_line_breaks;
};

static struct text take(struct reader *r, size_t length)
{
    struct text taken = text_slice(r->rest.data, length);
    r->rest = text_slice(r->rest.data + length, r->rest.length - length);
    return taken;
}

static bool skip(struct reader *r, const char *characters)
{
    size_t length = 0;
    while (length < r->rest.length && influx_is_special(r->rest.data[length], characters)) length++;
    return take(r, length).length > 0;
}

/* Reads up to the first unescaped character of `ends`. The result is valid until the next call. */
static inline struct text read_until(struct reader *r, const char *ends, const char *specials)
{
    size_t length = 0;
    bool has_escapes = false;
    for (; length < r->rest.length && !influx_is_special(r->rest.data[length], ends); length++) {
        if (r->rest.data[length] != '\\' || length + 1 == r->rest.length ||
            !influx_is_special(r->rest.data[length + 1], specials))
            continue;
        if (!has_escapes) text_builder_clear(r->scratch);
        has_escapes = true;
        text_append(r->scratch, take(r, length));
        (void)take(r, 1);
        length = 0;
    }
    if (!has_escapes) return take(r, length);
    text_append(r->scratch, take(r, length));
    return text_builder_view(r->scratch);
}

/* Returns false if the string is empty. */
static bool put_string(struct reader *r, struct text string)
{
    codec_put_string(r->out, bytes_of(string.data, string.length));
    return string.length > 0;
}

static bool read_key(struct reader *r)
{
    codec_put(r->out, TEXT(","));
    bool has_key = put_string(r, read_until(r, INFLUX_NAME_SPECIALS "\n", INFLUX_NAME_SPECIALS));
    codec_put(r->out, TEXT(":"));
    return has_key && text_consume(&r->rest, '=');
}

static bool put_integer(struct reader *r, struct text word, bool is_signed)
{
    uint64_t magnitude;
    bool is_negative = is_signed && text_consume(&word, '-');
    if (text_parse_u64(word, is_signed ? (uint64_t)INT64_MAX + is_negative : UINT64_MAX, &magnitude) != 0) return false;
    if (is_negative) codec_put(r->out, TEXT("-"));
    codec_put_u64(r->out, magnitude);
    return true;
}

/* Also accepts forms that JSON lacks, such as "1." and ".5". */
static bool put_float(struct reader *r, struct text word)
{
    if (number_length(word.data, word.data + word.length) == word.length) {
        struct number number = number_parse(word);
        codec_put(r->out, word);
        if (number.kind == NUMBER_INT || number.kind == NUMBER_UINT) codec_put(r->out, TEXT(".0"));
        return number.kind != NUMBER_OVERFLOW;
    }
    char *end;
    text_builder_clear(r->scratch);
    text_append(r->scratch, word);
    if (strspn(r->scratch->data, "0123456789.eE+-") != word.length) return false;
    double value = strtod(r->scratch->data, &end);
    codec_put_f64(r->out, value);
    return *end == '\0' && isfinite(value);
}

static bool put_bool(struct reader *r, struct text word, struct text name)
{
    codec_put(r->out, name);
    return word.length == 1 || text_equal_ignore_case(word, name);
}

static bool read_value(struct reader *r)
{
    if (text_consume(&r->rest, '"')) {
        (void)put_string(r, read_until(r, r->allows_line_breaks ? "\"" : "\"\n", INFLUX_STRING_SPECIALS));
        return text_consume(&r->rest, '"');
    }
    struct text word = read_until(r, ", \r\n", "");
    if (word.length == 0) return false;
    char suffix = word.data[word.length - 1];
    if (influx_is_special(word.data[0], "tT")) return put_bool(r, word, TEXT("true"));
    if (influx_is_special(word.data[0], "fF")) return put_bool(r, word, TEXT("false"));
    if (suffix == 'i' || suffix == 'u') return put_integer(r, text_slice(word.data, word.length - 1), suffix == 'i');
    return put_float(r, word);
}

static bool is_at_line_end(struct reader *r)
{
    (void)skip(r, " \r");
    return r->rest.length == 0 || r->rest.data[0] == '\n';
}

/* Returns NULL, or a description of what was expected. */
static const char *read_point(struct reader *r)
{
    codec_put(r->out, TEXT("{\"_measurement\":"));
    if (!put_string(r, read_until(r, INFLUX_MEASUREMENT_SPECIALS "\n", INFLUX_MEASUREMENT_SPECIALS)))
        return "a measurement";
    while (text_consume(&r->rest, ','))
        if (!read_key(r) || !put_string(r, read_until(r, ", \n", INFLUX_NAME_SPECIALS))) return "a tag as key=value";
    (void)skip(r, " ");
    do {
        if (!read_key(r)) return "a field as key=value";
        if (!read_value(r)) return "a number, a boolean or a quoted string";
    } while (text_consume(&r->rest, ','));
    if (skip(r, " ") && !is_at_line_end(r)) {
        codec_put(r->out, TEXT(",\"_time\":"));
        if (!put_integer(r, read_until(r, " \r\n", ""), true)) return "an integer timestamp";
    }
    codec_put(r->out, TEXT("}"));
    return is_at_line_end(r) ? NULL : "the end of the line";
}

static void read_line(struct reader *r)
{
    struct text start = r->rest;
    size_t offset = r->out->json.length;
    const char *expected = read_point(r);
    size_t length = start.length - r->rest.length;
    if (expected == NULL) {
        codec_add_event(r->out, offset, bytes_of(start.data, length));
        return;
    }
    r->out->json.length = offset;
    r->rest = start;
    struct text line = read_until(r, "\n", "");
    if (length > line.length) {
        r->allows_line_breaks = false;
        expected = "a closing quote";
        length = line.length;
    }
    codec_reject_part(r->out, CODEC_MALFORMED, bytes_of(line.data, line.length),
                      "line protocol: expected %s near byte %zu of the line", expected, length);
}

static void decode(void *self, const struct codec_input *in, struct codec_output *out)
{
    struct reader r = {.rest = text_slice((const char *)in->payload.data, in->payload.length),
                       .out = out,
                       .scratch = self,
                       .allows_line_breaks = true};
    while (r.rest.length > 0 && !codec_is_full(out)) {
        if (r.rest.data[0] == '#')
            (void)read_until(&r, "\n", "");
        else if (!skip(&r, " \t\r\n"))
            read_line(&r);
    }
}

static int open_decoder(void **self, const struct codec_format *format UNUSED, struct text_builder *why UNUSED)
{
    *self = mem_zalloc(sizeof(struct text_builder));
    return 0;
}

static void close_decoder(void *self)
{
    text_builder_free(self);
    free(self);
}

const struct codec_ops codec_influx = {.open = open_decoder,
                                       .close = close_decoder,
                                       .decode = decode,
                                       .encode = influx_encode,
                                       .content_type = "text/plain; charset=utf-8"};
