/* Formats the outputs of a pipeline. See inspect_view.h. */
#include "cli/monitor/inspect_view.h"

#include <inttypes.h>

#include "cli/ui/screen.h"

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
