/* Tests the validation and matching of MQTT topics and topic filters. */
#include "common/base/topic.h"

#include "tests/unit/test.h"

TEST(filters_match_topics_level_by_level)
{
    static const struct {
        const char *filter, *topic;
        bool matches;
    } cases[] = {
        {"a", "a", true},      {"a", "b", false},        {"a", "a/b", false},      {"a/b", "a", false},
        {"+", "a", true},      {"+", "a/b", false},      {"+/b", "a/b", true},     {"a/+", "a/", true},
        {"a/+", "a", false},   {"#", "a/b/c", true},     {"a/#", "a", true},       {"a/#", "a/b/c", true},
        {"a/#", "ab", false},  {"a/+/c", "a/b/c", true}, {"a/+/c", "a//c", true},  {"a/+/c", "a/b/d", false},
        {"+/+", "/a", true},   {"#", "$SYS/x", false},   {"+/x", "$SYS/x", false}, {"$SYS/#", "$SYS/x", true},
        {"a/b/#", "a", false}, {"f/+/#", "f/x", true},   {"/a", "/a", true},       {"/a", "a", false},
        {"a/", "a", false},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++)
        if (topic_matches(text_of(cases[i].filter), text_of(cases[i].topic)) != cases[i].matches)
            test_fail(__FILE__, __LINE__, "%s on %s", cases[i].filter, cases[i].topic);
}

TEST(filter_covers_equal_and_narrower_filters)
{
    static const struct {
        const char *filter, *other;
        bool covers;
    } cases[] = {
        {"a/#", "a", true},         {"a/#", "a/+", true},    {"a/#", "a/b/#", true},   {"a/#", "a/#", true},
        {"#", "+/b", true},         {"a/+", "a/b", true},    {"a/+/#", "a/b/#", true}, {"a/+/c", "a/+/c", true},
        {"a/+", "a/#", false},      {"a/+/#", "a/#", false}, {"a/b", "a/+", false},    {"a/+", "+/b", false},
        {"a/#", "#", false},        {"a/#", "b", false},     {"#", "$SYS/x", false},   {"+/x", "$SYS/x", false},
        {"$SYS/#", "$SYS/+", true}, {"+/b", "+/+", false},   {"a/#", "+/#", false},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++)
        if (topic_filter_covers(text_of(cases[i].filter), text_of(cases[i].other)) != cases[i].covers)
            test_fail(__FILE__, __LINE__, "%s and %s", cases[i].filter, cases[i].other);
}

TEST(filters_overlap_if_a_topic_matches_both)
{
    static const struct {
        const char *a, *b;
        bool overlap;
    } cases[] = {
        {"a", "a", true},       {"a", "b", false},        {"a/+", "+/b", true},       {"a/+", "b/+", false},
        {"a/#", "a", true},     {"a/#", "+/b/c", true},   {"a/b", "a", false},        {"#", "a/b", true},
        {"#", "$SYS/x", false}, {"+/x", "$SYS/x", false}, {"$SYS/#", "$SYS/+", true}, {"a/+/c", "a/b/+/d", false},
        {"a/", "a/+", true},    {"+", "a/b", false},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++)
        if (topic_filters_overlap(text_of(cases[i].a), text_of(cases[i].b)) != cases[i].overlap ||
            topic_filters_overlap(text_of(cases[i].b), text_of(cases[i].a)) != cases[i].overlap)
            test_fail(__FILE__, __LINE__, "%s and %s", cases[i].a, cases[i].b);
}

TEST(wildcards_are_valid_only_in_filters)
{
    CHECK(topic_is_valid(TEXT("a/b")) && topic_is_valid(TEXT("/")));
    CHECK(!topic_is_valid(TEXT("")) && !topic_is_valid(TEXT("a/+")) && !topic_is_valid(TEXT("#")) &&
          !topic_is_valid(TEXT("a\0b")));
    const char *rejected[] = {"\xff", "\t", "\x7f", "\xc2\x85", "\xef\xb7\x90", "\xef\xbf\xbf", "\xf0\x9f\xbf\xbe"};
    for (size_t i = 0; i < ARRAY_COUNT(rejected); i++) {
        OWNED(text_builder) value = {0}, level = {0};
        text_append_format(&value, "\xc2\xa0%s/z", rejected[i]);
        CHECK(!topic_is_valid(text_builder_view(&value)) && !topic_is_filter(text_builder_view(&value)));
        topic_append_level(&level, text_builder_view(&value));
        CHECK_STR(text_builder_cstr(&level), "\xc2\xa0__z");
    }
    CHECK(topic_is_filter(TEXT("a/+/#")) && topic_is_filter(TEXT("#")) && topic_is_filter(TEXT("+")));
    CHECK(!topic_is_filter(TEXT("")) && !topic_is_filter(TEXT("a+")) && !topic_is_filter(TEXT("#/a")) &&
          !topic_is_filter(TEXT("a\0")));
}
