/* Tests the JSON parser: grammar, UTF-8, escapes, duplicate keys, limits and error positions. */
#include <stdlib.h>

#include "common/base/limits.h"
#include "common/json/value.h"
#include "tests/unit/test.h"

static int parse_text(struct text source, struct json_error *why)
{
    struct json *root = NULL;
    int rc = json_parse(&root, source, why);
    json_free(root);
    return rc;
}

static int parse(const char *source)
{
    struct json_error why;
    return parse_text(text_of(source), &why);
}

TEST(every_value_type_is_accepted)
{
    static const char *const good[] = {"null",
                                       "true",
                                       "false",
                                       "0",
                                       "-0",
                                       "12",
                                       "-1.5e+3",
                                       "1E9",
                                       "0.25",
                                       "\"\"",
                                       "[]",
                                       "{}",
                                       " [ ] ",
                                       "\r\n\t{ }",
                                       "[[],{}]",
                                       "{\"a\":{\"b\":[1,2,{\"c\":null}]}}",
                                       "{\"\":1}",
                                       "\"\\\"\\\\\\/\\b\\f\\n\\r\\t\\u00e9\"",
                                       "\"\\ud83d\\ude00\"",
                                       "\"\xf0\x9f\x98\x80 \x7f\"",
                                       "{\"a\":1,\"A\":2}",
                                       "[1,1]",
                                       "1e308",
                                       "1e-999"};
    for (size_t i = 0; i < ARRAY_COUNT(good); i++)
        if (parse(good[i]) != 0) test_fail(__FILE__, __LINE__, "rejected: %s", good[i]);
}

TEST(invalid_syntax_is_rejected)
{
    static const char *const bad[] = {"",
                                      " ",
                                      "nul",
                                      "True",
                                      "tru",
                                      "nullx",
                                      "+1",
                                      "01",
                                      "-01",
                                      "-",
                                      "1.",
                                      ".5",
                                      "1e",
                                      "1e+",
                                      "0x1",
                                      "NaN",
                                      "Infinity",
                                      "'a'",
                                      "\"a",
                                      "\"\\",
                                      "\"\\x\"",
                                      "\"\\u12\"",
                                      "\"\\u12g4\"",
                                      "\"\n\"",
                                      "\"\t\"",
                                      "[",
                                      "[1",
                                      "[1,",
                                      "[1,]",
                                      "[,1]",
                                      "[1 2]",
                                      "{",
                                      "{\"a\"",
                                      "{\"a\":",
                                      "{\"a\":1",
                                      "{\"a\":1,",
                                      "{\"a\":1,}",
                                      "{a:1}",
                                      "{1:1}",
                                      "{\"a\" 1}",
                                      "{,}",
                                      "[}",
                                      "{]",
                                      "[1}",
                                      "{\"a\":1]",
                                      "1 2",
                                      "{} {}",
                                      "[] x",
                                      "// c\n1",
                                      "/**/1",
                                      "\v1",
                                      "\xef\xbb\xbf"
                                      "1",
                                      "\xa0"
                                      "1",
                                      "1e999",
                                      "-1e309"};
    for (size_t i = 0; i < ARRAY_COUNT(bad); i++)
        if (parse(bad[i]) != ERR_PARSE) test_fail(__FILE__, __LINE__, "not rejected: %s", bad[i]);
}

TEST(invalid_utf8_lone_surrogates_and_nul_are_rejected)
{
    static const char *const bad[] = {
        "\"\x80\"",    "\"\xc0\x80\"",     "\"\xe0\x80\x80\"", "\"\xed\xa0\x80\"", "\"\xf5\x80\x80\x80\"",
        "\"\xc3\"",    "\"\xf0\x9f\x98\"", "\"\\ud800\"",      "\"\\ud800x\"",     "\"\\ud800\\u0041\"",
        "\"\\udc00\"", "\"\\u0000\"",      "{\"\\u0000\":1}",  "{\"\xff\":1}"};
    for (size_t i = 0; i < ARRAY_COUNT(bad); i++)
        if (parse(bad[i]) != ERR_PARSE) test_fail(__FILE__, __LINE__, "not rejected: %s", bad[i]);
    CHECK_INT(parse_text(text_slice("1\0", 2), NULL), ERR_PARSE);
    CHECK_INT(parse_text(text_slice("\"a\0b\"", 5), NULL), ERR_PARSE);
    CHECK_INT(parse_text(text_slice(NULL, 0), NULL), ERR_PARSE);
}

