/* Fuzzes the JSON event scanner. The fast path for known shapes must return the same results as the strict scanner.
 *
 * The scanner must also agree with the control plane's JSON parser on validity and field values. The intended
 * differences are duplicate fields (the last one wins), NUL escapes, unpaired surrogates and size limits. */
#include <stdlib.h>

#include "common/base/limits.h"
#include "common/json/scan.h"
#include "common/json/shape.h"
#include "common/json/value.h"

#define NAMES 3u
#define PATHS 3u /* In the result arrays, path values follow the top-level fields. */

static const struct {
    uint32_t parent;
    const char *name;
} paths[PATHS] = {{1, "k"}, {2, "a"}, {NAMES + 1, "k"}};

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void compare_field(const struct json *body, const char *name, const struct scan_value *found)
{
    const struct json *expected = json_get(body, name);
    struct text text;
    double number;
    INVARIANT((expected == NULL) == (found->kind == SCAN_MISSING));
    if (expected == NULL) return;
    INVARIANT(json_is(expected, JSON_STRING) == (found->kind == SCAN_STRING || found->kind == SCAN_ESCAPED));
    INVARIANT(json_is(expected, JSON_OBJECT) == (found->kind == SCAN_OBJECT));
    INVARIANT(json_is(expected, JSON_ARRAY) == (found->kind == SCAN_ARRAY));
    if (json_as_text(expected, &text) == 0 && memchr(text.data, 0xef, text.length) == NULL)
        INVARIANT(scan_text_equal(found, text));
    if (found->kind == SCAN_NUMBER && json_as_f64(expected, &number) == 0) {
        char copy[512];
        if (found->text.length >= sizeof copy) return;
        memcpy(copy, found->text.data, found->text.length);
        copy[found->text.length] = '\0';
        INVARIANT(strtod(copy, NULL) == number);
    }
}

static bool same_value(const struct scan_value *a, const struct scan_value *b)
{
    return a->kind == b->kind &&
           (a->kind == SCAN_MISSING || (a->text.data == b->text.data && a->text.length == b->text.length));
}

static void check_same(const struct scan_event *event, const struct scan_value *values,
                       const struct scan_event *expected_event, const struct scan_value *expected)
{
    INVARIANT(same_value(&event->type, &expected_event->type) &&
              same_value(&event->timestamp, &expected_event->timestamp));
    INVARIANT(event->body.data == expected_event->body.data && event->body.length == expected_event->body.length);
    INVARIANT(event->is_envelope == expected_event->is_envelope);
    INVARIANT(event->has_event_type == expected_event->has_event_type);
    for (size_t i = 0; i < NAMES; i++) INVARIANT(same_value(&values[i], &expected[i]));
}

/* Compares the fast and strict scanners on each line. A line is scanned twice, so that the second scan uses the learned
 * shape. */
static void compare_with_strict(struct scan_keys *keys, struct text messages)
{
    struct text message;
    for (bool has_more = true; has_more;) {
        has_more = text_cut(messages, '\n', &message, &messages);
        for (unsigned pass = 0; pass < 2; pass++) {
            struct scan_value values[NAMES + PATHS], expected[NAMES + PATHS];
            struct scan_event event, expected_event;
            enum scan_status status = scan_event(keys, message, &event, values);
            INVARIANT(status == scan_event_strictly(keys, message, &expected_event, expected));
            if (status != SCAN_OK) continue;
            check_same(&event, values, &expected_event, expected);
            for (size_t i = 0; i < PATHS; i++) {
                const struct scan_value *parent = &values[paths[i].parent];
                struct scan_value nested = {.kind = SCAN_MISSING};
                if (parent->kind == SCAN_OBJECT) nested = scan_member(parent->text, text_of(paths[i].name));
                INVARIANT(same_value(&values[NAMES + i], &nested) && same_value(&expected[NAMES + i], &nested));
            }
        }
    }
}

/* Checks that all SIMD widths recognize the same messages and agree with the strict scanner. A line is scanned three
 * times, because the second scan builds the shape's pattern. */
static void compare_widths(const struct scan_keys *keys, struct text messages)
{
    const struct shape_vectors *vectors[SHAPE_VECTORS];
    struct shapes *shapes[SHAPE_VECTORS];
    uint32_t count = shape_vectors_supported(vectors);
    struct text message;
    for (uint32_t i = 0; i < count; i++) shapes[i] = shapes_create(NAMES, vectors[i]);
    for (bool has_more = true; has_more;) {
        has_more = text_cut(messages, '\n', &message, &messages);
        for (unsigned pass = 0; pass < 3; pass++) {
            struct scan_value values[NAMES], expected[NAMES];
            struct scan_event event, expected_event;
            enum scan_status status = scan_event_strictly(keys, message, &expected_event, expected);
            bool is_first_known = false, has_name = status == SCAN_OK && expected_event.type.kind != SCAN_MISSING;
            for (uint32_t i = 0; i < count; i++) {
                bool is_known = shapes_read(shapes[i], message, &event, values);
                INVARIANT(i == 0 || is_known == is_first_known);
                is_first_known = is_known;
                INVARIANT(!is_known || status == SCAN_OK);
                if (is_known)
                    check_same(&event, values, &expected_event, expected);
                else if (has_name && memmem(message.data, message.length, "\"\"", 2) == NULL &&
                         shapes_may_learn(shapes[i]))
                    shapes_learn(shapes[i], message, &expected_event, expected);
            }
        }
    }
    for (uint32_t i = 0; i < count; i++) shapes_free(shapes[i]);
}

/* Returns true if the parser error concerns JSON that the control plane rejects but event payloads may contain. */
static bool is_control_plane_restriction(const char *message)
{
    return strstr(message, "number") != NULL || strstr(message, "\\u") != NULL ||
           strstr(message, "surrogate") != NULL || strstr(message, "NUL") != NULL;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct text names[NAMES] = {TEXT("temperature"), TEXT("a"), TEXT("k")};
    struct text source = text_slice((const char *)data, size);
    struct scan_keys *keys = scan_keys_create(names, ARRAY_COUNT(names));
    struct scan_value values[ARRAY_COUNT(names)];
    struct scan_event event;
    struct json *tree = NULL;
    struct json_error why = {0};
    enum scan_status status = scan_event(keys, source, &event, values);
    int rc = json_parse(&tree, source, &why);
    if (rc == 0 && json_is(tree, JSON_OBJECT)) {
        INVARIANT(status == SCAN_OK || status == SCAN_TOO_LARGE);
        const struct json *body = status == SCAN_OK && event.is_envelope ? json_get(tree, "data") : tree;
        for (size_t i = 0; i < ARRAY_COUNT(names) && status == SCAN_OK; i++)
            compare_field(body, names[i].data, &values[i]);
    } else if (rc == 0) {
        INVARIANT(status == SCAN_NOT_OBJECT);
    } else if (status == SCAN_OK) {
        INVARIANT(rc == ERR_EXISTS || rc == ERR_TOO_BIG || is_control_plane_restriction(why.message));
    }
    compare_widths(keys, source);
    for (size_t i = 0; i < PATHS; i++) scan_keys_add(keys, paths[i].parent, text_of(paths[i].name));
    compare_with_strict(keys, source);
    json_free(tree);
    scan_keys_free(keys);
    return 0;
}
