/* Tests validation and field extraction in the single-pass JSON scanner. */
#include "common/json/scan.h"

#include <stdlib.h>

#include "common/base/limits.h"
#include "tests/unit/test.h"

/* Scans a copy of `source` in a buffer of exactly the same size, so that AddressSanitizer detects any overread. */
static enum scan_status status_of(struct text source)
{
    char *copy = malloc(source.length == 0 ? 1 : source.length);
    struct scan_keys *keys = scan_keys_create(NULL, 0);
    struct scan_event event;
    if (source.length > 0) memcpy(copy, source.data, source.length);
    enum scan_status status = scan_event(keys, text_slice(copy, source.length), &event, NULL);
    scan_keys_free(keys);
    free(copy);
    return status;
}

#define STATUS(json) status_of(text_slice(json, sizeof(json) - 1))

TEST(event_must_be_exactly_one_json_object)
{
    CHECK_INT(STATUS("{}"), SCAN_OK);
    CHECK_INT(STATUS(" \t\r\n{ \"a\" : [ 1 , { } , [ ] , null ] , \"\" : \"x\" } \n"), SCAN_OK);
    CHECK_INT(STATUS(""), SCAN_MALFORMED);
    CHECK_INT(STATUS("   "), SCAN_MALFORMED);
    CHECK_INT(STATUS("not json"), SCAN_MALFORMED);
    CHECK_INT(STATUS("[1]"), SCAN_NOT_OBJECT);
    CHECK_INT(STATUS("\"a\""), SCAN_NOT_OBJECT);
    CHECK_INT(STATUS(" 12 "), SCAN_NOT_OBJECT);
    CHECK_INT(STATUS("null"), SCAN_NOT_OBJECT);
    CHECK_INT(STATUS("[1"), SCAN_MALFORMED);
    CHECK_INT(STATUS("{}{}"), SCAN_MALFORMED);
    CHECK_INT(STATUS("{} x"), SCAN_MALFORMED);
    CHECK_INT(STATUS("\xef\xbb\xbf{}"), SCAN_MALFORMED);
}

TEST(syntax_errors_are_detected_at_any_depth)
{
    static const char *const bad[] = {
        "{",
        "{\"a\"",
        "{\"a\":",
        "{\"a\":1",
        "{\"a\":1,",
        "{\"a\":1,}",
        "{,}",
        "{\"a\" 1}",
        "{\"a\":}",
        "{a:1}",
        "{'a':1}",
        "{\"a\":1 \"b\":2}",
        "{\"a\":tru}",
        "{\"a\":True}",
        "{\"a\":nul}",
        "{\"a\":nullx}",
        "{\"a\":01}",
        "{\"a\":-}",
        "{\"a\":+1}",
        "{\"a\":.5}",
        "{\"a\":1.}",
        "{\"a\":1e}",
        "{\"a\":1e+}",
        "{\"a\":0x1}",
        "{\"a\":NaN}",
        "{\"a\":1_0}",
        "{\"a\":\"\\x\"}",
        "{\"a\":\"\\u12g4\"}",
        "{\"a\":\"\\u12\"}",
        "{\"a\":\"\t\"}",
        "{\"a\":\"\n\"}",
        "{\"a\":\"abc}",
        "{\"a\":\"abc\\\"}",
        "{\"a\":[1,]}",
        "{\"a\":[,1]}",
        "{\"a\":[1 2]}",
        "{\"a\":[1}}",
        "{\"a\":{\"b\":1]}",
        "{\"a\":[}]}",
        "{\"a\":{1:2}}",
        "{\"a\":{\"b\"}}",
        "{\"a\":[1]]}",
        "{\"a\":/**/1}",
        "{\"a\":1}//x",
    };
    for (size_t i = 0; i < ARRAY_COUNT(bad); i++) {
        if (status_of(text_of(bad[i])) != SCAN_MALFORMED) test_fail(__FILE__, __LINE__, "not rejected: %s", bad[i]);
        char nested[128];
        snprintf(nested, sizeof nested, "{\"n\":[0,%s]}", bad[i]);
        if (status_of(text_of(nested)) != SCAN_MALFORMED) test_fail(__FILE__, __LINE__, "not rejected: %s", nested);
    }
    CHECK_INT(STATUS("{\"a\":\"\x00\"}"), SCAN_MALFORMED);
}

