/* Implements `perun pause`, `perun resume`, `perun reset-state` and `perun discard-queue`. */
#include <inttypes.h>

#include "cli/client/client.h"
#include "cli/client/confirm.h"
#include "common/model/state_budget.h"

#define POLL_MS 100u

struct reset_options {
    struct client_options client;
    bool is_confirmed;
    const char *oldest; /* Only for discard-queue. */
};
static const struct option reset_rows[] = {OPTION_ROW(
    struct reset_options, is_confirmed, "yes|y" OPTION_DESTRUCTIVE, BOOL, "false",
    "do not ask for confirmation") OPTION_ROW(struct reset_options, oldest, "oldest", TEXT, NULL,
                                              "discard only this much of the oldest records, such as 100MiB")};

struct operation {
    const char *route;
    const char *done; /* Describes the result. */
    const char *pipeline; /* NULL for the whole group. */
};

static struct text pipeline_of(const struct json *placement)
{
    const char *instance = json_text_or(placement, "pipeline_name", "");
    return text_slice(instance, strcspn(instance, "#"));
}

static bool has_status(const struct json *object, const char *status)
{
    return strcmp(json_text_or(object, "status", ""), status) == 0;
}

static bool is_reset(struct operation operation)
{
    return strcmp(operation.route, "reset-state") == 0;
}

/* The status of the group also depends on the other pipelines, and on outages that a pause does not end. */
static bool is_pending(const struct json *group, struct operation operation)
{
    if (operation.pipeline == NULL) return has_status(group, "deploying");
    for (const struct json *p = json_first(json_get(group, "placements")); p != NULL; p = json_next(p))
        if (text_is(pipeline_of(p), operation.pipeline) &&
            (is_reset(operation) ? has_status(p, "Deploying") || has_status(p, "Migrating")
                                 : json_bool_or(p, "pause_pending", false)))
            return true;
    return false;
}

/* Prints the instances of the pipeline that do not run, and returns true if there is none. */
static bool check_running(const struct json *group, const char *pipeline)
{
    bool is_running = true;
    for (const struct json *p = json_first(json_get(group, "placements")); p != NULL; p = json_next(p)) {
        if (!text_is(pipeline_of(p), pipeline) || has_status(p, "Running")) continue;
        client_print_pipeline_error(json_text_or(group, "name", ""), p);
        is_running = false;
    }
    return is_running;
}

/* Polls the group until the workers have applied the operation to its pipeline, or until --wait expires. */
static int wait_for_pipeline(struct client *client, const char *group, struct operation operation,
                             struct client_response *response)
{
    OWNED(text_builder) path = {0};
    text_append_cstr(&path, "/pipeline-groups/");
    client_append_segment(&path, group);
    int exit_code = EXIT_OK;
    while (exit_code == EXIT_OK && client_may_wait(client) && is_pending(response->json, operation)) {
        client_response_free(response);
        client_pause(client, POLL_MS);
        exit_code = client_call_checked(client, HTTP_GET, text_builder_cstr(&path), NULL, response);
    }
    return exit_code;
}

/* Resuming a group does not resume the pipelines that were paused on their own. */
static void append_remaining_pauses(struct text_builder *out, const struct json *group)
{
    struct text last = {0};
    for (const struct json *p = json_first(json_get(group, "placements")); p != NULL; p = json_next(p)) {
        struct text name = pipeline_of(p);
        if (!json_bool_or(p, "paused", false) || text_equal(name, last)) continue;
        text_append_format(out, "  pipeline %.*s stays paused; run 'perun resume %s/%.*s'\n", TEXT_ARGS(name),
                           json_text_or(group, "name", ""), TEXT_ARGS(name));
        last = name;
    }
}

static int perform(struct client *client, const char *group, struct operation operation)
{
    OWNED(text_builder) path = {0}, notes = {0};
    OWNED(client_response) response = {0};
    struct text note;
    text_append_cstr(&path, "/pipeline-groups/");
    client_append_segment(&path, group);
    text_append_format(&path, "/%s?wait=%g", operation.route, client_begin_wait(client));
    if (operation.pipeline != NULL) {
        text_append_cstr(&path, "&pipeline=");
        client_append_segment(&path, operation.pipeline);
    }
    int exit_code = client_call_checked(client, HTTP_POST, text_builder_cstr(&path), NULL, &response);
    if (exit_code != EXIT_OK) return exit_code;
    for (const struct json *n = json_first(json_get(response.json, "notes")); n != NULL; n = json_next(n))
        if (json_as_text(n, &note) == 0) text_append_format(&notes, "  %.*s\n", TEXT_ARGS(note));
    exit_code = operation.pipeline != NULL ? wait_for_pipeline(client, group, operation, &response)
                                           : client_wait_for_group(client, group, &response);
    if (exit_code != EXIT_OK) return exit_code;
    bool is_late = is_pending(response.json, operation);
    if (strcmp(operation.route, "resume") == 0 && operation.pipeline == NULL)
        append_remaining_pauses(&notes, response.json);
    if (client_is_json_output(client)) {
        client_print_body(&response);
    } else {
        if (operation.pipeline == NULL)
            printf("group %s", group);
        else
            printf("pipeline %s/%s", group, operation.pipeline);
        printf(": %s%s\n%s", operation.done, is_late ? ", not yet confirmed by all workers" : "",
               text_builder_cstr(&notes));
    }
    fflush(stdout);
    if (client->options->wait == 0) return EXIT_OK;
    if (operation.pipeline == NULL) return client_group_exit_code(group, &response);
    bool has_failed = is_reset(operation) && !check_running(response.json, operation.pipeline);
    return is_late ? EXIT_TIMEOUT : has_failed ? EXIT_FAILED : EXIT_OK;
}

