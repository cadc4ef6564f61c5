/* Implements `perun acknowledge`, which clears the conditions that report past losses. */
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

static int acknowledge(struct client *client, char *const *arguments)
{
    const struct acknowledge_options *options = container_of(client->options, struct acknowledge_options, client);
    OWNED(text_builder) path = {0};
    OWNED(client_response) response = {0};
    text_append_cstr(&path, "/pipeline-groups/");
    client_append_segment(&path, arguments[0]);
    text_append_cstr(&path, "/acknowledge");
    append_parameter(&path, "pipeline", arguments[1]);
    append_parameter(&path, "type", options->type);
    int exit_code = client_call_checked(client, HTTP_POST, text_builder_cstr(&path), NULL, &response);
    if (exit_code != EXIT_OK) return exit_code;
    if (client_is_json_output(client))
        client_print_body(&response);
    else
        for (const struct json *p = json_first(json_get(response.json, "placements")); p != NULL; p = json_next(p))
            print_health(arguments[0], p);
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