TEST(payload_must_be_utf8)
{
    CHECK_INT(STATUS("{\"a\":\"caf\xc3\xa9 \xe2\x98\x95 \xf0\x9f\x98\x80\"}"), SCAN_OK);
    CHECK_INT(STATUS("{\"a\":\"\xff\"}"), SCAN_NOT_UTF8);
    CHECK_INT(STATUS("{\"a\":\"\xc3\"}"), SCAN_NOT_UTF8);
    CHECK_INT(STATUS("{\"a\":\"\xc0\x80\"}"), SCAN_NOT_UTF8);
    CHECK_INT(STATUS("{\"a\":\"\xed\xa0\x80\"}"), SCAN_NOT_UTF8);
    CHECK_INT(STATUS("\xe9"), SCAN_NOT_UTF8);
    CHECK_INT(STATUS("{\xc3\xa9:1}"), SCAN_MALFORMED);
}

static enum scan_status nested(uint32_t levels, char open, char close)
{
    char json[512] = "{\"a\":";
    size_t at = 5;
    for (uint32_t i = 1; i < levels; i++) {
        json[at++] = open;
        if (open == '{') {
            memcpy(json + at, "\"a\":", 4);
            at += 4;
        }
    }
    json[at++] = '1';
    for (uint32_t i = 1; i < levels; i++) json[at++] = close;
    json[at++] = '}';
    return status_of(text_slice(json, at));
}

TEST(depth_is_limited_exactly)
{
    CHECK_INT(nested(64, '[', ']'), SCAN_OK);
    CHECK_INT(nested(65, '[', ']'), SCAN_TOO_DEEP);
    CHECK_INT(nested(64, '{', '}'), SCAN_OK);
    CHECK_INT(nested(65, '{', '}'), SCAN_TOO_DEEP);
}

static enum scan_status scan_with_field_count(uint32_t count)
{
    struct text_builder json = {0};
    text_append_char(&json, '{');
    for (uint32_t i = 0; i < count; i++) text_append_format(&json, "%s\"f%u\":1", i == 0 ? "" : ",", i);
    text_append_char(&json, '}');
    enum scan_status status = status_of(text_builder_view(&json));
    text_builder_free(&json);
    return status;
}

TEST(size_and_field_count_limits_are_exact)
{
    CHECK_INT(scan_with_field_count(LIMIT_PAYLOAD_FIELDS_MAX), SCAN_OK);
    CHECK_INT(scan_with_field_count(LIMIT_PAYLOAD_FIELDS_MAX + 1), SCAN_TOO_LARGE);
    size_t length = LIMIT_PAYLOAD_BYTES_MAX + 1;
    char *big = malloc(length);
    memset(big, ' ', length);
    memcpy(big, "{}", 2);
    CHECK_INT(status_of(text_slice(big, length - 1)), SCAN_OK);
    CHECK_INT(status_of(text_slice(big, length)), SCAN_TOO_LARGE);
    free(big);
}

/* ---- Field extraction ---- */
struct found {
    struct scan_event event;
    struct scan_value values[8];
    enum scan_status status;
};

static struct found find(const char *json, const char *const *names, uint32_t count)
{
    struct found found;
    struct text keys_text[8];
    for (uint32_t i = 0; i < count; i++) keys_text[i] = text_of(names[i]);
    struct scan_keys *keys = scan_keys_create(keys_text, count);
    found.status = scan_event(keys, text_of(json), &found.event, found.values);
    scan_keys_free(keys);
    return found;
}

TEST(requested_top_level_fields_are_returned_as_slices)
{
    static const char *const names[] = {"temp", "t", "o", "missing", "", "s"};
    struct found f = find("{\"temp\": -1.50e3 ,\"o\":{\"t\":1, \"x\":[2]},\"s\":\"a,}b\",\"\":true}", names, 6);
    CHECK_INT(f.status, SCAN_OK);
    CHECK_INT(f.values[0].kind, SCAN_NUMBER);
    CHECK_TEXT(f.values[0].text, "-1.50e3");
    CHECK_INT(f.values[1].kind, SCAN_MISSING);
    CHECK_INT(f.values[2].kind, SCAN_OBJECT);
    CHECK_TEXT(f.values[2].text, "{\"t\":1, \"x\":[2]}");
    CHECK_INT(f.values[3].kind, SCAN_MISSING);
    CHECK_INT(f.values[4].kind, SCAN_TRUE);
    CHECK_INT(f.values[5].kind, SCAN_STRING);
    CHECK_TEXT(f.values[5].text, "a,}b");
}

