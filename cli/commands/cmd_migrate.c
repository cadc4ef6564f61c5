/* Implements `perun drain`, `perun migrate` and `perun rebalance`, which start migrations and wait for them to finish.
 * Also implements `perun release`, which ends a pipeline's quarantine or its wait for state. */

#include "cli/client/migrations.h"
#include "common/base/mem.h"

struct drain_options {
    struct client_options client;
    double timeout_secs;
    bool undo;
    char *to;
};
static const struct option drain_rows[] = {
    OPTION_ROW(struct drain_options, timeout_secs, "timeout-secs", SECONDS, "1m",
               "stop trying to drain the worker after this time")
        OPTION_ROW(struct drain_options, undo, "undo", BOOL, "false", "return a drained worker to service")};
static const struct option migrate_rows[] = {
    OPTION_ROW(struct drain_options, to, "to", TEXT, NULL, "worker to migrate the pipeline to")};
static int drain(struct client *client, char *const *arguments)
{
    const struct drain_options *options = container_of(client->options, struct drain_options, client);
    OWNED(text_builder) path = {0};
    OWNED(client_response) response = {0};
    char body[64];
    snprintf(body, sizeof body, "{\"timeout_secs\":%g}", options->timeout_secs);
    text_append_cstr(&path, "/workers/");
    client_append_segment(&path, arguments[0]);
    text_append_format(&path, options->undo ? "/undrain" : "/drain?wait=%g", client_begin_wait(client));
    int exit_code =
        client_call_checked(client, HTTP_POST, text_builder_cstr(&path), options->undo ? NULL : body, &response);
    unsigned remaining = (unsigned)json_u64_or(response.json, "pipelines_left", 0),
             total = remaining + (unsigned)json_u64_or(response.json, "pipelines_migrated", 0);
    if (exit_code == EXIT_OK) exit_code = client_wait_for_worker(client, arguments[0], &remaining);
    if (exit_code != EXIT_OK) return exit_code;
    if (client_is_json_output(client))
        client_print_body(&response);
    else if (options->undo)
        printf("worker %s: %s\n", arguments[0], json_text_or(response.json, "status", ""));
    else if (remaining > 0)
        printf("worker %s: draining, %u pipelines left\n", arguments[0], remaining);
    else
        printf("worker %s: drained, %u pipelines moved\n", arguments[0], total);
    return remaining > 0 ? EXIT_TIMEOUT : EXIT_OK;
}

static int migrate(struct client *client, char *const *arguments)
{
    const char *to = container_of(client->options, struct drain_options, client)->to;
    if (to == NULL) return command_usage("migrate", "specify the target worker with --to WORKER");
    OWNED(text_builder) path = {0}, body = {0};
    struct json_writer w = json_writer_of(&body);
    OWNED(client_response) response = {0};
    client_append_pipeline(&path, arguments[0], arguments[1]);
    text_append_cstr(&path, "/migrate");
    json_begin_object(&w);
    json_field_cstr(&w, "target_worker_id", to);
    json_end_object(&w);
    int exit_code =
        client_call_checked(client, HTTP_POST, text_builder_cstr(&path), text_builder_cstr(&body), &response);
    if (exit_code != EXIT_OK) return exit_code;
    const char *id = json_text_or(response.json, "migration_id", NULL);
    if (client_is_json_output(client)) client_print_body(&response);
    if (id == NULL && !client_is_json_output(client)) printf("%s: already on %s\n", arguments[1], to);
    if (id != NULL) exit_code = migrations_wait(client, &id, 1);
    return exit_code;
}

static int release(struct client *client, char *const *arguments)
{
    OWNED(text_builder) path = {0};
    OWNED(client_response) response = {0};
    client_append_pipeline(&path, arguments[0], arguments[1]);
    text_append_cstr(&path, "/release");
    int exit_code = client_call_checked(client, HTTP_POST, text_builder_cstr(&path), NULL, &response);
    if (exit_code != EXIT_OK) return exit_code;
    if (client_is_json_output(client))
        client_print_body(&response);
    else
        printf("%s: %s\n", arguments[1], json_text_or(response.json, "status", ""));
    return EXIT_OK;
}

static int rebalance(struct client *client, char *const *arguments)
{
    (void)arguments;
    OWNED(client_response) response = {0};
    int exit_code = client_call_checked(client, HTTP_POST, "/rebalance", NULL, &response);
    if (exit_code != EXIT_OK) return exit_code;
    const struct json *ids = json_get(response.json, "migration_ids");
    const char **list = mem_zalloc_array(json_count(ids), sizeof *list);
    size_t count = 0;
    for (const struct json *id = json_first(ids); id != NULL; id = json_next(id)) {
        struct text text;
        if (json_as_text(id, &text) == 0) list[count++] = text.data;
    }
    if (client_is_json_output(client))
        client_print_body(&response);
    else
        printf("%zu migrations\n", count);
    exit_code = migrations_wait(client, list, count);
    free(list);
    return exit_code;
}

int cmd_drain(int argc, char **argv)
{
    static const struct client_command command = {.name = "drain",
                                                  .rows = drain_rows,
                                                  .rows_count = ARRAY_COUNT(drain_rows),
                                                  .arguments_count = 1,
                                                  .usage = "expected one worker id",
                                                  .execute = drain};
    return client_run(&command, &(struct drain_options){0}, argc, argv);
}

int cmd_migrate(int argc, char **argv)
{
    static const struct client_command command = {.name = "migrate",
                                                  .rows = migrate_rows,
                                                  .rows_count = ARRAY_COUNT(migrate_rows),
                                                  .subject = SUBJECT_PIPELINE,
                                                  .takes_replica = true,
                                                  .arguments_count = 1,
                                                  .usage = CLIENT_NAME_USAGE,
                                                  .execute = migrate};
    return client_run(&command, &(struct drain_options){0}, argc, argv);
}

int cmd_release(int argc, char **argv)
{
    static const struct client_command command = {.name = "release",
                                                  .subject = SUBJECT_PIPELINE,
                                                  .takes_replica = true,
                                                  .arguments_count = 1,
                                                  .usage = CLIENT_NAME_USAGE,
                                                  .execute = release};
    return client_run(&command, &(struct drain_options){0}, argc, argv);
}

int cmd_rebalance(int argc, char **argv)
{
    static const struct client_command command = {
        .name = "rebalance", .arguments_count = 0, .usage = "this command takes no arguments", .execute = rebalance};
    return client_run(&command, &(struct drain_options){0}, argc, argv);
}
