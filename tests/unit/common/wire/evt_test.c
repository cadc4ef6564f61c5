/* Tests the parser for .evt files, including recovery after an invalid line. */
#include "common/wire/evt.h"
#include "tests/unit/test.h"

static void describe(struct text_builder *out, const struct evt_event *event)
{
    text_append_format(out, "%u %.*s", event->line, TEXT_ARGS(event->type));
    if (event->has_time) text_append_format(out, " @%llu", (unsigned long long)event->time_ms);
    if (event->topic.length > 0) text_append_format(out, " >%.*s", TEXT_ARGS(event->topic));
    text_append_format(out, " %.*s\n", TEXT_ARGS(event->fields));
}

static void check(const char *file, int line, const char *source, const char *expected)
{
    struct evt_reader reader = evt_reader_of(text_of(source));
    struct arena arena = {0};
    struct text_builder seen = {0};
    struct evt_event event;
    struct evt_error why;
    for (int rc = 0; rc != ERR_NOT_FOUND;) {
        rc = evt_next(&reader, &arena, &event, &why);
        if (rc == 0) describe(&seen, &event);
        if (rc == ERR_PARSE) text_append_format(&seen, "%u: %s\n", why.line, why.message);
    }
    test_check_text(file, line, "events", text_builder_view(&seen), text_of(expected));
    text_builder_free(&seen);
    arena_free(&arena);
}
#define CHECK_EVENTS(source, expected) check(__FILE__, __LINE__, source, expected)

TEST(comments_and_blank_lines_are_skipped)
{
    CHECK_EVENTS("A { x: 1 }\n\n# no\n// no\nB{}\r\n  Long.Name_2 { }  ",
                 "1 A { \"x\": 1 }\n5 B {}\n6 Long.Name_2 { }\n");
    CHECK_EVENTS("", "");
    CHECK_EVENTS("\n\n", "");
}

TEST(every_value_type_is_parsed)
{
    CHECK_EVENTS("A { s: \"a: {b}, \\\"c\\\"\", f: -1.5e3, t: true, n: null, l: [1, \"x\", {k: 2}], \"q r\": 0 };",
                 "1 A { \"s\": \"a: {b}, \\\"c\\\"\", \"f\": -1.5e3, \"t\": true, \"n\": null, \"l\": [1, \"x\", "
                 "{\"k\": 2}], \"q r\": 0 }\n");
}

TEST(positional_values_get_numbered_fields)
{
    CHECK_EVENTS("A(1, \"b, c\", [1, 2], {x: 1, y: 2})",
                 "1 A {\"field_0\":1,\"field_1\": \"b, c\",\"field_2\": [1, 2],\"field_3\": {\"x\": 1, \"y\": 2}}\n");
    CHECK_EVENTS("A()", "1 A {}\n");
}

TEST(json_objects_are_passed_through_unchanged)
{
    CHECK_EVENTS("{\"event_type\":\"A\",\"x\":1}", "1  {\"event_type\":\"A\",\"x\":1}\n");
}

TEST(time_and_topic_prefixes_are_parsed)
{
    CHECK_EVENTS("@5s A {}\n@1.5m >in/1 B {}\n>t {\"x\":1}\nBATCH 100\nC {}\n@250 D {}\nBATCH 2s\nE {}",
                 "1 A @5000 {}\n2 B @90000 >in/1 {}\n3  >t {\"x\":1}\n5 C @100 {}\n6 D @250 {}\n8 E @2000 {}\n");
}

TEST(invalid_line_is_reported_and_parsing_continues)
{
    CHECK_EVENTS(
        "A { x 1 }\nB\nC { x: 1\n1 {}\n@ A {}\n> A {}\nBATCH x\n{\"x\":1\nA(1,,2)\nD { x: 1, x: 2 }\nE { x: "
        "\"\nBATCHED { }",
        "1: expected a key in double quotes\n2: expected '{' or '(' after the event type\n3: expected '}' at the end\n"
        "4: expected an event: Type { name: value }\n5: expected a duration such as @5s\n6: expected a topic after "
        "'>'\n"
        "7: expected a time in milliseconds after BATCH\n8: expected '}' at the end\n9: expected a value\n10: "
        "duplicate key\n"
        "11: expected '}' at the end\n12 BATCHED { }\n");
}

TEST(malformed_headers_are_reported)
{
    static const char *const lines[] = {">t +headers{a: 1} {}", ">t +headers{a: \"} {}", ">t +headers a {}",
                                        ">t +headers", ">t +headers{\\"};
    for (size_t i = 0; i < ARRAY_COUNT(lines); i++)
        CHECK_EVENTS(lines[i], "1: expected headers with string values, as in +headers{site: \"north\"}\n");
}
