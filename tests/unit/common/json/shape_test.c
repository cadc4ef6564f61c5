/* Tests the shape cache, which speeds up the scanning of messages with a known layout. Whenever a cached shape matches
 * a message, the result must equal that of the strict scanner. All SIMD implementations must agree with the portable
 * one. */
#include "common/json/shape.h"

#include <stdlib.h>

#include "common/base/err.h"
#include "common/base/mem.h"
#include "common/base/rng.h"
#include "tests/unit/test.h"

#define VALUES 5u
static const struct text names[VALUES] = {{"temperature", 11}, {"a", 1}, {"note", 4}, {"timestamp", 9}, {"d", 1}};

static void append_string(struct text_builder *out, struct rng *rng)
{
    static const char *const pieces[] = {"x",        "warm ", "a longer piece of text, with {braces}: and more ",
                                         "\xc3\xa9", "\\n",   ","};
    text_append_char(out, '"');
    for (uint64_t left = rng_below(rng, 4); left > 0; left--)
        text_append_cstr(out, pieces[rng_below(rng, rng_below(rng, 4) == 0 ? 6 : 3)]);
    text_append_char(out, '"');
}

static void append_scalar(struct text_builder *out, struct rng *rng)
{
    static const char *const others[] = {"0",
                                         "-0.5",
                                         "1",
                                         "12.25",
                                         "-7",
                                         "1e5",
                                         "123456789012345678",
                                         "0.000000000000000000000001",
                                         "true",
                                         "false",
                                         "null",
                                         "1013.25",
                                         "-1.5E-3",
                                         "12345678901234567890123456789012345.5"};
    if (rng_below(rng, 3) == 0)
        append_string(out, rng);
    else
        text_append_cstr(out, others[rng_below(rng, ARRAY_COUNT(others))]);
}

static void append_object(struct text_builder *out, struct rng *rng, unsigned depth)
{
    static const char *const keys[] = {
        "event_type", "type",      "temperature", "a",
        "note",       "timestamp", "d",           "data",
        "\\u0061",    "k",         "caf\xc3\xa9", "a_name_that_is_longer_than_one_vector_of_any_kind_there_is"};
    text_append_char(out, '{');
    for (uint64_t i = 0, count = rng_below(rng, 7); i < count; i++) {
        text_append_format(out, "%s\"%s\":%s", i > 0 ? "," : "", keys[rng_below(rng, ARRAY_COUNT(keys))],
                           rng_below(rng, 8) == 0 ? " " : "");
        if (depth > 0 && rng_below(rng, 4) == 0)
            append_object(out, rng, depth - 1);
        else if (rng_below(rng, 8) == 0)
            text_append_cstr(out, "[1,\"b\",[]]");
        else
            append_scalar(out, rng);
    }
    text_append_char(out, '}');
}

static bool same_value(const struct scan_value *a, const struct scan_value *b)
{
    if (a->kind != b->kind) return false;
    return a->kind == SCAN_MISSING || (a->text.data == b->text.data && a->text.length == b->text.length);
}

static bool same_event(const struct scan_event *a, const struct scan_event *b)
{
    return same_value(&a->type, &b->type) && same_value(&a->timestamp, &b->timestamp) &&
           a->is_envelope == b->is_envelope && a->has_event_type == b->has_event_type && a->body.data == b->body.data &&
           a->body.length == b->body.length;
}

/* Returns a heap copy without padding, so that AddressSanitizer detects reads beyond either end. */
static char *copy_of(struct text source)
{
    char *copy = mem_alloc(source.length + (source.length == 0));
    memcpy(copy, source.data, source.length);
    return copy;
}

