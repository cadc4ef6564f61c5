/* Runs a client command. Parses its flags and arguments, and resolves the name of its group or pipeline. */
#include "cli/client/client.h"
#include "cli/client/discovery.h"
#include "cli/ui/screen.h"
#include "common/base/mem.h"

#define NAMES_SHOWN 20u

/* Flags shared by all client commands. They are listed after the command's own flags. */
static const struct option common_rows[] = {
#define X(field, names, kind, fallback, help) OPTION_ROW(struct client_options, field, names, kind, fallback, help)
#include "cli/client/client_options.def"
#undef X
};

/* Adds the names of a group's pipelines to a set. */
static int read_pipelines(struct client *client, const char *group, struct map *names)
{
    OWNED(text_builder) path = {0};
    OWNED(client_response) response = {0};
    text_append_cstr(&path, "/pipeline-groups/");
    client_append_segment(&path, group);
    int exit_code = client_call_checked(client, HTTP_GET, text_builder_cstr(&path), NULL, &response);
    for (const struct json *p = json_first(json_get(response.json, "placements")); p != NULL; p = json_next(p)) {
        const char *instance = json_text_or(p, "pipeline_name", "");
        map_put(names, text_slice(instance, strcspn(instance, "#")), names);
    }
    return exit_code;
}

int client_select_only_pipeline(struct client *client, const char *command, struct pipeline_name *name)
{
    OWNED(map) names = {0};
    OWNED(text_builder) list = {0};
    size_t shown = 0;
    int exit_code = read_pipelines(client, name->group, &names);
    if (exit_code != EXIT_OK) return exit_code;
    MAP_EACH (entry, &names) {
        if (names.count == 1) {
            name->pipeline = mem_strdup(entry->key);
            name->instance = mem_strdup(entry->key);
            return EXIT_OK;
        }
        if (shown++ < NAMES_SHOWN)
            text_append_format(&list, "%s%s/%s", shown == 1 ? "" : ", ", name->group, entry->key);
    }
    screen_sanitize(&list);
    return command_usage(command, "name one of the group's pipelines: %s%s", text_builder_cstr(&list),
                         names.count > NAMES_SHOWN ? ", ..." : "");
}

/* A command for whole groups accepts any pipeline of the group. A destructive one accepts only the sole pipeline. */
static int check_pipeline_of_group(struct client *client, const struct client_command *command,
                                   const struct pipeline_name *name)
{
    OWNED(map) names = {0};
    int exit_code = read_pipelines(client, name->group, &names);
    if (exit_code != EXIT_OK) return exit_code;
    if (map_get(&names, text_of(name->pipeline)) == NULL) {
        fprintf(stderr, "perun %s: group %s has no pipeline '%s'; list the pipelines with 'perun get pipelines'\n",
                command->name, name->group, name->pipeline);
        return EXIT_FAILED;
    }
    if (!command->is_destructive || names.count == 1) return EXIT_OK;
    return command_usage(command->name, "this changes all pipelines of a group, so name the group: %s", name->group);
}

/* Stores the group and the pipeline in arguments[0] and arguments[1], which borrow them from *name. */
static int resolve_subject(struct client *client, const struct client_command *command, struct pipeline_name *name,
                           char **arguments)
{
    int exit_code = EXIT_OK;
    if (command->is_destructive && !pipeline_name_check_whole(command->name, name)) return EXIT_USAGE;
    if (command->subject == SUBJECT_PIPELINE && name->pipeline == NULL)
        exit_code = client_select_only_pipeline(client, command->name, name);
    if (command->subject == SUBJECT_GROUP && name->pipeline != NULL)
        exit_code = check_pipeline_of_group(client, command, name);
    arguments[0] = name->group;
    arguments[1] = command->subject == SUBJECT_GROUP ? NULL : command->takes_replica ? name->instance : name->pipeline;
    return exit_code;
}

/* Parses the name at the start of the arguments. Returns the number of arguments that it occupies, or 0 after a usage
 * error. "GROUP PIPELINE" in two arguments is a compatibility spelling. */
static size_t parse_subject(const struct client_command *command, const struct option_rest *rest,
                            struct pipeline_name *name)
{
    OWNED(text_builder) joined = {0};
    bool is_split = rest->positional_count > command->arguments_count && strchr(rest->positional[0], '/') == NULL;
    text_append_cstr(&joined, rest->positional[0]);
    if (is_split) text_append_format(&joined, "/%s", rest->positional[1]);
    if (!pipeline_name_parse(command->name, text_builder_cstr(&joined), name)) return 0;
    return is_split ? 2 : 1;
}

static int run_parsed(const struct client_command *command, const struct client_options *options,
                      const struct option_rest *rest)
{
    OWNED(pipeline_name) name = {0};
    struct client client;
    bool has_subject = command->subject != SUBJECT_NONE && rest->positional_count > 0;
    size_t taken = has_subject ? parse_subject(command, rest, &name) : 0, others = rest->positional_count - taken;
    if (has_subject && taken == 0) return EXIT_USAGE;
    size_t given = others + (has_subject ? 1 : 0);
    if ((given > command->arguments_count && !command->takes_paths) ||
        given + command->optional_count < command->arguments_count)
        return command_usage(command->name, "%s", command->usage);
    if (command->is_text_only && strcmp(options->output, "json") == 0)
        return command_usage(command->name, "this command does not support -o json");
    int exit_code = client_open(&client, options);
    if (exit_code != EXIT_OK) return exit_code;
    char **arguments = mem_zalloc_array(others + command->arguments_count + 2, sizeof *arguments);
    for (size_t i = 0; i < others; i++) arguments[i + (has_subject ? 2 : 0)] = rest->positional[taken + i];
    if (has_subject) exit_code = resolve_subject(&client, command, &name, arguments);
    if (exit_code == EXIT_OK) exit_code = command->execute(&client, arguments);
    exit_code = client_close(&client, exit_code);
    free(arguments);
    return exit_code;
}

int client_run(const struct client_command *command, void *options, int argc, char **argv)
{
    OWNED(option_rest) rest = {0};
    size_t count = command->rows_count + ARRAY_COUNT(common_rows);
    struct option *rows = mem_zalloc_array(count, sizeof *rows);
    int exit_code = EXIT_OK;
    for (size_t i = 0; i < count; i++)
        rows[i] = i < command->rows_count ? command->rows[i] : common_rows[i - command->rows_count];
    if (command_options(command->name, rows, count, options, argc, argv, &rest, &exit_code)) {
        struct client_options *connection = options, parsed = *connection;
        discovery_fill(connection);
        exit_code = run_parsed(command, options, &rest);
        connection->servers = parsed.servers; /* Only the parsed values may be freed. */
        connection->api_key = parsed.api_key;
        connection->tls_ca_cert = parsed.tls_ca_cert;
        options_free(rows, count, options);
    }
    free(rows);
    return exit_code;
}
