/* Implements `perun get alarms` and `perun delete alarm`. */
#include "cli/monitor/alarms.h"

#include <inttypes.h>

#include "cli/monitor/inspect_view.h"
#include "cli/ui/table.h"
#include "common/base/limits.h"
#include "common/base/mem.h"

#define CELL_BYTES 60u /* Longer keys, labels and values are truncated in the table. */

struct listing {
    struct client *client;
    char *cursor; /* NULL at the start and at the end. */
    uint64_t shown, total;
    struct table table;
    struct text_builder json; /* The elements of the array "alarms". */
    struct table blind_table;
    struct text_builder blind; /* The elements of the array "blind". */
    struct map unavailable; /* The set of the elements of that array, as JSON. */
};

static void add_shortened(struct table *table, struct text text)
{
    struct text shown = text_prefix(text, CELL_BYTES);
    table_cell(table, "%.*s%s", TEXT_ARGS(shown), text.length == 0 ? "-" : shown.length < text.length ? "..." : "");
}

static void add_age(struct table *table, const struct json *age_ms)
{
    uint64_t ms;
    if (json_as_u64(age_ms, &ms) != 0)
        table_cell(table, "-");
    else if (ms < 120000)
        table_cell(table, "%" PRIu64 "s ago", ms / 1000);
    else
        table_cell(table, "%" PRIu64 "%s ago", ms / (ms < 7200000 ? 60000 : 3600000), ms < 7200000 ? "m" : "h");
}

/* Lists a value once, even if several conditions read it. */
static void append_values(struct text_builder *out, const struct json *conditions)
{
    OWNED(map) seen = {0};
    for (const struct json *condition = json_first(conditions); condition != NULL; condition = json_next(condition))
        for (const struct json *value = json_first(json_get(condition, "values")); value != NULL;
             value = json_next(value)) {
            if (map_put_cstr(&seen, json_key(value), out) != NULL) continue;
            text_append_format(out, "%s%s=", out->length == 0 ? "" : ", ", json_key(value));
            inspect_view_append_value(out, value);
        }
}

static void add_row(struct table *table, const struct json *alarm)
{
    OWNED(text_builder) key = {0}, labels = {0}, values = {0};
    append_values(&values, json_get(alarm, "conditions"));
    inspect_view_append_value(&key, json_get(alarm, "key"));
    for (const struct json *label = json_first(json_get(alarm, "labels")); label != NULL; label = json_next(label)) {
        text_append_format(&labels, "%s%s=", labels.length == 0 ? "" : " ", json_key(label));
        inspect_view_append_value(&labels, label);
    }
    table_cell(table, "%s", json_text_or(alarm, "id", ""));
    table_cell(table, "%s/%s", json_text_or(alarm, "group", ""), json_text_or(alarm, "pipeline", ""));
    table_cell(table, "%s", json_text_or(alarm, "alarm", ""));
    add_shortened(table, text_builder_view(&key));
    table_cell(table, "%s", json_text_or(alarm, "state", ""));
    table_cell(table, "%s", json_text_or(alarm, "since", ""));
    add_age(table, json_get(alarm, "event_age_ms"));
    add_shortened(table, text_builder_view(&labels));
    add_shortened(table, text_builder_view(&values));
}

static void add_blind(struct listing *list, const struct json *blind)
{
    OWNED(text_builder) key = {0};
    json_put_value(&(struct json_writer){.out = &list->blind, .needs_comma = list->blind.length > 0}, blind);
    inspect_view_append_value(&key, json_get(blind, "key"));
    table_cell(&list->blind_table, "%s/%s", json_text_or(blind, "group", ""), json_text_or(blind, "pipeline", ""));
    table_cell(&list->blind_table, "%s", json_text_or(blind, "alarm", ""));
    add_shortened(&list->blind_table, text_builder_view(&key));
}

static void add_unavailable(struct listing *list, const struct json *pipeline)
{
    OWNED(text_builder) json = {0}, line = {0};
    json_put_value(&(struct json_writer){.out = &json}, pipeline);
    if (map_put_cstr(&list->unavailable, json.data, list) != NULL) return;
    text_append_format(&line, "perun get: the alarms of %s/%s are missing: %s", json_text_or(pipeline, "group", ""),
                       json_text_or(pipeline, "pipeline", ""), json_text_or(pipeline, "error", ""));
    inspect_view_print(&line, stderr);
}