TEST(last_duplicate_field_wins_and_keys_are_unescaped)
{
    static const char *const names[] = {"a", "t\xc3\xa9"};
    struct found f = find("{\"a\":1,\"\\u0061\":\"\\n\",\"t\\u00e9\":null}", names, 2);
    CHECK_INT(f.status, SCAN_OK);
    CHECK_INT(f.values[0].kind, SCAN_ESCAPED);
    CHECK_TEXT(f.values[0].text, "\\n");
    CHECK_INT(f.values[1].kind, SCAN_NULL);
}

TEST(type_comes_from_event_type_and_falls_back_to_type)
{
    static const char *const cases[][2] = {
        {"{\"event_type\":\"A\",\"type\":\"B\"}", "A"},
        {"{\"type\":\"B\"}", "B"},
        {"{\"event_type\":42,\"type\":\"B\"}", "B"},
        {"{\"event_type\":\"\",\"type\":\"B\"}", "B"},
        {"{\"event_type\":\"A\",\"event_type\":\"C\"}", "C"},
        {"{\"event_type\":\"A\",\"event_type\":null}", ""},
        {"{\"type\":\"\"}", ""},
        {"{\"a\":{\"type\":\"B\"}}", ""},
        {"{\"event\\u005ftype\":\"A\"}", "A"},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct found f = find(cases[i][0], NULL, 0);
        CHECK_INT(f.status, SCAN_OK);
        CHECK_TEXT(f.event.type.kind == SCAN_MISSING ? TEXT("") : f.event.type.text, cases[i][1]);
    }
}

TEST(envelope_has_only_type_data_and_optional_timestamp)
{
    static const char *const names[] = {"a", "timestamp", "data", "type"};
    struct found f = find("{\"event_type\":\"E\",\"data\":{\"a\":1,\"type\":2},\"timestamp\":7}", names, 4);
    CHECK(f.status == SCAN_OK && f.event.is_envelope);
    CHECK_TEXT(f.event.body, "{\"a\":1,\"type\":2}");
    CHECK_TEXT(f.values[0].text, "1");
    CHECK_TEXT(f.values[1].text, "7");
    CHECK_INT(f.values[2].kind, SCAN_MISSING);
    CHECK_TEXT(f.values[3].text, "2");
    f = find("{\"type\":\"E\",\"timestamp\":7,\"data\":{\"timestamp\":8}}", names, 4);
    CHECK(f.status == SCAN_OK && f.event.is_envelope && f.event.timestamp.kind == SCAN_MISSING);
    CHECK_TEXT(f.values[1].text, "8");
    f = find("{\"event_type\":\"E\",\"ts\":1,\"data\":{\"a\":1}}", names, 4);
    CHECK(f.status == SCAN_OK && !f.event.is_envelope);
    CHECK_INT(f.values[0].kind, SCAN_MISSING);
    CHECK_TEXT(f.values[2].text, "{\"a\":1}");
    CHECK(!find("{\"event_type\":\"E\",\"data\":[1]}", names, 4).event.is_envelope);
    CHECK(!find("{\"data\":{\"a\":1}}", names, 4).event.is_envelope);
    CHECK(!find("{\"event_type\":5,\"data\":{\"a\":1}}", names, 4).event.is_envelope);
}

TEST(fields_of_an_injected_event_are_never_an_envelope)
{
    struct text name = TEXT("data"), body;
    struct scan_keys *keys = scan_keys_create(&name, 1);
    struct scan_value value;
    CHECK_INT(scan_fields(keys, TEXT(" {\"type\":\"E\",\"data\":{}} "), &body, &value), SCAN_OK);
    CHECK_TEXT(body, "{\"type\":\"E\",\"data\":{}}");
    CHECK_INT(value.kind, SCAN_OBJECT);
    CHECK_INT(scan_fields(keys, TEXT("[]"), &body, &value), SCAN_NOT_OBJECT);
    scan_keys_free(keys);
}