static int pause_subject(struct client *client, char *const *arguments)
{
    return perform(client, arguments[0], (struct operation){"pause", "paused", arguments[1]});
}

static int resume_subject(struct client *client, char *const *arguments)
{
    return perform(client, arguments[0], (struct operation){"resume", "resumed", arguments[1]});
}

static int reset_state(struct client *client, char *const *arguments)
{
    const char *group = arguments[0], *pipeline = arguments[1];
    if (!container_of(client->options, struct reset_options, client)->is_confirmed) {
        fprintf(stderr, "perun: group %s: this discards the operator state of %s\n", group,
                pipeline == NULL ? "all its pipelines" : pipeline);
        if (!confirm_on_terminal()) {
            fprintf(stderr, "perun: group %s was not changed; pass --yes to accept the loss\n", group);
            return EXIT_FAILED;
        }
    }
    return perform(client, group, (struct operation){"reset-state", "state reset", pipeline});
}

static int discard_queue(struct client *client, char *const *arguments)
{
    const char *group = arguments[0], *pipeline = arguments[1], *connector = arguments[2];
    OWNED(text_builder) path = {0}, body = {0};
    OWNED(client_response) response = {0};
    const struct reset_options *options = container_of(client->options, struct reset_options, client);
    bool is_inputs = strcmp(connector, DISCARD_INPUTS) == 0;
    if (!options->is_confirmed) {
        fprintf(stderr, "perun: group %s: this discards ", group);
        if (options->oldest != NULL) fprintf(stderr, "%s of ", options->oldest);
        if (is_inputs)
            fprintf(stderr, "the inputs that wait for %s\n", pipeline);
        else
            fprintf(stderr, "the outputs that %s has queued for %s\n", pipeline, connector);
        if (!confirm_on_terminal()) {
            fprintf(stderr, "perun: group %s was not changed; pass --yes to accept the loss\n", group);
            return EXIT_FAILED;
        }
    }
    text_append_cstr(&path, "/pipelines/");
    client_append_segment(&path, group);
    text_append_char(&path, '/');
    client_append_segment(&path, pipeline);
    text_append_cstr(&path, "/discard-queue");
    struct json_writer w = json_writer_of(&body);
    json_begin_object(&w);
    json_field_cstr(&w, "connector", connector);
    if (options->oldest != NULL) json_field_cstr(&w, "oldest", options->oldest);
    json_end_object(&w);
    int exit_code =
        client_call_checked(client, HTTP_POST, text_builder_cstr(&path), text_builder_cstr(&body), &response);
    if (exit_code != EXIT_OK) return exit_code;
    uint64_t remaining = json_u64_or(response.json, "remaining", 0);
    if (client_is_json_output(client)) {
        client_print_body(&response);
        return EXIT_OK;
    }
    uint64_t discarded = json_u64_or(response.json, "discarded", 0);
    if (is_inputs)
        printf("pipeline %s: %" PRIu64 " inputs discarded\n", pipeline, discarded);
    else
        printf("connector %s: %" PRIu64 " outputs discarded\n", connector, discarded);
    if (options->oldest != NULL || is_inputs)
        printf("  %" PRIu64 " remain\n", remaining);
    else if (remaining > 0)
        printf("  %" PRIu64 " are being sent; remove the sink from the program to discard them too\n", remaining);
    return EXIT_OK;
}

int cmd_pause(int argc, char **argv)
{
    static const struct client_command command = {.name = "pause",
                                                  .subject = SUBJECT_GROUP_OR_PIPELINE,
                                                  .arguments_count = 1,
                                                  .usage = CLIENT_NAME_USAGE,
                                                  .execute = pause_subject};
    return client_run(&command, &(struct client_options){0}, argc, argv);
}

int cmd_resume(int argc, char **argv)
{
    static const struct client_command command = {.name = "resume",
                                                  .subject = SUBJECT_GROUP_OR_PIPELINE,
                                                  .arguments_count = 1,
                                                  .usage = CLIENT_NAME_USAGE,
                                                  .execute = resume_subject};
    return client_run(&command, &(struct client_options){0}, argc, argv);
}

int cmd_reset_state(int argc, char **argv)
{
    static const struct client_command command = {.name = "reset-state",
                                                  .rows = reset_rows,
                                                  .rows_count = 1,
                                                  .subject = SUBJECT_GROUP_OR_PIPELINE,
                                                  .is_destructive = true,
                                                  .arguments_count = 1,
                                                  .usage = CLIENT_NAME_USAGE,
                                                  .execute = reset_state};
    return client_run(&command, &(struct reset_options){0}, argc, argv);
}

int cmd_discard_queue(int argc, char **argv)
{
    static const struct client_command command = {.name = "discard-queue",
                                                  .rows = reset_rows,
                                                  .rows_count = ARRAY_COUNT(reset_rows),
                                                  .subject = SUBJECT_PIPELINE,
                                                  .is_destructive = true,
                                                  .arguments_count = 2,
                                                  .usage = "expected GROUP/PIPELINE and a connector",
                                                  .execute = discard_queue};
    return client_run(&command, &(struct reset_options){0}, argc, argv);
}