TEST(parse_errors_have_a_line_column_and_message)
{
    struct json_error why;
    CHECK_INT(parse_text(TEXT("{\n  \"a\": 1,\n  \"b\" 2\n}"), &why), ERR_PARSE);
    CHECK_INT(why.line, 3);
    CHECK_INT(why.column, 7);
    CHECK_STR(why.message, "expected ':'");
    CHECK_INT(parse_text(TEXT("[1, 2"), &why), ERR_PARSE);
    CHECK_INT(why.column, 6);
    CHECK_STR(why.message, "unexpected end of input");
    CHECK_INT(parse_text(TEXT("[1, 02]"), &why), ERR_PARSE);
    CHECK_INT(why.column, 5);
    CHECK_STR(why.message, "a number must not start with 0");
}

TEST(duplicate_key_is_reported_at_its_second_occurrence)
{
    struct json_error why;
    CHECK_INT(parse_text(TEXT("{\"b\":1,\"a\":2,\n\"b\":3,\"a\":4}"), &why), ERR_EXISTS);
    CHECK_INT(why.line, 2);
    CHECK_INT(why.column, 1);
    CHECK_STR(why.message, "duplicate key");
    CHECK_INT(parse("{\"\\u0061b\":1,\"ab\":2}"), ERR_EXISTS);
    CHECK_INT(parse("{\"\\ud83d\\ude00\":1,\"\xf0\x9f\x98\x80\":2}"), ERR_EXISTS);
    CHECK_INT(parse("{\"a\":{\"a\":1,\"b\":{\"a\":1}},\"b\":[{\"a\":1},{\"a\":1}]}"), 0);
    CHECK_INT(parse("[{\"x\":{\"y\":1,\"y\":1}}]"), ERR_EXISTS);
}

static struct text_builder nested(unsigned depth)
{
    struct text_builder source = {0};
    for (unsigned i = 0; i < depth; i++) text_append_cstr(&source, i % 2 == 0 ? "[" : "{\"a\":");
    text_append_cstr(&source, "1");
    for (unsigned i = depth; i-- > 0;) text_append_cstr(&source, i % 2 == 0 ? "]" : "}");
    return source;
}

TEST(parser_enforces_the_depth_limit)
{
    for (int i = -1; i <= 1; i++) {
        struct text_builder source = nested((unsigned)((int)LIMIT_JSON_DEPTH_MAX + i));
        int rc = parse_text(text_builder_view(&source), NULL);
        text_builder_free(&source);
        CHECK_INT(rc, i <= 0 ? 0 : ERR_TOO_DEEP);
    }
    struct text_builder source = {0};
    for (unsigned i = 0; i < 1000000; i++) text_append_char(&source, '[');
    int rc = parse_text(text_builder_view(&source), NULL);
    text_builder_free(&source);
    CHECK_INT(rc, ERR_TOO_DEEP);
}

TEST(parser_enforces_the_node_limit)
{
    struct json *root;
    struct json_error why;
    for (uint32_t elements = 8; elements <= 10; elements++) {
        struct text_builder source = {0};
        text_append_cstr(&source, "[1");
        for (uint32_t i = 1; i < elements; i++) text_append_cstr(&source, ",1");
        text_append_cstr(&source, "]");
        int rc = json_parse_bounded(&root, text_builder_view(&source), 10, &why);
        text_builder_free(&source);
        CHECK_INT(rc, elements <= 9 ? 0 : ERR_TOO_BIG);
        if (rc == 0) json_free(root);
    }
    CHECK_STR(why.message, "too many values");
}

TEST(parser_limits_the_length_of_numbers)
{
    char digits[66] = {0};
    memset(digits, '1', 63);
    CHECK_INT(parse(digits), 0);
    digits[63] = '1';
    CHECK_INT(parse(digits), ERR_PARSE);
}

TEST(numbers_keep_their_original_notation_when_rewritten)
{
    const char *source = "{\"7.5\\\"8\":[7.0,-0,1e2,2.50],\"a\":{\"b\":9007199254740993,\"c\":12,\"d\":-3.25},\"e\":"
                         "\"1.0\",\"f\":100000000000000000000}";
    struct json *root = NULL;
    struct json_error why;
    struct text_builder out = {0};
    struct json_writer w = json_writer_of(&out);
    CHECK_INT(json_parse(&root, text_of(source), &why), 0);
    json_put_value(&w, root);
    CHECK_STR(text_builder_cstr(&out), source);
    text_builder_free(&out);
    json_free(root);
}

TEST(duplicate_key_is_detected_in_a_large_object)
{
    struct text_builder source = {0};
    text_append_cstr(&source, "{");
    for (unsigned i = 0; i < 99990; i++) text_append_format(&source, "\"key%u\":%u,", i * 7919 % 99991, i);
    size_t length = source.length;
    text_append_cstr(&source, "\"other\":1}");
    CHECK_INT(parse_text(text_builder_view(&source), NULL), 0);
    source.length = length;
    text_append_cstr(&source, "\"key7919\":1}");
    struct json_error why;
    CHECK_INT(parse_text(text_builder_view(&source), &why), ERR_EXISTS);
    CHECK_INT(why.column, length + 1);
    text_builder_free(&source);
}
