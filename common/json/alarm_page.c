/* Collects candidates for a page, and sorts and cuts them whenever they would fill two pages. */
#include "common/json/alarm_page.h"

#include <inttypes.h>
#include <stdio.h>

#include "common/base/clock.h"
#include "common/base/limits.h"
#include "common/base/mem.h"

struct alarm_page_item {
    struct alarm_rank rank;
    char *json;
    size_t bytes;
};

/* ---- Ids and cursors ---- */

struct text alarm_id_format(uint64_t id, char buffer[ALARM_ID_BYTES])
{
    (void)snprintf(buffer, ALARM_ID_BYTES, "%016" PRIx64, id);
    return text_of(buffer);
}

bool alarm_id_parse(struct text text, uint64_t *out)
{
    char digits[ALARM_ID_BYTES] = "";
    if (text.length != ALARM_ID_BYTES - 1) return false;
    memcpy(digits, text.data, text.length);
    if (strspn(digits, "0123456789abcdef") != text.length) return false;
    *out = strtoull(digits, NULL, 16);
    return true;
}

/* A cursor is "SINCE-ID", with both parts in the format of an id. */
static bool parse_cursor(struct text cursor, struct alarm_rank *out)
{
    struct text since, id;
    uint64_t since_ms;
    if (!text_cut(cursor, '-', &since, &id) || !alarm_id_parse(since, &since_ms)) return false;
    out->since_ms = (int64_t)since_ms;
    return alarm_id_parse(id, &out->id);
}

bool alarm_page_set_cursor(struct alarm_page *page, struct text cursor)
{
    page->has_cursor = parse_cursor(cursor, &page->cursor);
    return page->has_cursor;
}

/* ---- Selecting ---- */

static int compare_ranks(struct alarm_rank a, struct alarm_rank b)
{
    if (a.since_ms != b.since_ms) return a.since_ms > b.since_ms ? -1 : 1;
    return a.id < b.id ? -1 : a.id > b.id;
}

static int compare_items(const void *a, const void *b)
{
    return compare_ranks(((const struct alarm_page_item *)a)->rank, ((const struct alarm_page_item *)b)->rank);
}

static bool is_cut_off(const struct alarm_page *page, struct alarm_rank rank)
{
    return page->is_cut && compare_ranks(rank, page->last) > 0;
}

static void cut_after(struct alarm_page *page, struct alarm_rank last)
{
    if (!is_cut_off(page, last)) page->last = last;
    page->is_cut = true;
}

static void trim(struct alarm_page *page)
{
    uint32_t kept = 0;
    if (page->count > 1) qsort(page->items, page->count, sizeof *page->items, compare_items);
    page->bytes = 0;
    while (kept < page->count && kept < page->limit && page->bytes < LIMIT_PAGE_BYTES_MAX &&
           !is_cut_off(page, page->items[kept].rank))
        page->bytes += page->items[kept++].bytes;
    if (kept > 0 && kept < page->count && !is_cut_off(page, page->items[kept].rank))
        cut_after(page, page->items[kept - 1].rank);
    while (page->count > kept) free(page->items[--page->count].json);
}

bool alarm_page_wants(const struct alarm_page *page, struct alarm_rank rank)
{
    return (!page->has_cursor || compare_ranks(rank, page->cursor) > 0) && !is_cut_off(page, rank);
}

void alarm_page_add(struct alarm_page *page, struct alarm_rank rank, struct text json)
{
    if (!alarm_page_wants(page, rank)) return;
    if (page->count == page->capacity) {
        page->capacity = 2 * page->capacity + 1;
        page->items = mem_realloc_array(page->items, page->capacity, sizeof *page->items);
    }
    page->items[page->count++] = (struct alarm_page_item){rank, mem_strndup(json.data, json.length), json.length};
    page->bytes += json.length;
    if (page->count >= 2 * page->limit || page->bytes >= 2 * (size_t)LIMIT_PAGE_BYTES_MAX) trim(page);
}

void alarm_page_narrow(struct alarm_page *page, struct alarm_page *range, bool is_exact)
{
    if (is_exact && range->count > range->limit) trim(range);
    if (range->is_cut) cut_after(page, range->last);
}

/* ---- JSON ---- */

static struct json_writer element_writer(struct text_builder *elements)
{
    return (struct json_writer){.out = elements, .needs_comma = elements->length > 0};
}

struct json_writer alarm_page_count_writer(struct alarm_page *page)
{
    return element_writer(&page->counts);
}