/* Checks that the shape cache and the strict scanner agree on `source`. Returns 1 on a cache hit and 0 on a miss. */
static unsigned compare_with_strict(struct shapes *shapes, const struct scan_keys *keys, struct text source,
                                    bool learns)
{
    struct scan_value expected[VALUES], found[VALUES];
    struct scan_event expected_event, event;
    enum scan_status status = scan_event_strictly(keys, source, &expected_event, expected);
    bool is_hit = shapes_read(shapes, source, &event, found);
    if (is_hit) {
        bool is_same = status == SCAN_OK && same_event(&event, &expected_event);
        for (size_t i = 0; is_same && i < VALUES; i++) is_same = same_value(&found[i], &expected[i]);
        if (!is_same)
            test_fail(__FILE__, __LINE__, "result differs from the strict scanner: %.*s", (int)source.length,
                      source.data);
    }
    bool is_empty_type = memmem(source.data, source.length, "type\":\"\"", 8) != NULL ||
                         memmem(source.data, source.length, "type\": \"\"", 9) != NULL;
    if (learns && !is_hit && status == SCAN_OK && !is_empty_type && shapes_may_learn(shapes))
        shapes_learn(shapes, source, &expected_event, expected);
    return is_hit;
}

/* Randomly replaces, truncates or duplicates up to two bytes. Most replacement bytes are valid inside JSON scalars. */
static void mutate(struct text_builder *out, struct rng *rng)
{
    static const char bytes[] = "0123456789.-eE\"\\{}[],: tfn\x01\x80\xc3";
    for (uint64_t left = rng_below(rng, 3); left > 0 && out->length > 0; left--) {
        size_t at = rng_below(rng, out->length);
        if (rng_below(rng, 3) > 0)
            out->data[at] = bytes[rng_below(rng, sizeof bytes - 1)];
        else if (rng_below(rng, 2) == 0)
            out->length -= rng_below(rng, 3) < out->length ? rng_below(rng, 2) : 0;
        else {
            char duplicate = out->data[at];
            text_append_char(out, 'x');
            memmove(out->data + at + 1, out->data + at, out->length - at - 1);
            out->data[at] = duplicate;
        }
    }
}

/* Copies `source` with random changes to its digits. This simulates a message with the same layout and different
 * values. */
static void change_scalars(struct text_builder *out, struct text source, struct rng *rng)
{
    text_builder_clear(out);
    for (size_t i = 0; i < source.length; i++) {
        char c = source.data[i];
        bool is_digit = c >= '0' && c <= '9';
        if (is_digit && rng_below(rng, 4) == 0) text_append_char(out, (char)('0' + rng_below(rng, 10)));
        if (is_digit && rng_below(rng, 4) == 0) continue;
        text_append_char(out, is_digit ? (char)('0' + rng_below(rng, 10)) : c);
    }
}

TEST(all_simd_implementations_match_the_strict_scanner)
{
    const struct shape_vectors *vectors[SHAPE_VECTORS];
    struct shapes *shapes[SHAPE_VECTORS];
    struct rng rng;
    rng_init(&rng, 42);
    uint32_t count = shape_vectors_supported(vectors);
    unsigned hits = 0;
    struct scan_keys *keys = scan_keys_create(names, VALUES);
    struct text_builder sample = {0}, other = {0};
    for (unsigned round = 0; round < 3000; round++) {
        for (uint32_t w = 0; w < count; w++) shapes[w] = shapes_create(VALUES, vectors[w]);
        text_builder_clear(&sample);
        append_object(&sample, &rng, 2);
        for (uint32_t w = 0; w < count; w++)
            (void)compare_with_strict(shapes[w], keys, text_builder_view(&sample), true);
        for (unsigned i = 0; i < 12; i++) {
            change_scalars(&other, text_builder_view(&sample), &rng);
            if (i % 3 > 0) mutate(&other, &rng);
            char *copy = copy_of(text_builder_view(&other));
            unsigned first = compare_with_strict(shapes[0], keys, text_slice(copy, other.length), false);
            for (uint32_t w = 1; w < count; w++)
                CHECK_INT(compare_with_strict(shapes[w], keys, text_slice(copy, other.length), false), first);
            hits += first;
            free(copy);
        }
        for (uint32_t w = 0; w < count; w++) shapes_free(shapes[w]);
    }
    CHECK(hits > 1000); /* Results are compared only on cache hits, so require enough hits. */
    text_builder_free(&sample);
    text_builder_free(&other);
    scan_keys_free(keys);
}

