/* Implements `perun state`, which prints the open windows, table rows and other state of a pipeline by key. */
#include <inttypes.h>

#include "cli/monitor/inspect_view.h"
#include "cli/ui/table.h"
#include "common/base/mem.h"

#define PAGE_ENTRIES 1000u

struct state_options {
    struct client_options client;
    char *stream, *key, *cursor;
    uint64_t limit;
};
static const struct option option_rows[] = {
    OPTION_ROW(struct state_options, stream, "stream", TEXT, NULL, "show only the state of this stream")
        OPTION_ROW(struct state_options, key, "key", TEXT, NULL, "show only this key, or the keys with this component")
            OPTION_ROW(struct state_options, limit, "limit", U64, "50", "number of keys to show; 0 shows all keys")
                OPTION_ROW(struct state_options, cursor, "cursor", TEXT, NULL, "continue an earlier listing")};

struct listing {
    struct client *client;
    char *cursor; /* NULL at the start and at the end. */
    uint64_t pages, shown;
    struct table entries;
    bool is_partial; /* A replica could not be read. */
};

static void add_operator_cells(struct table *table, const struct json *item)
{
    table_cell(table, "%s", json_text_or(item, "stream", ""));
    table_cell(table, "%s", json_text_or(item, "operator", ""));
    table_cell(table, "%" PRIu64, json_u64_or(item, "line", 0));
}

static void print_operators(const struct json *operators)
{
    OWNED(table) table = {0};
    if (json_count(operators) == 0) return;
    table_open(&table, "STREAM|OPERATOR|LINE|KEYS");
    for (const struct json *item = json_first(operators); item != NULL; item = json_next(item)) {
        add_operator_cells(&table, item);
        table_cell(&table, "%" PRIu64, json_u64_or(item, "keys", 0));
    }
    table_print(&table, stdout);
    putchar('\n');
}

/* Adds a line for an entry, and clears `state`. */
static void add_line(struct table *table, const struct json *entry, struct text_builder *state)
{
    OWNED(text_builder) key = {0};
    inspect_view_append_value(&key, json_get(entry, "key"));
    add_operator_cells(table, entry);
    table_cell(table, "%s", text_builder_cstr(&key));
    table_cell(table, "%s", json_text_or(entry, "due", "-"));
    table_cell(table, "%s%s", state->length == 0 ? "-" : state->data,
               json_bool_or(entry, "incomplete", false) ? " (incomplete)" : "");
    text_builder_clear(state);
}

static void add_entry(struct table *table, const struct json *entry)
{
    OWNED(text_builder) state = {0};
    const struct json *rows = json_get(entry, "rows");
    for (const struct json *row = json_first(rows); row != NULL; row = json_next(row)) {
        if (json_get(row, "values") != NULL) inspect_view_append_value(&state, json_get(row, "values"));
        for (const struct json *field = json_first(row); field != NULL; field = json_next(field)) {
            if (strcmp(json_key(field), "values") == 0 || json_equal(field, json_get(entry, "due"))) continue;
            text_append_format(&state, "%s%s=", state.length == 0 ? "" : " ", json_key(field));
            inspect_view_append_value(&state, field);
        }
        add_line(table, entry, &state);
    }
    uint64_t omitted = json_u64_or(entry, "rows_total", 0) - json_count(rows);
    if (omitted > 0) text_append_format(&state, "and %" PRIu64 " more", omitted);
    if (omitted > 0 || json_count(rows) == 0) add_line(table, entry, &state);
}

static void add_page(struct listing *list, const struct json *page)
{
    OWNED(text_builder) line = {0};
    bool is_json = client_is_json_output(list->client);
    if (list->pages++ == 0 && !is_json) print_operators(json_get(page, "operators"));
    for (const struct json *entry = json_first(json_get(page, "entries")); entry != NULL; entry = json_next(entry)) {
        list->shown++;
        if (is_json) {
            json_put_value(&(struct json_writer){.out = &line}, entry);
            puts(line.data);
            text_builder_clear(&line);
        } else {
            add_entry(&list->entries, entry);
        }
    }
    for (const struct json *item = json_first(json_get(page, "unavailable")); item != NULL; item = json_next(item)) {
        text_append_format(&line, "perun state: cannot read replica %" PRIu64 ": %s", json_u64_or(item, "replica", 0),
                           json_text_or(item, "error", ""));
        inspect_view_print(&line, stderr);
        list->is_partial = true;
    }
    mem_replace(&list->cursor, json_text_or(page, "next", NULL));
}

static int read_pages(struct listing *list, const struct state_options *options, const char *route)
{
    uint64_t limit = options->limit == 0 ? UINT64_MAX : options->limit;
    do {
        OWNED(text_builder) path = {0};
        OWNED(client_response) page = {0};
        uint64_t left = limit - list->shown;
        text_append_format(&path, "%s/state?limit=%" PRIu64, route, left < PAGE_ENTRIES ? left : PAGE_ENTRIES);
        inspect_view_append_parameter(&path, "stream", options->stream);
        inspect_view_append_parameter(&path, "key", options->key);
        inspect_view_append_parameter(&path, "cursor", list->cursor);
        int exit_code = client_call_checked(list->client, HTTP_GET, text_builder_cstr(&path), NULL, &page);
        if (exit_code != EXIT_OK) return exit_code;
        add_page(list, page.json);
    } while (list->cursor != NULL && list->shown < limit);
    return list->is_partial ? EXIT_FAILED : EXIT_OK;
}

static int execute(struct client *client, char *const *arguments)
{
    const struct state_options *options = container_of(client->options, struct state_options, client);
    OWNED(text_builder) route = {0}, notice = {0};
    struct listing list = {.client = client};
    client_append_pipeline(&route, arguments[0], arguments[1]);
    mem_replace(&list.cursor, options->cursor);
    table_open(&list.entries, "STREAM|OPERATOR|LINE|KEY|DUE|STATE");
    int exit_code = read_pages(&list, options, text_builder_cstr(&route));
    if (table_rows(&list.entries) > 0) table_print(&list.entries, stdout);
    command_flush();
    if (list.cursor != NULL && list.shown > 0)
        text_append_format(&notice, "more keys follow; use --key KEY, --limit 0 or --cursor %s", list.cursor);
    else if (exit_code == EXIT_OK && list.shown == 0)
        text_append_cstr(&notice, options->key == NULL ? "no state is stored" : "no state is stored for this key");
    if (notice.length > 0) inspect_view_print(&notice, stderr);
    table_free(&list.entries);
    free(list.cursor);
    return exit_code;
}

int cmd_state(int argc, char **argv)
{
    static const struct client_command command = {.name = "state",
                                                  .rows = option_rows,
                                                  .rows_count = ARRAY_COUNT(option_rows),
                                                  .subject = SUBJECT_PIPELINE,
                                                  .takes_replica = true,
                                                  .arguments_count = 1,
                                                  .usage = CLIENT_NAME_USAGE,
                                                  .execute = execute};
    return client_run(&command, &(struct state_options){0}, argc, argv);
}
