/* Tests the JSON writer: separators, escapes, number formatting and round trips. */
#include <math.h>
#include <stdlib.h>

#include "common/json/value.h"
#include "tests/unit/test.h"

TEST(writer_separates_fields_and_elements_with_commas)
{
    struct text_builder out = {0};
    struct json_writer w = json_writer_of(&out);
    json_begin_object(&w);
    json_field_u64(&w, "a", 1);
    json_put_key(&w, "list");
    json_begin_array(&w);
    json_put_null(&w);
    json_begin_object(&w);
    json_end_object(&w);
    json_put_bool(&w, true);
    json_end_array(&w);
    json_field_cstr(&w, "none", NULL);
    json_field_raw(&w, "raw", TEXT("[1]"));
    json_field_value(&w, "missing", NULL);
    json_field_null(&w, "null");
    json_field_bool(&w, "no", false);
    json_field_time(&w, "at", UINT64_C(1772359203123));
    json_end_object(&w);
    CHECK_STR(text_builder_cstr(&out),
              "{\"a\":1,\"list\":[null,{},true],\"none\":null,\"raw\":[1],\"missing\":null,\"null\":null,\"no\":false,"
              "\"at\":\"2026-03-01T10:00:03.123Z\"}");
    text_builder_free(&out);
}

/* Checks the output for a string of `length` characters with `special` at `position`. If `position` is out of range,
 * the string has no special character. */
static void check_text(size_t length, size_t position, const char *special, const char *escaped)
{
    struct text_builder source = {0}, expected = {0}, out = {0};
    struct json_writer w = json_writer_of(&out);
    text_append_char(&expected, '"');
    for (size_t i = 0; i < length; i++) {
        text_append_cstr(&source, i == position ? special : "x");
        text_append_cstr(&expected, i == position ? escaped : "x");
    }
    text_append_char(&expected, '"');
    json_put_text(&w, text_builder_view(&source));
    CHECK_STR(text_builder_cstr(&out), text_builder_cstr(&expected));
    text_builder_free(&source);
    text_builder_free(&expected);
    text_builder_free(&out);
}

TEST(special_characters_are_handled_at_every_offset)
{
    static const char *const specials[][2] = {{"\"", "\\\""},      {"\\", "\\\\"},           {"\n", "\\n"},
                                              {"\x01", "\\u0001"}, {"\xff", "\xef\xbf\xbd"}, {"\xc3\xa9", "\xc3\xa9"},
                                              {"\x7f", "\x7f"}};
    for (size_t length = 0; length <= 33; length++)
        for (size_t position = 0; position <= length; position++)
            for (size_t i = 0; i < ARRAY_COUNT(specials); i++)
                check_text(length, position, specials[i][0], specials[i][1]);
}

static void check_number(double value, const char *expected)
{
    struct text_builder out = {0};
    struct json_writer w = json_writer_of(&out);
    json_put_f64(&w, value);
    CHECK_STR(text_builder_cstr(&out), expected);
    text_builder_free(&out);
}

TEST(writer_uses_the_shortest_number_that_round_trips)
{
    check_number(0, "0");
    check_number(-0.0, "-0");
    check_number(100, "100");
    check_number(0.1, "0.1");
    check_number(1.0 / 3, "0.3333333333333333");
    check_number(9007199254740991.0, "9007199254740991");
    check_number(1e300, "1e+300");
    check_number(5e-324, "5e-324");
    check_number(-123.456, "-123.456");
    check_number((double)NAN, "null");
    check_number((double)INFINITY, "null");
}

/* Checks that `value` is formatted like "%g" at the lowest precision that round-trips. The format must never change,
 * because these strings are stored in the replicated state. */
static void check_fraction(double value)
{
    char expected[32];
    if (!(floor(value) < value) || fabs(value) < 1e-4) return;
    for (int precision = 1; precision <= 17; precision++) {
        snprintf(expected, sizeof expected, "%.*g", precision, value);
        if (strtod(expected, NULL) == value) break;
    }
    check_number(value, expected);
}

TEST(fractions_match_the_shortest_printf_g_format)
{
    uint64_t state = 7;
    for (int i = 0; i < 60000; i++) {
        state = state * 6364136223846793005u + 1442695040888963407u;
        uint64_t digits = (state >> 11) % (uint64_t)pow(10, i % 16 + 1);
        double decimal = (double)digits / pow(10, (double)(state >> 7 & 15) + 1), sign = i % 2 == 0 ? 1 : -1;
        check_fraction(sign * decimal);
        check_fraction(sign * nextafter(decimal, (double)INFINITY));
        /* Use a fully random mantissa. */
        check_fraction(sign * ldexp((double)(state >> 11 | UINT64_C(1) << 52), (int)(state >> 3 & 127) % 67 - 66));
    }
    /* At a power of two, the gap to the previous double is half the gap to the next. */
    for (int exponent = -14; exponent < 53; exponent++) {
        double power = ldexp(1, exponent);
        check_fraction(power);
        check_fraction(nextafter(power, 0));
        check_fraction(nextafter(power, (double)INFINITY));
    }
    check_fraction(1e-4);
    check_fraction(nextafter(1e-4, 1));
}

TEST(integers_from_2_pow_53_are_written_as_strings)
{
    struct text_builder out = {0};
    struct json_writer w = json_writer_of(&out);
    json_begin_array(&w);
    json_put_u64(&w, 9007199254740991);
    json_put_u64(&w, 9007199254740992);
    json_end_array(&w);
    CHECK_STR(text_builder_cstr(&out), "[9007199254740991,\"9007199254740992\"]");
    text_builder_free(&out);
}

TEST(strings_are_escaped_and_invalid_utf8_is_replaced)
{
    struct text_builder out = {0};
    struct json_writer w = json_writer_of(&out);
    json_put_text(&w, text_slice("a\"\\/\b\f\n\r\t\x01\0\x7f\xc3\xa9\xf0\x9f\x98\x80\xff\xc3(", 21));
    CHECK_STR(text_builder_cstr(&out),
              "\"a\\\"\\\\/\\b\\f\\n\\r\\t\\u0001\\u0000\x7f\xc3\xa9\xf0\x9f\x98\x80\xef\xbf\xbd\xef\xbf\xbd(\"");
    text_builder_clear(&out);
    w = json_writer_of(&out);
    json_put_text(&w, text_slice("\xf0\x9f", 2));
    CHECK_STR(text_builder_cstr(&out), "\"\xef\xbf\xbd\xef\xbf\xbd\"");
    text_builder_clear(&out);
    w = json_writer_of(&out);
    json_put_text(&w, text_slice(NULL, 0));
    CHECK_STR(text_builder_cstr(&out), "\"\"");
    text_builder_free(&out);
}

TEST(document_round_trips)
{
    static const char source[] = "{\"b\":[1,-2.5,\"x\\ny\",true,false,null,{},[]],\"a\":{\"\\\"k\":1e+300}}";
    struct json *root, *reparsed;
    struct text_builder out = {0};
    struct json_writer w = json_writer_of(&out);
    CHECK_INT(json_parse(&root, text_of(source), NULL), 0);
    json_put_value(&w, root);
    CHECK_STR(text_builder_cstr(&out), source);
    CHECK_INT(json_parse(&reparsed, text_builder_view(&out), NULL), 0);
    CHECK(json_equal(root, reparsed));
    json_free(root);
    json_free(reparsed);
    text_builder_free(&out);
}