TEST(alternating_message_layouts_are_all_cached)
{
    struct scan_keys *keys = scan_keys_create(names, VALUES);
    struct shapes *shapes = shapes_create(VALUES, NULL);
    unsigned hits = 0;
    char message[128];
    for (unsigned i = 0; i < 400; i++) {
        int length = snprintf(message, sizeof message, "{\"type\":\"Kind%u\",\"member_%u\":%u,\"temperature\":%u.5}", i,
                              i % SHAPES_MAX, i, i);
        hits += compare_with_strict(shapes, keys, text_slice(message, (size_t)length), true);
    }
    CHECK_INT(hits, 400 - SHAPES_MAX);
    shapes_free(shapes);
    scan_keys_free(keys);
}

TEST(messages_with_unique_layouts_fall_back_to_the_strict_scanner)
{
    struct scan_keys *keys = scan_keys_create(names, VALUES);
    struct shapes *shapes = shapes_create(VALUES, NULL);
    char message[128];
    for (unsigned i = 0; i < 2000; i++) {
        int length =
            snprintf(message, sizeof message, "{\"type\":\"Kind\",\"member_%u\":%u,\"temperature\":0.5}", i, i);
        CHECK_INT(compare_with_strict(shapes, keys, text_slice(message, (size_t)length), true), 0);
    }
    shapes_free(shapes);
    scan_keys_free(keys);
}

TEST(empty_type_field_falls_back_to_the_other_type_field)
{
    struct scan_keys *keys = scan_keys_create(names, VALUES);
    struct scan_value values[VALUES];
    struct scan_event event;
    CHECK_INT(scan_event(keys, TEXT("{\"event_type\":\"First\",\"type\":\"Second\",\"a\":1}"), &event, values),
              SCAN_OK);
    CHECK_TEXT(event.type.text, "First");
    CHECK_INT(scan_event(keys, TEXT("{\"event_type\":\"Other\",\"type\":\"\",\"a\":23}"), &event, values), SCAN_OK);
    CHECK_TEXT(event.type.text, "Other");
    CHECK_TEXT(values[1].text, "23");
    CHECK_INT(scan_event(keys, TEXT("{\"event_type\":\"\",\"type\":\"Second\",\"a\":1}"), &event, values), SCAN_OK);
    CHECK_TEXT(event.type.text, "Second");
    scan_keys_free(keys);
}

TEST(nested_fields_are_extracted_with_cached_shapes)
{
    struct scan_keys *keys = scan_keys_create(names, VALUES);
    struct scan_value values[VALUES + 3];
    struct scan_event event;
    CHECK_INT(scan_keys_add(keys, 4, TEXT("temperature")), VALUES);
    CHECK_INT(scan_keys_add(keys, scan_keys_add(keys, 4, TEXT("a")), TEXT("b")), VALUES + 2);
    CHECK_INT(scan_keys_add(keys, 4, TEXT("a")), VALUES + 1);
    CHECK_INT(scan_keys_count(keys), VALUES + 3);
    for (unsigned i = 0; i < 20; i++) {
        char message[128], expected[16];
        bool is_deep = i % 2 != 0; /* Alternate between two shapes. Only the second shape contains d.a.b. */
        const char *rest = is_deep ? ",\"a\":{\"b\":true}" : "";
        int length = snprintf(message, sizeof message,
                              "{\"type\":\"Kind\",\"d\":{\"temperature\":0,\"temperature\":%u.5%s}}", i * i, rest);
        snprintf(expected, sizeof expected, "%u.5", i * i);
        CHECK_INT(scan_event(keys, text_slice(message, (size_t)length), &event, values), SCAN_OK);
        CHECK_TEXT(values[VALUES].text, expected);
        CHECK_INT(values[VALUES + 2].kind, is_deep ? SCAN_TRUE : SCAN_MISSING);
    }
    CHECK_INT(scan_event(keys, TEXT("{\"d\":{\"temperature\":7}}"), &event, values), SCAN_OK);
    CHECK_TEXT(values[VALUES].text, "7"); /* The message is too short for the shape cache. */
    CHECK_INT(values[VALUES + 2].kind, SCAN_MISSING);
    scan_keys_free(keys);
}

