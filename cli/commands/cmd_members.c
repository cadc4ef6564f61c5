/* Implements `perun members`, which manages Raft cluster membership, and `perun leader`, which transfers leadership. */
#include <stdio.h>
#include <string.h>

#include "cli/client/client.h"
#include "cli/core/commands.h"

struct members_options {
    struct client_options client;
    uint64_t node_id;
    bool force, spare;
};
static const struct option add_rows[] = {
    OPTION_ROW(struct members_options, node_id, "node-id", U64, "0",
               "--raft-node-id of the new coordinator; 0 selects an unused id")
        OPTION_ROW(struct members_options, spare, "spare", BOOL, "false",
                   "add a non-voting member that replicates the log and can be promoted later")};
static const struct option remove_rows[] = {
    OPTION_ROW(struct members_options, force, "force" OPTION_DESTRUCTIVE, BOOL, "false",
               "remove the member even if the remaining coordinators have no healthy majority")};

static int add_member(struct client *client, char *const *arguments)
{
    const struct members_options *options = container_of(client->options, struct members_options, client);
    OWNED(text_builder) body = {0};
    OWNED(client_response) response = {0};
    struct json_writer w = json_writer_of(&body);
    json_begin_object(&w);
    if (options->node_id != 0) json_field_u64(&w, "node_id", options->node_id);
    json_field_cstr(&w, "address", arguments[0]);
    if (options->spare) json_field_bool(&w, "spare", true);
    json_end_object(&w);
    int exit_code = client_call_checked(client, HTTP_POST, "/members", text_builder_cstr(&body), &response);
    if (exit_code != EXIT_OK) return exit_code;
    unsigned node = (unsigned)json_u64_or(response.json, "node_id", 0);
    if (client_is_json_output(client))
        client_print_body(&response);
    else
        printf("member %u: added. Start it with --raft-join --raft-node-id %u. It becomes a voter when it %s\n", node,
               node, options->spare ? "is promoted" : "has caught up");
    return EXIT_OK;
}

/* Sends a request to /members/NODE followed by `suffix`, and prints `success_message` if it succeeds. */
static int change_member(struct client *client, enum http_method method, const char *node, const char *suffix,
                         const char *success_message)
{
    OWNED(text_builder) path = {0};
    OWNED(client_response) response = {0};
    text_append_cstr(&path, "/members/");
    client_append_segment(&path, node);
    text_append_cstr(&path, suffix);
    int exit_code = client_call_checked(client, method, text_builder_cstr(&path), NULL, &response);
    if (exit_code != EXIT_OK) return exit_code;
    if (client_is_json_output(client))
        client_print_body(&response);
    else
        printf("member %s: %s\n", node, success_message);
    return EXIT_OK;
}

static int promote_member(struct client *client, char *const *arguments)
{
    return change_member(client, HTTP_POST, arguments[0], "/promote", "becomes a voter when it has caught up");
}

static int remove_member(struct client *client, char *const *arguments)
{
    bool is_forced = container_of(client->options, struct members_options, client)->force;
    return change_member(client, HTTP_DELETE, arguments[0], is_forced ? "?force=true" : "",
                         "removed; stop its process now");
}

int cmd_members(int argc, char **argv)
{
    static const struct client_command add_command = {
        .name = "members add",
        .rows = add_rows,
        .rows_count = ARRAY_COUNT(add_rows),
        .arguments_count = 1,
        .usage = "expected a coordinator URL, for example: perun members add http://c4:9100",
        .execute = add_member};
    static const struct client_command remove_command = {.name = "members remove",
                                                         .rows = remove_rows,
                                                         .rows_count = ARRAY_COUNT(remove_rows),
                                                         .arguments_count = 1,
                                                         .usage =
                                                             "expected a node id, for example: perun members remove 4",
                                                         .execute = remove_member};
    static const struct client_command promote_command = {
        .name = "members promote",
        .arguments_count = 1,
        .usage = "expected a node id, for example: perun members promote 4",
        .execute = promote_member};
    static char kind[] = "members";
    if (command_subcommand_help("members", argc, argv)) return EXIT_OK;
    bool has_subcommand = argc > 0 && argv[0][0] != '-';
    if (has_subcommand && strcmp(argv[0], "add") == 0)
        return client_run(&add_command, &(struct members_options){0}, argc - 1, argv + 1);
    if (has_subcommand && strcmp(argv[0], "remove") == 0)
        return client_run(&remove_command, &(struct members_options){0}, argc - 1, argv + 1);
    if (has_subcommand && strcmp(argv[0], "promote") == 0)
        return client_run(&promote_command, &(struct members_options){0}, argc - 1, argv + 1);
    if (has_subcommand && strcmp(argv[0], "list") != 0)
        return command_usage("members", "unknown subcommand '%s'; expected list, add URL, promote NODE or remove NODE",
                             argv[0]);
    char *list_argv[64] = {kind};
    int count = 1;
    for (int i = has_subcommand; i < argc && count < 64; i++) list_argv[count++] = argv[i];
    return cmd_get(count, list_argv);
}

static int transfer(struct client *client, char *const *arguments)
{
    OWNED(text_builder) body = {0};
    OWNED(client_response) response = {0};
    uint64_t node = 0;
    bool is_number = arguments[1] == NULL || text_parse_u64(text_of(arguments[1]), UINT32_MAX, &node) == 0;
    if (strcmp(arguments[0], "transfer") != 0 || !is_number)
        return command_usage("leader", "expected 'transfer', optionally followed by a node id");
    text_append_format(&body, "{\"node_id\":%s}", arguments[1] == NULL ? "null" : arguments[1]);
    int exit_code = client_call_checked(client, HTTP_POST, "/leader", text_builder_cstr(&body), &response);
    if (exit_code != EXIT_OK) return exit_code;
    if (client_is_json_output(client))
        client_print_body(&response);
    else
        printf("member %u is now the leader\n", (unsigned)json_u64_or(response.json, "leader_id", 0));
    return EXIT_OK;
}

int cmd_leader(int argc, char **argv)
{
    static const struct client_command command = {.name = "leader",
                                                  .arguments_count = 2,
                                                  .optional_count = 1,
                                                  .usage = "expected 'transfer', optionally followed by a node id",
                                                  .execute = transfer};
    return client_run(&command, &(struct client_options){0}, argc, argv);
}
