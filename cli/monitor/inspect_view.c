/* Selects a pipeline and formats its outputs. See inspect_view.h. */
#include "cli/monitor/inspect_view.h"

#include <inttypes.h>

#include "cli/ui/screen.h"

#define NAMES_SHOWN 20u

struct client_command inspect_view_command(const char *name, const struct option *rows, size_t rows_count,
                                           int (*execute)(struct client *client, char *const *arguments))
{
    return (struct client_command){.name = name,
                                   .rows = rows,
                                   .rows_count = rows_count,
                                   .arguments_count = 2,
                                   .optional_count = 1,
                                   .usage = "expected a group name, optionally followed by a pipeline name",
                                   .execute = execute};
}

int inspect_view_path(struct client *client, const char *command, char *const *arguments, struct text_builder *path)
{
    OWNED(text_builder) group_path = {0}, list = {0};
    OWNED(client_response) group = {0};
    OWNED(map) names = {0};
    text_append_cstr(&group_path, "/pipeline-groups/");
    client_append_segment(&group_path, arguments[0]);
    int exit_code = client_call_checked(client, HTTP_GET, group_path.data, NULL, &group);
    if (exit_code != EXIT_OK) return exit_code;
    for (const struct json *at = json_first(json_get(group.json, "placements")); at != NULL; at = json_next(at)) {
        struct text name, replica;
        (void)text_cut(text_of(json_text_or(at, "pipeline_name", "")), '#', &name, &replica);
        if (map_put(&names, name, &names) == NULL && names.count <= NAMES_SHOWN)
            text_append_format(&list, "%s%.*s", list.length == 0 ? "" : ", ", TEXT_ARGS(name));
    }
    screen_sanitize(&list);
    if (arguments[1] == NULL && names.count != 1)
        return command_usage(command, "name one of the group's pipelines: %s%s", text_builder_cstr(&list),
                             names.count > NAMES_SHOWN ? ", ..." : "");
    client_append_pipeline(path, arguments[0], arguments[1] != NULL ? arguments[1] : text_builder_cstr(&list));
    text_append_format(path, "/%s", command);
    return EXIT_OK;
}

void inspect_view_append_parameter(struct text_builder *path, const char *name, const char *value)
{
    if (value == NULL) return;
    text_append_format(path, "&%s=", name);
    client_append_segment(path, value);
}

void inspect_view_append_value(struct text_builder *out, const struct json *value)
{
    struct text text = TEXT("-");
    if (json_kind(value) == JSON_NULL || json_as_text(value, &text) == 0)
        text_append(out, text);
    else
        json_put_value(&(struct json_writer){.out = out}, value);
}

void inspect_view_append_output(struct text_builder *out, const struct json *output)
{
    const char *connector = json_text_or(output, "connector", NULL), *topic = json_text_or(output, "topic", "");
    const char *payload = json_text_or(output, "payload", NULL);
    bool is_binary = strcmp(json_text_or(output, "encoding", ""), "base64") == 0;
    text_append_cstr(out, json_text_or(output, "stream", "output"));
    if (json_kind(json_get(output, "key")) != JSON_NULL) {
        text_append_char(out, '[');
        inspect_view_append_value(out, json_get(output, "key"));
        text_append_char(out, ']');
    }
    if (connector != NULL) text_append_format(out, " -> %s%s%s", connector, *topic == '\0' ? "" : " ", topic);
    if (payload != NULL) text_append_format(out, "  %s%s", is_binary ? "base64:" : "", payload);
    if (json_bool_or(output, "truncated", false))
        text_append_format(out, "... (%" PRIu64 " bytes)", json_u64_or(output, "bytes", 0));
    if (is_binary && json_is(json_get(output, "fields"), JSON_OBJECT)) {
        text_append_cstr(out, "  ");
        inspect_view_append_value(out, json_get(output, "fields"));
    }
}

void inspect_view_print(struct text_builder *line, FILE *to)
{
    screen_sanitize(line);
    fprintf(to, "%s\n", text_builder_cstr(line));
    text_builder_clear(line);
}