/* ---- Iteration ---- */
TEST(fields_and_elements_are_iterated_in_order)
{
    struct scan_cursor cursor = scan_cursor_of(TEXT("{ \"a\" : [1,\"]\"] , \"b\\\"\":{\"x\":\"}\"},\"c\":-2}"));
    struct scan_value key, value;
    CHECK(scan_next_member(&cursor, &key, &value));
    CHECK_TEXT(key.text, "a");
    CHECK_TEXT(value.text, "[1,\"]\"]");
    CHECK(scan_next_member(&cursor, &key, &value) && key.kind == SCAN_ESCAPED);
    CHECK_TEXT(value.text, "{\"x\":\"}\"}");
    CHECK(scan_next_member(&cursor, &key, &value));
    CHECK_TEXT(value.text, "-2");
    CHECK(!scan_next_member(&cursor, &key, &value));
    cursor = scan_cursor_of(TEXT("[ true , \"\\\\\" ,[] ]"));
    CHECK(scan_next_element(&cursor, &value) && value.kind == SCAN_TRUE);
    CHECK(scan_next_element(&cursor, &value));
    CHECK_TEXT(value.text, "\\\\");
    CHECK(scan_next_element(&cursor, &value) && value.kind == SCAN_ARRAY);
    CHECK(!scan_next_element(&cursor, &value));
    cursor = scan_cursor_of(TEXT("[ ]"));
    CHECK(!scan_next_element(&cursor, &value));
}

TEST(a_string_ends_at_the_first_quote_after_an_even_number_of_backslashes)
{
    static const char *const pieces[] = {"a", "\\\\", "\\\"", "\\n"};
    for (uint32_t choice = 0; choice < 1024; choice++) {
        OWNED(text_builder) content = {0}, json = {0};
        struct scan_value value;
        for (uint32_t shift = 0; shift < 10; shift += 2) text_append_cstr(&content, pieces[choice >> shift & 3]);
        text_append_format(&json, "[[\"%s\"],\"%s\",7]", content.data, content.data);
        struct scan_cursor cursor = scan_cursor_of(text_builder_view(&json));
        CHECK(scan_next_element(&cursor, &value) && value.text.length == content.length + 4);
        CHECK(scan_next_element(&cursor, &value) && value.kind == (choice == 0 ? SCAN_STRING : SCAN_ESCAPED));
        CHECK_TEXT(value.text, content.data);
        CHECK(scan_next_element(&cursor, &value) && value.kind == SCAN_NUMBER);
    }
}

TEST(escapes_are_resolved_and_lone_surrogates_replaced)
{
    char out[64];
    struct text escaped = TEXT("\\\"\\\\\\/\\b\\f\\n\\r\\t\\u00e9\\u2615\\ud83d\\ude00\\ud800x\\udc00");
    size_t length = scan_unescape(escaped, out);
    CHECK_TEXT(text_slice(out, length), "\"\\/\b\f\n\r\t\xc3\xa9\xe2\x98\x95\xf0\x9f\x98\x80\xef\xbf\xbdx\xef\xbf\xbd");
    struct scan_value key = {.kind = SCAN_ESCAPED, .text = TEXT("a\\u00e9")};
    CHECK(scan_text_equal(&key, TEXT("a\xc3\xa9")));
    CHECK(!scan_text_equal(&key, TEXT("a\xc3")));
    CHECK(!scan_text_equal(&key, TEXT("a\xc3\xa9x")));
}

TEST(compacting_removes_whitespace_only_outside_strings)
{
    char out[64];
    struct text source = TEXT("[ 1 , \"a b\\\" c\" ,\t{ \"x\" : 2.50 } ]\n");
    CHECK_TEXT(text_slice(out, scan_compact(source, out)), "[1,\"a b\\\" c\",{\"x\":2.50}]");
}

TEST(truncated_events_are_rejected_without_overread)
{
    const char *json = "{\"a\":[1.5e3,true,null,{\"b\":\"x\\u00e9\\n\xc3\xa9\"}],\"c\":-0.25,\"dddddddddddddddd\":"
                       "\"eeeeeeeeeeeeeeeeeeeee\"}";
    for (size_t length = 0; length < strlen(json); length++)
        if (status_of(text_slice(json, length)) == SCAN_OK) test_fail(__FILE__, __LINE__, "accepted %zu bytes", length);
    CHECK_INT(status_of(text_of(json)), SCAN_OK);
}