/* The 13th shape evicts the first one and must not inherit its patterns. Here the stale pattern covers 63 bytes, but
 * 255 bytes follow in the message. */
TEST(evicting_a_shape_discards_its_patterns)
{
    struct scan_keys *keys = scan_keys_create(names, VALUES);
    struct shapes *shapes = shapes_create(VALUES, NULL);
    char message[512], note[53];
    memset(note, 'x', 52);
    note[52] = '\0';
    for (unsigned i = 0; i <= 2 * SHAPES_MAX; i++) { /* Scan each layout twice, except for the last layout. */
        int length = snprintf(message, sizeof message, "{\"member_%02u\":1,\"note\":\"%s\"}", i / 2, note);
        CHECK_INT(compare_with_strict(shapes, keys, text_slice(message, (size_t)length), true), i % 2);
    }
    size_t length = strlen(message), all = strlen("{\"member_00\":1") + 255;
    memset(message + length, 'x', all - length);
    CHECK_INT(compare_with_strict(shapes, keys, text_slice(message, all), false), 0);
    shapes_free(shapes);
    scan_keys_free(keys);
}

/* Alternates between runs of messages with and without commas in a string. */
TEST(commas_inside_strings_do_not_cause_cache_misses)
{
    struct scan_keys *keys = scan_keys_create(names, VALUES);
    struct shapes *shapes = shapes_create(VALUES, NULL);
    static const char *const notes[] = {"a, b", "a: {1, 2}", ",,,", "plain", "still plain", "x,y"};
    unsigned hits = 0;
    char message[128];
    for (unsigned i = 0; i < 60; i++) {
        int length = snprintf(message, sizeof message, "{\"type\":\"Kind\",\"note\":\"%s\",\"temperature\":%u.5}",
                              notes[i % ARRAY_COUNT(notes)], i);
        hits += compare_with_strict(shapes, keys, text_slice(message, (size_t)length), true);
    }
    CHECK_INT(hits, 59);
    shapes_free(shapes);
    scan_keys_free(keys);
}

TEST(escaped_strings_match_a_shape_and_are_marked_as_escaped)
{
    struct scan_keys *keys = scan_keys_create(names, VALUES);
    struct shapes *shapes = shapes_create(VALUES, NULL);
    static const char *const notes[] = {"plain",     "K\\u00f6ln",      "a\\/b\\n", "",
                                        "\\\\u0061", "caf\xc3\xa9 \\t", "a\\\"b"};
    unsigned hits = 0;
    char message[128];
    for (unsigned i = 0; i < 60; i++) {
        int length = snprintf(message, sizeof message, "{\"type\":\"Kind\",\"note\":\"%s\",\"temperature\":%u.5}",
                              notes[i % ARRAY_COUNT(notes)], i);
        hits += compare_with_strict(shapes, keys, text_slice(message, (size_t)length), true);
    }
    CHECK_INT(hits, 59);
    static const char *const bad[] = {"\\", "\\x", "\\u12g4", "a\\u123", "\x01", "\\n\xff", "a\"b"};
    for (unsigned i = 0; i < ARRAY_COUNT(bad); i++) {
        int length =
            snprintf(message, sizeof message, "{\"type\":\"Kind\",\"note\":\"%s\",\"temperature\":%u.5}", bad[i], i);
        CHECK_INT(compare_with_strict(shapes, keys, text_slice(message, (size_t)length), false), 0);
    }
    shapes_free(shapes);
    scan_keys_free(keys);
}
