/* Implements `perun get`, which lists all objects of one kind. The `kinds` table defines the API path and the columns
 * for each kind. */

#include "cli/client/history.h"
#include "cli/core/variables.h"
#include "cli/core/pipeline_name.h"
#include "cli/monitor/alarms.h"
#include "cli/ui/table.h"

struct get_options {
    struct client_options client;
    struct alarm_filters alarms;
};
/* These flags have their own environment variables, so that PERUN_GROUP for `apply` does not hide alarms. */
#define FILTER(name, variable, help) \
    OPTION_ROW(struct get_options, alarms.name, #name "|$PERUN_ALARMS_" variable, TEXT, NULL, \
               "list only the alarms " help)
static const struct option option_rows[] = {
    FILTER(group, "GROUP", "of this group") FILTER(pipeline, "PIPELINE", "of this GROUP/PIPELINE")
        FILTER(alarm, "ALARM", "of this stream") FILTER(key, "KEY", "with this key or key component")
            FILTER(search, "SEARCH", "whose name, key or labels contain this text")
                OPTION_ROW(struct get_options, alarms.limit, "limit|$PERUN_ALARMS_LIMIT", U64, "0",
                           "list only this many of the newest alarms; 0 lists all")};

struct kind {
    const char *name;
    const char *path; /* Relative to the API prefix. */
    const char *key; /* Name of the array in the response, or NULL if the response is a single object. */
    const char *header;
    const char *fields; /* The JSON field for each column, separated by "|". "a/b" joins two fields. */
    enum { UNPAGED, PAGED, HISTORY } paging;
    unsigned cluster_columns; /* Bit mask of the columns that a brief view omits. */
};

static const struct kind kinds[] = {
    {"workers", "/workers", "workers", "WORKER|STATUS|REASON|PIPELINES|MAX|COORDINATOR|TRANSPORT|EVENTS|ADDRESS",
     "id|status|status_reason|pipelines_running|max_pipelines|coordinator|transport|events_processed|address", PAGED,
     1u << 5 | 1u << 6},
    {"groups", "/pipeline-groups", "pipeline_groups", "GROUP|STATUS|VERSION|PIPELINES|HEALTH|UPDATED",
     "name|status|version|pipeline_count|health|updated_at", PAGED, 0},
    {"conditions", "/conditions", "conditions", "PIPELINE|CONDITION|SEVERITY|SINCE|COUNT|CAUSE",
     "group/pipeline|type|severity|since|count|cause", UNPAGED, 0},
    {"connectors", "/connectors", "connectors", "CONNECTOR|TYPE|DESCRIPTION", "name|connector_type|description", PAGED,
     0},
    {"migrations", "/migrations", "migrations", "PIPELINE|FROM|TO|STATUS|REASON|MS|STARTED|ID",
     "members|source_worker|target_worker|status|reason|elapsed_ms|created_at|id", PAGED, 0},
    {"members", "/members", "members", "NODE|ROLE|LEADER|STATUS|LAG|ADDRESS",
     "node_id|role|is_leader|status|lag|address", UNPAGED, 0},
    {"events", "/events", "events", "INDEX|TIME|KIND|SUBJECT|REASON|ACTOR|NODE", "index|at|kind|subject|why|actor|node",
     HISTORY, 1u << 6},
    {"scaling", "/scaling", NULL, "ACTION|CURRENT|TARGET|REASON", "action|current_workers|target_workers|reason",
     UNPAGED, 0},
};

