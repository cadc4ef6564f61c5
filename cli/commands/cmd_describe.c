/* Implements `perun describe`, which prints one object as indented text, followed by its recent history events. For a
 * pipeline, it also prints per-operator statistics. */

#include "cli/client/history.h"
#include "cli/core/pipeline_name.h"
#include "cli/ui/screen.h"
#include "cli/ui/table.h"
#include "common/base/console.h"
#include "common/base/mem.h"

#define EVENTS_SHOWN 20u
#define USAGE "expected GROUP/PIPELINE, or a kind and a name, for example: perun describe worker w1"

static const struct kind_path {
    const char *name;
    const char *path;
} kind_paths[] = {
    {"worker", "/workers/"},       {"group", "/pipeline-groups/"}, {"connector", "/connectors/"},
    {"migration", "/migrations/"}, {"member", "/members/"},        {"pipeline", "/pipelines/"},
};

/* Returns true for the fields that print_operators() shows in a separate table. */
static bool is_operator_field(const char *name)
{
    return strcmp(name, "operators") == 0 || strcmp(name, "operators_total") == 0;
}

/* Returns true for the objects whose field names the user chooses. */
static bool is_user_data(const char *name)
{
    return strcmp(name, "labels") == 0 || strcmp(name, "params") == 0;
}

/* Returns true for the fields that a brief view omits. */
static bool is_cluster_field(const char *name)
{
    static const char *const names[] = {
        "epoch",       "term",        "standby",   "worker_id", "worker_address", "target_worker_id",
        "incarnation", "coordinator", "transport", "flapping",  "feed_id"};
    for (size_t i = 0; i < ARRAY_COUNT(names); i++)
        if (strcmp(name, names[i]) == 0) return true;
    return false;
}

/* Control characters are also escaped in a pipe, which may lead to a pager. Further lines are indented, so that they
 * cannot pass for fields. */
static void print_text(struct text text, int indent)
{
    OWNED(text_builder) safe = {0};
    struct text line, rest;
    console_append_sanitized(&safe, text, true);
    for (text = text_builder_view(&safe); text_cut(text, '\n', &line, &rest); text = rest)
        printf("%.*s\n%*s", TEXT_ARGS(line), rest.length == 0 ? 0 : indent, "");
    printf("%.*s", TEXT_ARGS(text));
}

static void print_scalar(struct text text, int indent)
{
    printf(" ");
    print_text(text, indent);
    printf("\n");
}

static void print_value(const struct json *value, int indent, bool is_brief)
{
    if (!json_is(value, JSON_OBJECT) && !json_is(value, JSON_ARRAY)) {
        struct text_builder text = {0};
        struct json_writer w = json_writer_of(&text);
        struct text string;
        if (json_as_text(value, &string) == 0)
            text_append(&text, string);
        else
            json_put_value(&w, value);
        print_scalar(text_builder_view(&text), indent);
        text_builder_free(&text);
        return;
    }
    printf(json_count(value) == 0 ? " -\n" : "\n");
    if (indent > 16) return; /* API objects are never nested more deeply than this. */
    for (const struct json *field = json_first(value); field != NULL; field = json_next(field)) {
        const char *name = json_is(value, JSON_OBJECT) ? json_key(field) : "-";
        if (is_operator_field(name) || (is_brief && is_cluster_field(name))) continue;
        printf("%*s", indent, "");
        print_text(text_of(is_brief && strcmp(name, "placements") == 0 ? "pipelines" : name), indent + 2);
        if (json_is(value, JSON_OBJECT)) printf(":");
        if (strcmp(name, "status") == 0 && json_is(field, JSON_STRING))
            print_scalar(text_of(client_shown_status(value)), indent + 2);
        else
            print_value(field, indent + 2, is_brief && !is_user_data(name));
    }
}

static void print_operators(const struct json *pipeline)
{
    static const char *const numbers[] = {"events_in",     "events_out", "partitions",      "state_bytes",
                                          "rejected",      "late",       "mistyped",        "unknown",
                                          "counter_drops", "expired",    "impossible_rises"};
    const struct json *operators = json_get(pipeline, "operators");
    OWNED(table) table = {0};
    bool is_running = strcmp(json_text_or(pipeline, "status", ""), "Running") == 0;
    if (json_is(operators, JSON_NULL) && json_text_or(pipeline, "worker_id", "")[0] != '\0')
        printf("\noperator statistics are unavailable because %s\n",
               is_running ? "the worker is not responding" : "the pipeline is not running");
    if (json_count(operators) == 0) return;
    table_open(&table,
               "STREAM|OPERATOR|IN|OUT|PARTITIONS|STATE_BYTES|EVICTED|LATE|MISTYPED|UNKNOWN|COUNTER_DROPS|EXPIRED|"
               "IMPOSSIBLE_RISES");
    table.hidden = ~0u << 4; /* Hide the columns after OUT unless an operator has a nonzero value in them. */
    for (const struct json *o = json_first(operators); o != NULL; o = json_next(o)) {
        table_cell(&table, "%s", json_text_or(o, "stream", ""));
        table_cell(&table, "%s", json_text_or(o, "operator", ""));
        for (unsigned i = 0; i < ARRAY_COUNT(numbers); i++) {
            unsigned long long number = json_u64_or(o, numbers[i], 0);
            table_cell(&table, "%llu", number);
            if (number > 0) table.hidden &= ~(1u << (i + 2));
        }
    }
    printf("\noperators:\n");
    table_print(&table, stdout);
    uint64_t total = json_u64_or(pipeline, "operators_total", 0);
    if (total > json_count(operators)) printf("and %llu more\n", (unsigned long long)(total - json_count(operators)));
}

