/* Implements `perun acknowledge`, which clears the conditions that report past losses. */
#include <inttypes.h>

#include "cli/client/client.h"

struct acknowledge_options {
    struct client_options client;
    char *type;
};

static void append_parameter(struct text_builder *path, const char *name, const char *value)
{
    if (value == NULL) return;
    text_append_format(path, "%c%s=", strchr(text_builder_cstr(path), '?') == NULL ? '?' : '&', name);
    client_append_segment(path, value);
}

static void print_health(const char *group, const struct json *placement)
{
    printf("%s/%s: %s", group, json_text_or(placement, "pipeline_name", ""), json_text_or(placement, "health", ""));
    for (const struct json *c = json_first(json_get(placement, "conditions")); c != NULL; c = json_next(c))
        printf(", %s", json_text_or(c, "type", ""));
    putchar('\n');
}

static const struct json *find_item(const struct json *items, const char *field, const char *value)
{
    const struct json *item = json_first(items);
    while (item != NULL && strcmp(json_text_or(item, field, ""), value) != 0) item = json_next(item);
    return item;
}

/* Compares a placement before and after the request. Returns true if a condition was cleared. */
static bool print_cleared(const char *group, const struct json *before, const struct json *after)
{
    bool has_cleared = false;
    for (const struct json *c = json_first(json_get(before, "conditions")); c != NULL; c = json_next(c)) {
        const char *type = json_text_or(c, "type", "");
        uint64_t count = json_u64_or(c, "count", 0);
        const struct json *remaining = find_item(json_get(after, "conditions"), "type", type);
        if (!json_bool_or(c, "acknowledgeable", false) || json_u64_or(remaining, "count", 0) >= count) continue;
        printf("%s/%s: cleared %s (%" PRIu64 ")\n", group, json_text_or(after, "pipeline_name", ""), type, count);
        has_cleared = true;
    }
    return has_cleared;
}

/* Compares two lists of all conditions. Returns true if a condition of a connector was cleared. */
static bool print_cleared_connectors(const struct json *before, const struct json *after)
{
    bool has_cleared = false;
    for (const struct json *c = json_first(json_get(before, "conditions")); c != NULL; c = json_next(c)) {
        const char *connector = json_text_or(c, "connector", NULL), *problem = json_text_or(c, "problem", "");
        bool is_cleared = connector != NULL && json_bool_or(c, "acknowledgeable", false);
        for (const struct json *a = json_first(json_get(after, "conditions")); is_cleared && a; a = json_next(a))
            is_cleared = strcmp(json_text_or(a, "connector", ""), connector) != 0 ||
                         strcmp(json_text_or(a, "problem", ""), problem) != 0;
        if (is_cleared) printf("connector %s: cleared %s\n", connector, json_text_or(c, "type", ""));
        has_cleared |= is_cleared;
    }
    return has_cleared;
}

/* `pipeline` is NULL for the whole group. Without a replica number, it selects all replicas. */
static bool print_result(const char *group, const char *pipeline, const struct json *before, const struct json *after)
{
    bool has_cleared = false;
    for (const struct json *p = json_first(json_get(after, "placements")); p != NULL; p = json_next(p)) {
        const char *name = json_text_or(p, "pipeline_name", "");
        if (pipeline != NULL && strcmp(name, pipeline) != 0 && !text_is(text_slice(name, strcspn(name, "#")), pipeline))
            continue;
        has_cleared |= print_cleared(group, find_item(json_get(before, "placements"), "pipeline_name", name), p);
        print_health(group, p);
    }
    return has_cleared;
}

static int acknowledge(struct client *client, char *const *arguments)
{
    const struct acknowledge_options *options = container_of(client->options, struct acknowledge_options, client);
    OWNED(text_builder) path = {0};
    OWNED(client_response) before = {0}, response = {0}, all_before = {0}, all_after = {0};
    text_append_cstr(&path, "/pipeline-groups/");
    client_append_segment(&path, arguments[0]);
    int exit_code = client_call_checked(client, HTTP_GET, text_builder_cstr(&path), NULL, &before);
    if (exit_code == EXIT_OK) exit_code = client_call_checked(client, HTTP_GET, "/conditions", NULL, &all_before);
    if (exit_code != EXIT_OK) return exit_code;
    text_append_cstr(&path, "/acknowledge");
    append_parameter(&path, "pipeline", arguments[1]);
    append_parameter(&path, "type", options->type);
    exit_code = client_call_checked(client, HTTP_POST, text_builder_cstr(&path), NULL, &response);
    if (exit_code != EXIT_OK) return exit_code;
    if (client_is_json_output(client)) {
        client_print_body(&response);
        return EXIT_OK;
    }
    bool has_cleared = client_call_checked(client, HTTP_GET, "/conditions", NULL, &all_after) == EXIT_OK &&
                       print_cleared_connectors(all_before.json, all_after.json);
    has_cleared |= print_result(arguments[0], arguments[1], before.json, response.json);
    if (!has_cleared) puts("nothing to clear");
    return EXIT_OK;
}

int cmd_acknowledge(int argc, char **argv)
{
    static const struct option rows[] = {
        OPTION_ROW(struct acknowledge_options, type, "type", TEXT, NULL, "acknowledge only this condition")};
    static const struct client_command command = {.name = "acknowledge",
                                                  .rows = rows,
                                                  .rows_count = ARRAY_COUNT(rows),
                                                  .subject = SUBJECT_GROUP_OR_PIPELINE,
                                                  .takes_replica = true,
                                                  .arguments_count = 1,
                                                  .usage = CLIENT_NAME_USAGE,
                                                  .execute = acknowledge};
    return client_run(&command, &(struct acknowledge_options){0}, argc, argv);
}