/* Formats one field of `item` and adds it as a table cell. */
static void add_cell(struct table *table, const struct json *item, struct text field)
{
    char name[64];
    snprintf(name, sizeof name, "%.*s", TEXT_ARGS(field));
    if (text_is(field, "members")) {
        OWNED(text_builder) pipelines = {0};
        history_append_moved(&pipelines, item);
        table_cell(table, "%s", text_builder_cstr(&pipelines));
        return;
    }
    char *slash = strchr(name, '/');
    if (slash != NULL) {
        *slash = '\0';
        const char *group = json_text_or(item, name, NULL); /* A condition of a connector has no pipeline. */
        if (group != NULL) {
            table_cell(table, "%s/%s", group, json_text_or(item, slash + 1, ""));
            return;
        }
        if (json_get(item, "file") != NULL) snprintf(name, sizeof name, "file");
    }
    const struct json *value = json_get(item, name);
    struct text text;
    double number;
    bool flag;
    if (json_as_text(value, &text) == 0)
        table_cell(table, "%.*s", TEXT_ARGS(text_is(field, "status") ? text_of(client_shown_status(item)) : text));
    else if (json_as_f64(value, &number) == 0)
        table_cell(table, "%.15g", number);
    else if (json_as_bool(value, &flag) == 0)
        table_cell(table, "%s", flag ? "true" : "false");
    else if (json_is(value, JSON_OBJECT))
        table_cell(table, "%s", json_text_or(value, "id", "-"));
    else
        table_cell(table, "-");
}

struct printer {
    const struct kind *kind;
    struct table table; /* Used for -o table. */
    struct text_builder json; /* Used for -o json. */
    struct json_writer writer;
    uint64_t count;
    bool is_brief;
};

static void add_event(struct table *table, const struct json *event, bool is_brief)
{
    OWNED(text_builder) kind = {0}, subject = {0}, reason = {0};
    if (!history_is_shown(event, is_brief)) return;
    history_append_kind(&kind, event, is_brief);
    history_append_subject(&subject, event);
    history_append_reason(&reason, event);
    add_cell(table, event, TEXT("index"));
    add_cell(table, event, TEXT("at"));
    table_cell(table, "%s", text_builder_cstr(&kind));
    table_cell(table, "%s", text_builder_cstr(&subject));
    table_cell(table, "%s", reason.length == 0 ? "-" : text_builder_cstr(&reason));
    add_cell(table, event, TEXT("actor"));
    add_cell(table, event, TEXT("node"));
}

static void add_row(void *arg, const struct json *item)
{
    struct printer *printer = arg;
    struct text rest = text_of(printer->kind->fields), field;
    if (printer->kind->paging == HISTORY) {
        add_event(&printer->table, item, printer->is_brief);
        return;
    }
    for (bool more = true; more;) {
        more = text_cut(rest, '|', &field, &rest);
        add_cell(&printer->table, item, field);
    }
}

static void add_json(void *arg, const struct json *item)
{
    struct printer *printer = arg;
    /* The list of connectors is also a connector file, for example for --connectors. */
    if (strcmp(printer->kind->key, "connectors") == 0)
        variables_put_escaped(&printer->writer, item);
    else
        json_put_value(&printer->writer, item);
    printer->count++;
}

static int for_each_item(struct client *client, const struct kind *kind,
                         void (*visit)(void *arg, const struct json *item), void *arg)
{
    uint64_t since = 0;
    return kind->paging == HISTORY ? history_each(client, &since, 0, NULL, visit, arg)
                                   : client_each(client, kind->path, kind->key, visit, arg);
}

/* Merges all pages of a list and prints them as one JSON object. */
static int print_json_list(struct client *client, const struct kind *kind)
{
    struct printer printer = {.kind = kind};
    struct json_writer *w = &printer.writer;
    *w = json_writer_of(&printer.json);
    json_begin_object(w);
    json_field_array(w, kind->key);
    int exit_code = for_each_item(client, kind, add_json, &printer);
    json_end_array(w);
    json_field_u64(w, "total", printer.count);
    if (client->stale_since[0] != '\0') json_field_cstr(w, "stale_since", client->stale_since);
    json_end_object(w);
    if (exit_code == EXIT_OK) puts(text_builder_cstr(&printer.json));
    text_builder_free(&printer.json);
    return exit_code;
}

