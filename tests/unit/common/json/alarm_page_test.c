/* Tests that merged pages list every alarm exactly once and in order. */
#include "common/json/alarm_page.h"

#include "common/base/limits.h"
#include "common/base/rng.h"
#include "tests/unit/test.h"

#define ALARMS 300u
#define SOURCES 4u

/* Alarm i belongs at index i of the list. Seven alarms share each time. */
static struct alarm_rank rank_of(uint32_t index)
{
    return (struct alarm_rank){1700000000000 - index / 7, index};
}

static void add_alarm(struct alarm_page *page, uint32_t index, size_t padding_bytes)
{
    OWNED(text_builder) json = {0};
    struct json_writer w = json_writer_of(&json);
    char id[ALARM_ID_BYTES];
    page->total++;
    if (!alarm_page_wants(page, rank_of(index))) return;
    json_begin_object(&w);
    json_field_text(&w, "id", alarm_id_format(index, id));
    json_field_time(&w, "since", (uint64_t)rank_of(index).since_ms);
    text_append_format(&json, ",\"key\":\"%*s\"", (int)padding_bytes, "");
    json_end_object(&w);
    alarm_page_add(page, rank_of(index), text_builder_view(&json));
}

/* Every 29th alarm has the padding. The caller frees *page. */
static void read_page(struct json **page, uint32_t limit, const char *cursor, size_t padding_bytes)
{
    OWNED(alarm_page) all = {.limit = limit};
    OWNED(text_builder) json = {0};
    struct rng rng;
    CHECK(cursor == NULL || alarm_page_set_cursor(&all, text_of(cursor)));
    for (uint32_t source = 0; source < SOURCES; source++) {
        OWNED(alarm_page) part = {.limit = limit, .has_cursor = all.has_cursor, .cursor = all.cursor};
        rng_init(&rng, limit);
        for (uint32_t i = 0, index = 0; i < ALARMS; i++, index = (index + 77) % ALARMS)
            if (rng_below(&rng, SOURCES) == source) add_alarm(&part, index, index % 29 == 0 ? padding_bytes : 0);
        alarm_page_write(&part, &(struct json_writer){.out = &json});
        CHECK(alarm_page_merge(&all, text_builder_view(&json)));
        text_builder_clear(&json);
    }
    alarm_page_write(&all, &(struct json_writer){.out = &json});
    CHECK_INT(json_parse(page, text_builder_view(&json), NULL), 0);
}

static void check_pages(uint32_t limit, size_t padding_bytes, uint32_t expected_pages)
{
    struct json *page = NULL;
    uint32_t pages = 0;
    uint64_t expected = 0, id = 0;
    do {
        struct json *next = NULL;
        read_page(&next, limit, json_text_or(page, "next", NULL), padding_bytes);
        json_free(page);
        page = next;
        CHECK_INT(json_u64_or(page, "total", 0), ALARMS);
        for (const struct json *alarm = json_first(json_get(page, "alarms")); alarm != NULL; alarm = json_next(alarm)) {
            CHECK(alarm_id_parse(text_of(json_text_or(alarm, "id", "")), &id));
            CHECK_INT(id, expected++);
        }
    } while (++pages <= ALARMS && json_text_or(page, "next", NULL) != NULL);
    json_free(page);
    CHECK_INT(expected, ALARMS);
    CHECK_INT(pages, expected_pages);
}

TEST(merged_pages_list_every_alarm_once)
{
    static const uint32_t limits[] = {1, 7, 50, ALARMS - 1, ALARMS, LIMIT_PAGE_MAX};
    for (size_t i = 0; i < ARRAY_COUNT(limits); i++) check_pages(limits[i], 0, (ALARMS + limits[i] - 1) / limits[i]);
}

TEST(large_alarms_shorten_a_page)
{
    check_pages(LIMIT_PAGE_MAX, LIMIT_PAGE_BYTES_MAX / 4, 3);
}

TEST(a_malformed_page_adds_nothing)
{
    OWNED(alarm_page) page = {.limit = 1};
    CHECK(!alarm_page_merge(&page, TEXT("{\"alarms\":[{\"id\":\"1\"}],\"total\":1}")));
    CHECK(!alarm_page_merge(&page, TEXT("{\"total\":1}")));
    CHECK_INT(page.total, 0);
}