void alarm_page_add_blind(struct alarm_page *page, struct text json)
{
    if (page->blind_count == LIMIT_BLIND_KEYS_MAX) return;
    struct json_writer w = element_writer(&page->blind);
    json_put_raw(&w, json);
    page->blind_count++;
}

void alarm_page_put_label(struct json_writer *w, struct text label)
{
    struct text group, pipeline;
    bool has_group = text_cut(label, '/', &group, &pipeline);
    json_field_text(w, "group", has_group ? group : TEXT(""));
    json_field_text(w, "pipeline", has_group ? pipeline : label);
}

void alarm_page_add_unavailable(struct alarm_page *page, struct text label, const char *error)
{
    struct json_writer w = element_writer(&page->unavailable);
    json_begin_object(&w);
    alarm_page_put_label(&w, label);
    json_field_cstr(&w, "error", error);
    json_end_object(&w);
}

static void put_elements(struct json_writer *w, const char *name, const struct text_builder *elements)
{
    json_field_array(w, name);
    text_append(w->out, text_builder_view(elements));
    json_end_array(w);
}

void alarm_page_write(struct alarm_page *page, struct json_writer *w)
{
    OWNED(text_builder) next = {0};
    trim(page);
    if (page->is_cut)
        text_append_format(&next, "%016" PRIx64 "-%016" PRIx64, (uint64_t)page->last.since_ms, page->last.id);
    json_begin_object(w);
    json_field_array(w, "alarms");
    for (uint32_t i = 0; i < page->count; i++) json_put_raw(w, text_slice(page->items[i].json, page->items[i].bytes));
    json_end_array(w);
    json_field_u64(w, "total", page->total);
    json_field_cstr(w, "next", next.data);
    put_elements(w, "counts", &page->counts);
    put_elements(w, "unavailable", &page->unavailable);
    put_elements(w, "blind", &page->blind);
    json_end_object(w);
}

static void merge_elements(struct text_builder *to, const struct json *array)
{
    struct json_writer w = element_writer(to);
    for (const struct json *item = json_first(array); item != NULL; item = json_next(item)) json_put_value(&w, item);
}

static bool read_rank(const struct json *alarm, struct alarm_rank *out)
{
    if (clock_parse_time(text_of(json_text_or(alarm, "since", "")), 0, &out->since_ms) != 0 ||
        !alarm_id_parse(text_of(json_text_or(alarm, "id", "")), &out->id))
        return false;
    out->id -= json_u64_or(alarm, "number", 0);
    return true;
}

bool alarm_page_merge(struct alarm_page *page, struct text json)
{
    OWNED(text_builder) item = {0};
    struct json *other = NULL;
    struct alarm_rank rank;
    if (json_parse_bounded(&other, json, LIMIT_JSON_NODES_BATCH_MAX, NULL) != 0) return false;
    const struct json *alarms = json_get(other, "alarms");
    bool is_valid = json_is(alarms, JSON_ARRAY);
    for (const struct json *alarm = json_first(alarms); alarm != NULL; alarm = json_next(alarm))
        is_valid &= read_rank(alarm, &rank);
    if (is_valid) {
        if (parse_cursor(text_of(json_text_or(other, "next", "")), &rank)) cut_after(page, rank);
        page->total += json_u64_or(other, "total", 0);
        merge_elements(&page->counts, json_get(other, "counts"));
        merge_elements(&page->unavailable, json_get(other, "unavailable"));
    }
    for (const struct json *alarm = json_first(alarms); is_valid && alarm != NULL; alarm = json_next(alarm)) {
        if (!read_rank(alarm, &rank) || !alarm_page_wants(page, rank)) continue;
        text_builder_clear(&item);
        json_put_value(&(struct json_writer){.out = &item}, alarm);
        alarm_page_add(page, rank, text_builder_view(&item));
    }
    for (const struct json *key = json_first(json_get(other, "blind")); is_valid && key != NULL; key = json_next(key)) {
        text_builder_clear(&item);
        json_put_value(&(struct json_writer){.out = &item}, key);
        alarm_page_add_blind(page, text_builder_view(&item));
    }
    json_free(other);
    return is_valid;
}

void alarm_page_free(struct alarm_page *page)
{
    for (uint32_t i = 0; i < page->count; i++) free(page->items[i].json);
    free(page->items);
    text_builder_free(&page->counts);
    text_builder_free(&page->unavailable);
    text_builder_free(&page->blind);
}