static int print_table(struct client *client, const struct kind *kind)
{
    struct printer printer = {.kind = kind};
    OWNED(client_response) response = {0};
    int exit_code = kind->cluster_columns == 0 ? EXIT_OK : client_find_is_brief(client, &printer.is_brief);
    if (exit_code != EXIT_OK) return exit_code;
    table_open(&printer.table, kind->header);
    if (printer.is_brief) printer.table.hidden = kind->cluster_columns;
    exit_code = kind->paging == UNPAGED ? client_call_checked(client, HTTP_GET, kind->path, NULL, &response)
                                        : for_each_item(client, kind, add_row, &printer);
    if (exit_code == EXIT_OK && kind->paging == UNPAGED) {
        const struct json *items = kind->key == NULL ? NULL : json_get(response.json, kind->key);
        if (kind->key == NULL) add_row(&printer, response.json);
        for (const struct json *item = json_first(items); item != NULL; item = json_next(item)) add_row(&printer, item);
    }
    if (exit_code == EXIT_OK) table_print(&printer.table, stdout);
    table_free(&printer.table);
    return exit_code;
}

static int print_response(struct client *client, const char *path)
{
    OWNED(client_response) response = {0};
    int exit_code = client_call_checked(client, HTTP_GET, path, NULL, &response);
    if (exit_code != EXIT_OK) return exit_code;
    client_print_body(&response);
    return EXIT_OK;
}

static int get_list(struct client *client, const struct kind *kind)
{
    if (!client_is_json_output(client)) return print_table(client, kind);
    return kind->paging == UNPAGED ? print_response(client, kind->path) : print_json_list(client, kind);
}

static void add_standby(struct table *table, const struct json *standby)
{
    const char *worker = json_text_or(standby, "worker_id", NULL);
    if (!json_is(standby, JSON_OBJECT))
        table_cell(table, "-");
    else if (worker == NULL)
        table_cell(table, "none: %s", json_text_or(standby, "reason", "not assigned yet"));
    else if (json_text_or(standby, "reason", NULL) != NULL)
        table_cell(table, "%s cannot take over", worker);
    else
        table_cell(table, "%s %s", worker, json_bool_or(standby, "in_sync", false) ? "in sync" : "copying");
}

/* Adds the health and the most severe condition. */
static void add_health(struct table *table, const struct json *pipeline)
{
    const struct json *worst = json_first(json_get(pipeline, "conditions"));
    const char *cause = json_text_or(worst, "cause", "");
    table_cell(table, "%s", json_text_or(pipeline, "health", ""));
    table_cell(table, "%s%s%s", json_text_or(worst, "type", "-"), cause[0] == '\0' ? "" : ": ", cause);
}

/* Lists the pipeline instances of all groups, using the /topology endpoint. */
static int get_pipelines(struct client *client, bool only_shards)
{
    OWNED(client_response) response = {0};
    OWNED(table) table = {0};
    if (client_is_json_output(client)) return print_response(client, "/topology");
    bool is_brief;
    int exit_code = client_find_is_brief(client, &is_brief);
    if (exit_code == EXIT_OK) exit_code = client_call_checked(client, HTTP_GET, "/topology", NULL, &response);
    if (exit_code != EXIT_OK) return exit_code;
    table_open(&table, only_shards ? "PIPELINE|SHARD|WORKER|STATUS|EPOCH|STANDBY|HEALTH|REASON"
                                   : "PIPELINE|WORKER|STATUS|EPOCH|STANDBY|HEALTH|REASON");
    if (is_brief) table.hidden = (1u << 1 | 1u << 3 | 1u << 4) << only_shards; /* WORKER, EPOCH and STANDBY. */
    for (const struct json *group = json_first(json_get(response.json, "groups")); group != NULL;
         group = json_next(group)) {
        for (const struct json *p = json_first(json_get(group, "pipelines")); p != NULL; p = json_next(p)) {
            const char *worker = json_text_or(p, "worker_id", "");
            if (only_shards && json_get(p, "shard") == NULL) continue;
            table_cell(&table, "%s/%s", json_text_or(group, "group_name", ""), json_text_or(p, "name", ""));
            if (only_shards) table_cell(&table, "%s", json_text_or(p, "shard", ""));
            table_cell(&table, "%s", worker[0] == '\0' ? "(unplaced)" : worker);
            const char *status = client_shown_status(p);
            table_cell(&table, "%s",
                       json_bool_or(p, "paused", false) && strcmp(status, "Running") == 0 ? "Paused" : status);
            table_cell(&table, "%llu", (unsigned long long)json_u64_or(p, "epoch", 0));
            add_standby(&table, json_get(p, "standby"));
            add_health(&table, p);
        }
    }
    table_print(&table, stdout);
    return EXIT_OK;
}

