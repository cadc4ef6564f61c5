/* Generates unusual but valid JSON events, together with their expected values. */
#include <stdio.h>

#include "tests/fuzz/expression.h"

struct writer {
    struct oracle *o;
    struct expression_source *source;
    struct text_builder *json; /* The text that is passed to the engine. */
    struct text_builder compact; /* The JSON text without insignificant whitespace. */
};

static void put(struct writer *w, const char *text)
{
    text_append_cstr(w->json, text);
    text_append_cstr(&w->compact, text);
    if (expression_byte(w->source, 16) == 1) text_append_cstr(w->json, " \n");
}

static const char *const edge_numbers[] = {"0",
                                           "-0",
                                           "-0.0",
                                           "1",
                                           "1.0",
                                           "1.50",
                                           "9223372036854775807",
                                           "9223372036854775808",
                                           "-9223372036854775808",
                                           "-9223372036854775809",
                                           "9007199254740993",
                                           "9007199254740993.0",
                                           "1e400",
                                           "-1E+400",
                                           "1e-400",
                                           "0.1",
                                           "1E2",
                                           "2.5e-3",
                                           "0.30000000000000004",
                                           "123456789012345678901234567890",
                                           "0.000001",
                                           "10000000000000000.0",
                                           "5e-324",
                                           "100.000",
                                           "12345678.12345678",
                                           "1.7976931348623157e308",
                                           "-17",
                                           "0.00001",
                                           "63",
                                           "3",
                                           "2",
                                           "2.0",
                                           "1.5",
                                           "0.5",
                                           "64",
                                           "9007199254740992.0",
                                           "9223372036854775808.0",
                                           "4611686018427387904",
                                           "-9223372036854775807",
                                           "9999999999999998.0",
                                           "0.0",
                                           "-1.5",
                                           "-2",
                                           "1e308",
                                           "-1e16",
                                           "1772323200",
                                           "1772323200.25",
                                           "1772323200123456",
                                           "1772323200123456789",
                                           "12105675798371893505",
                                           "18446744073709551615",
                                           "18446744073709551616",
                                           "10000000000000000000",
                                           "1e19"};

static struct oracle_value make_number(struct writer *w)
{
    char text[40];
    unsigned choice = expression_byte(w->source, 8);
    if (choice < 3) {
        const char *from = edge_numbers[expression_byte(w->source, ARRAY_COUNT(edge_numbers))];
        put(w, from);
        return oracle_read_number(text_of(from));
    }
    unsigned integer = expression_byte(w->source, 200), fraction = expression_byte(w->source, 250);
    if (choice < 5) integer %= 4; /* A small range often produces equal ints and floats. */
    snprintf(text, sizeof text,
             choice == 3   ? "%u"
             : choice == 4 ? "%u.0"
             : choice == 5 ? "%u.%u"
                           : "-%u.%03u",
             integer, fraction);
    put(w, text);
    return oracle_read_number(text_of(text));
}

static struct text make_string(struct writer *w)
{
    static const struct {
        const char *json;
        struct text bytes;
    } pieces[] = {
        {"a", {"a", 1}},
        {"b", {"b", 1}},
        {"ab", {"ab", 2}},
        {"1", {"1", 1}},
        {"-2.5", {"-2.5", 4}},
        {" ", {" ", 1}},
        {"B", {"B", 1}},
        {"\\n", {"\n", 1}},
        {"\\u0041", {"A", 1}},
        {"\\\"", {"\"", 1}},
        {"\\\\", {"\\", 1}},
        {"\\/", {"/", 1}},
        {"\\u0000", {"\0", 1}},
        {"\\ud83d\\ude00", {"\xf0\x9f\x98\x80", 4}},
        {"\xc3\xa9", {"\xc3\xa9", 2}},
        {"\\u00e9", {"\xc3\xa9", 2}},
        {"\x7f", {"\x7f", 1}},
        {"e5", {"e5", 2}},
        {"0", {"0", 1}},
        {"3", {"3", 1}},
        {"true", {"true", 4}},
        {"false", {"false", 5}},
    };
    struct text_builder bytes = {0}, encoded = {0};
    text_append_char(&encoded, '"');
    for (unsigned count = expression_byte(w->source, 4); count > 0; count--) {
        unsigned i = expression_byte(w->source, ARRAY_COUNT(pieces));
        text_append_cstr(&encoded, pieces[i].json);
        text_append(&bytes, pieces[i].bytes);
    }
    text_append_char(&encoded, '"');
    put(w, oracle_copy_text(w->o, &encoded).data);
    return oracle_copy_text(w->o, &bytes);
}

