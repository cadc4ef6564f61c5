/* Implements `perun validate`, which has a coordinator check a program against the cluster's connectors. */
#include <stdlib.h>

#include "cli/client/client.h"
#include "cli/client/table_files.h"
#include "cli/core/input.h"

static int validate(struct client *client, char *const *arguments)
{
    const char *path = arguments[0];
    OWNED(text_builder) source = {0}, body = {0};
    if (input_read(path, INPUT_BYTES_MAX, &source) != 0) return EXIT_FAILED;
    struct json_writer w = json_writer_of(&body);
    OWNED(client_response) response = {0};
    json_begin_object(&w);
    json_field_text(&w, "source", text_builder_view(&source));
    if (table_files_write(&w, text_builder_view(&source), path, NULL) != 0) return EXIT_FAILED;
    json_end_object(&w);
    int exit_code = client_call_checked(client, HTTP_POST, "/validate", text_builder_cstr(&body), &response);
    if (exit_code != EXIT_OK) return exit_code;
    bool is_valid = json_bool_or(response.json, "valid", false);
    if (client_is_json_output(client))
        client_print_body(&response);
    else
        printf("%s: %s\n", path, is_valid ? "valid" : "not valid");
    const struct json *diagnostics = client_is_json_output(client) ? NULL : json_get(response.json, "diagnostics");
    for (const struct json *d = json_first(diagnostics); d != NULL; d = json_next(d)) {
        printf("%s:%u:%u: ", path, (unsigned)json_u64_or(d, "line", 0), (unsigned)json_u64_or(d, "column", 0));
        client_print_diagnostic(stdout, d);
    }
    return is_valid ? EXIT_OK : EXIT_FAILED;
}

int cmd_validate(int argc, char **argv)
{
    static const struct client_command command = {
        .name = "validate", .arguments_count = 1, .usage = "expected one program file", .execute = validate};
    return client_run(&command, &(struct client_options){0}, argc, argv);
}