static int get_backlogs(struct client *client)
{
    OWNED(client_response) response = {0};
    OWNED(table) table = {0};
    if (client_is_json_output(client)) return print_response(client, "/metrics");
    int exit_code = client_call_checked(client, HTTP_GET, "/metrics", NULL, &response);
    if (exit_code != EXIT_OK) return exit_code;
    table_open(&table, "PIPELINE|CONNECTOR|BACKLOG");
    for (const struct json *p = json_first(json_get(response.json, "pipelines")); p != NULL; p = json_next(p)) {
        for (const struct json *b = json_first(json_get(p, "backlogs")); b != NULL; b = json_next(b)) {
            add_cell(&table, p, TEXT("group/pipeline_name"));
            add_cell(&table, b, TEXT("connector"));
            add_cell(&table, b, TEXT("summary"));
        }
    }
    table_print(&table, stdout);
    return EXIT_OK;
}

/* Returns true if `name` is `kind` or its singular form, such as "worker" for "workers". */
static bool is_kind(const char *kind, const char *name)
{
    size_t length = strlen(name);
    return strcmp(kind, name) == 0 ||
           (length + 1 == strlen(kind) && strncmp(kind, name, length) == 0 && kind[length] == 's');
}

/* --pipeline also accepts a name without a group, which selects that pipeline in every group. */
static int get_alarms(struct client *client, struct alarm_filters filters)
{
    OWNED(pipeline_name) name = {0};
    if (filters.pipeline != NULL && strchr(filters.pipeline, '/') != NULL) {
        if (!pipeline_name_parse("get", filters.pipeline, &name)) return EXIT_USAGE;
        filters.group = name.group;
        filters.pipeline = name.instance;
    }
    return alarms_get(client, &filters);
}

static int get_kind(struct client *client, char *const *arguments)
{
    const struct alarm_filters *filters = &container_of(client->options, struct get_options, client)->alarms;
    const char *name = arguments[0];
    if (is_kind("alarms", name)) return get_alarms(client, *filters);
    if (memcmp(filters, &(struct alarm_filters){0}, sizeof *filters) != 0)
        return command_usage("get", "filters and --limit apply only to alarms");
    if (is_kind("pipelines", name) || is_kind("shards", name)) return get_pipelines(client, is_kind("shards", name));
    if (is_kind("backlogs", name)) return get_backlogs(client);
    for (size_t i = 0; i < ARRAY_COUNT(kinds); i++)
        if (is_kind(kinds[i].name, name)) return get_list(client, &kinds[i]);
    return command_usage(
        "get",
        "unknown kind '%s'; expected alarms, workers, groups, pipelines, shards, conditions, backlogs, connectors, "
        "migrations, members, events or scaling",
        name);
}

int cmd_get(int argc, char **argv)
{
    static const struct client_command command = {
        .name = "get",
        .rows = option_rows,
        .rows_count = ARRAY_COUNT(option_rows),
        .arguments_count = 1,
        .usage = "expected one of: alarms, workers, groups, pipelines, shards, conditions, backlogs, "
                 "connectors, migrations, members, events or scaling",
        .execute = get_kind};
    return client_run(&command, &(struct get_options){0}, argc, argv);
}