static struct oracle_value make_quoted_number(struct writer *w)
{
    static const char *const texts[] = {"0", "1", "2", "1.0", "1.5", "-0", "007", "1e400", "1772323200", "true"};
    const char *text = texts[expression_byte(w->source, ARRAY_COUNT(texts))];
    char quoted[32];
    snprintf(quoted, sizeof quoted, "\"%s\"", text);
    put(w, quoted);
    return oracle_string(text_of(text));
}

static struct oracle_value make_value(struct writer *w, unsigned depth);

static struct oracle_value make_container(struct writer *w, bool is_map, unsigned depth)
{
    static const struct {
        const char *json, *bytes;
    } keys[] = {{"\"a\"", "a"}, {"\"b\"", "b"}, {"\"c\"", "c"}, {"\"\\u0061\"", "a"}, {"\"a b\"", "a b"}};
    unsigned count = expression_byte(w->source, 4);
    size_t start = w->compact.length;
    struct oracle_value out = is_map ? oracle_map(w->o, count) : oracle_array(w->o, count);
    put(w, is_map ? "{" : "[");
    for (unsigned i = 0; i < count; i++) {
        unsigned key = is_map ? expression_byte(w->source, ARRAY_COUNT(keys)) : 0;
        if (i > 0) put(w, ",");
        if (is_map) put(w, keys[key].json);
        if (is_map) put(w, ":");
        struct oracle_value v = make_value(w, depth - 1);
        if (is_map)
            oracle_put(&out, text_of(keys[key].bytes), v);
        else
            out.items[i] = v;
    }
    put(w, is_map ? "}" : "]");
    out.source = arena_text(&w->o->arena, text_slice(w->compact.data + start, w->compact.length - start));
    return out;
}

static struct oracle_value make_value(struct writer *w, unsigned depth)
{
    switch (expression_byte(w->source, depth == 0 ? 6 : 8)) {
    case 0: put(w, "null"); return oracle_null();
    case 1: put(w, "true"); return oracle_bool(true);
    case 2: put(w, "false"); return oracle_bool(false);
    case 3: return make_number(w);
    case 4: return expression_byte(w->source, 3) == 0 ? make_quoted_number(w) : make_number(w);
    case 5: return oracle_string(make_string(w));
    case 6: return make_container(w, false, depth);
    default: return make_container(w, true, depth);
    }
}

void expression_make_event(struct oracle *o, struct expression_source *source, struct text_builder *json)
{
    static const char *const fields[] = {"a", "b", "c", "d", "e", "timestamp"};
    struct writer w = {.o = o, .source = source, .json = json};
    unsigned count = expression_byte(source, 8);
    o->event = oracle_map(o, count);
    put(&w, "{");
    put(&w, "\"event_type\":\"E\"");
    for (unsigned i = 0; i < count; i++) {
        unsigned at = expression_byte(source, 20);
        const char *field = fields[at < 6 ? at : i % 5];
        char key[24];
        snprintf(key, sizeof key, "\"%s\"", field);
        put(&w, ",");
        put(&w, key);
        put(&w, ":");
        oracle_put(&o->event, text_of(field), make_value(&w, 3));
    }
    put(&w, "}");
    text_builder_free(&w.compact);
}