static void add_page(struct listing *list, const struct json *page)
{
    for (const struct json *alarm = json_first(json_get(page, "alarms")); alarm != NULL; alarm = json_next(alarm)) {
        if (client_is_json_output(list->client))
            json_put_value(&(struct json_writer){.out = &list->json, .needs_comma = list->shown > 0}, alarm);
        else
            add_row(&list->table, alarm);
        list->shown++;
    }
    for (const struct json *item = json_first(json_get(page, "unavailable")); item != NULL; item = json_next(item))
        add_unavailable(list, item);
    for (const struct json *item = json_first(json_get(page, "blind")); item != NULL; item = json_next(item))
        add_blind(list, item);
    list->total = json_u64_or(page, "total", 0);
    mem_replace(&list->cursor, json_text_or(page, "next", NULL));
}

static int read_pages(struct listing *list, const struct alarm_filters *filters)
{
    uint64_t limit = filters->limit == 0 ? UINT64_MAX : filters->limit;
    do {
        OWNED(text_builder) path = {0};
        OWNED(client_response) page = {0};
        uint64_t left = limit - list->shown;
        text_append_format(&path, "/alarms?limit=%" PRIu64, left < LIMIT_PAGE_MAX ? left : LIMIT_PAGE_MAX);
        inspect_view_append_parameter(&path, "group", filters->group);
        inspect_view_append_parameter(&path, "pipeline", filters->pipeline);
        inspect_view_append_parameter(&path, "alarm", filters->alarm);
        inspect_view_append_parameter(&path, "key", filters->key);
        inspect_view_append_parameter(&path, "search", filters->search);
        inspect_view_append_parameter(&path, "cursor", list->cursor);
        int exit_code = client_call_checked(list->client, HTTP_GET, text_builder_cstr(&path), NULL, &page);
        if (exit_code != EXIT_OK) return exit_code;
        add_page(list, page.json);
    } while (list->cursor != NULL && list->shown < limit);
    return EXIT_OK;
}

static void print_listing(const struct listing *list)
{
    if (client_is_json_output(list->client)) {
        const char *separator = "";
        printf("{\"alarms\":[%s],\"total\":%" PRIu64 ",\"unavailable\":[", text_builder_cstr(&list->json), list->total);
        MAP_EACH (entry, &list->unavailable) {
            printf("%s%s", separator, entry->key);
            separator = ",";
        }
        printf("],\"blind\":[%s]}\n", text_builder_cstr(&list->blind));
        return;
    }
    table_print(&list->table, stdout);
    if (list->blind.length > 0) {
        printf("\nNot monitored, because the condition or a duration was unknown for the last %u events:\n",
               LIMIT_BLIND_EVENTS);
        table_print(&list->blind_table, stdout);
    }
    command_flush();
    if (list->cursor != NULL)
        fprintf(stderr, "showing the newest %" PRIu64 " of %" PRIu64 " alarms\n", list->shown, list->total);
}

int alarms_get(struct client *client, const struct alarm_filters *filters)
{
    struct listing list = {.client = client};
    table_open(&list.table, "ID|PIPELINE|ALARM|KEY|STATE|SINCE|LAST EVENT|LABELS|LATEST VALUES");
    table_open(&list.blind_table, "PIPELINE|ALARM|KEY");
    int exit_code = read_pages(&list, filters);
    if (exit_code == EXIT_OK) print_listing(&list);
    if (exit_code == EXIT_OK && list.unavailable.count > 0) exit_code = EXIT_FAILED;
    table_free(&list.table);
    table_free(&list.blind_table);
    text_builder_free(&list.blind);
    text_builder_free(&list.json);
    map_free(&list.unavailable);
    free(list.cursor);
    return exit_code;
}

int alarms_delete(struct client *client, const char *id)
{
    OWNED(text_builder) path = {0}, line = {0};
    OWNED(client_response) response = {0};
    if (strlen(id) != 16 || strspn(id, "0123456789abcdef") != 16)
        return command_usage("delete", "expected the id of an alarm; find it with: perun get alarms --key KEY");
    text_append_format(&path, "/alarms/%s", id);
    int exit_code = client_call_checked(client, HTTP_DELETE, path.data, NULL, &response);
    if (exit_code != EXIT_OK) return exit_code;
    if (client_is_json_output(client)) {
        client_print_body(&response);
        return EXIT_OK;
    }
    text_append_format(&line, "alarm %s[", json_text_or(response.json, "alarm", ""));
    inspect_view_append_value(&line, json_get(response.json, "key"));
    text_append_format(&line, "] of %s/%s: removed", json_text_or(response.json, "group", ""),
                       json_text_or(response.json, "pipeline", ""));
    inspect_view_print(&line, stdout);
    return EXIT_OK;
}