struct event_list {
    struct table *table;
    bool is_brief;
};

static void add_event(void *arg, const struct json *e)
{
    const struct event_list *list = arg;
    struct table *table = list->table;
    OWNED(text_builder) kind = {0}, subject = {0}, reason = {0};
    if (!history_is_shown(e, list->is_brief)) return;
    history_append_kind(&kind, e, list->is_brief);
    history_append_subject(&subject, e);
    history_append_reason(&reason, e);
    table_cell(table, "%llu", (unsigned long long)json_u64_or(e, "index", 0));
    table_cell(table, "%s", json_text_or(e, "at", ""));
    table_cell(table, "%s", text_builder_cstr(&kind));
    table_cell(table, "%s", text_builder_cstr(&subject));
    table_cell(table, "%s", reason.length == 0 ? "-" : text_builder_cstr(&reason));
    table_cell(table, "%s", json_text_or(e, "actor", "-"));
}

static int print_events(struct client *client, const char *subject, bool is_brief)
{
    OWNED(table) table = {0};
    uint64_t since = 0;
    table_open(&table, "INDEX|TIME|KIND|SUBJECT|REASON|ACTOR");
    int exit_code =
        history_each(client, &since, EVENTS_SHOWN, subject, add_event, &(struct event_list){&table, is_brief});
    if (exit_code == EXIT_OK) {
        printf("\nrecent events:\n");
        table_print(&table, stdout);
    }
    return exit_code;
}

/* Unlike the conditions of a pipeline, those of a connector are not part of its object. */
static int print_connector_conditions(struct client *client, const char *name)
{
    OWNED(client_response) response = {0};
    int exit_code = client_call_checked(client, HTTP_GET, "/conditions", NULL, &response);
    if (exit_code != EXIT_OK) return exit_code;
    for (const struct json *c = json_first(json_get(response.json, "conditions")); c != NULL; c = json_next(c)) {
        if (!json_is(json_get(c, "affected"), JSON_ARRAY) || strcmp(json_text_or(c, "connector", ""), name) != 0)
            continue;
        printf("\ncondition:");
        print_value(c, 2, false);
    }
    return EXIT_OK;
}

static bool append_pipeline_path(struct text_builder *path, const char *argument)
{
    OWNED(pipeline_name) name = {0};
    if (!pipeline_name_parse("describe", argument, &name)) return false;
    if (name.pipeline == NULL)
        command_usage("describe", "the pipeline name must include its group: GROUP/%s", argument);
    else
        client_append_pipeline(path, name.group, name.instance);
    return name.pipeline != NULL;
}

static int describe(struct client *client, char *const *arguments)
{
    bool has_kind = arguments[1] != NULL;
    const char *kind = has_kind ? arguments[0] : "pipeline", *name = arguments[has_kind ? 1 : 0], *prefix = NULL;
    if (!has_kind && strchr(name, '/') == NULL) return command_usage("describe", USAGE);
    for (size_t i = 0; i < ARRAY_COUNT(kind_paths); i++)
        if (strcmp(kind_paths[i].name, kind) == 0) prefix = kind_paths[i].path;
    if (prefix == NULL)
        return command_usage(
            "describe", "unknown kind '%s'; expected worker, group, pipeline, connector, migration or member", kind);
    OWNED(text_builder) path = {0};
    OWNED(client_response) response = {0};
    if (strcmp(kind, "pipeline") != 0) {
        text_append_cstr(&path, prefix);
        client_append_segment(&path, name);
    } else if (!append_pipeline_path(&path, name)) {
        return EXIT_USAGE;
    }
    bool is_brief;
    int exit_code = client_find_is_brief(client, &is_brief);
    if (exit_code == EXIT_OK)
        exit_code = client_call_checked(client, HTTP_GET, text_builder_cstr(&path), NULL, &response);
    if (exit_code != EXIT_OK) return exit_code;
    if (client_is_json_output(client)) {
        client_print_body(&response);
    } else {
        printf("%s %s", kind, name);
        print_value(response.json, 2, is_brief);
        print_operators(response.json);
        if (strcmp(kind, "connector") == 0) exit_code = print_connector_conditions(client, name);
        if (exit_code == EXIT_OK) exit_code = print_events(client, json_text_or(response.json, "name", name), is_brief);
    }
    return exit_code;
}

int cmd_describe(int argc, char **argv)
{
    static const struct client_command command = {
        .name = "describe", .arguments_count = 2, .optional_count = 1, .usage = USAGE, .execute = describe};
    return client_run(&command, &(struct client_options){0}, argc, argv);
}
