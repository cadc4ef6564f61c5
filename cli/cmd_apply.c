/* Commands that read spec files. All of them process connectors before groups.
 * - `perun apply` creates or updates the objects in the files.
 * - `perun deploy` creates objects but never updates them.
 * - `perun diff` and `perun apply --dry-run` print the changes that apply would make.
 * - `perun explain` prints where each pipeline would be placed, and why. */

#include "cli/client.h"
#include "cli/diff.h"
#include "cli/table.h"

#define NOT_SAID "no reason reported yet; check 'perun get pipelines'"

#define NO_FILES "specify the spec files with -f FILE"
#define FILES "JSON or YAML file of groups and connectors, a directory of such files, or - for standard input (repeatable)"

enum action { ACTION_APPLY, ACTION_DEPLOY, ACTION_EXPLAIN, ACTION_SHOW, ACTION_DIFF };

struct apply_options {
    struct client_options client;
    struct option_list files;
    bool is_dry_run;
    const char *command;
    enum action action;
};
static const struct option rows[] = {
    OPTION_ROW(struct apply_options, files, "file|f", LIST, NULL, FILES)
    OPTION_ROW(struct apply_options, is_dry_run, "dry-run", BOOL, "false", "show the changes without applying them")
};

static void report(const struct client *client, const char *what, const char *name, const char *change, const struct client_answer *answer)
{
    if (client_is_json_output(client)) {
        client_print_body(answer);
        return;
    }
    const char *status = json_text_or(answer->json, "status", NULL);
    printf("%s %s: %s%s%s\n", what, name, answer->status == 201 ? "created" : change, status == NULL ? "" : ", ", status == NULL ? "" : status);
    fflush(stdout); /* Print this line before the related messages on stderr. */
}

static int refused(const struct client *client, const struct spec_item *item, struct client_answer *answer)
{
    spec_item_print_refusal(client, item, answer);
    int exit_code = client_outcome(answer);
    client_answer_free(answer);
    return exit_code;
}

static int call(struct client *client, enum http_method method, const char *collection, const struct spec_item *item, struct client_answer *answer)
{
    OWNED(text_builder) path = { 0 };
    text_append_cstr(&path, collection);
    if (method != HTTP_POST) client_append_segment(&path, item->name);
    if (method != HTTP_GET) text_append_format(&path, "?wait=%g", client_begin_wait(client));
    return client_call(client, method, text_builder_cstr(&path), method == HTTP_GET ? NULL : item->body, answer);
}

/* Returns the exit code for a group that was created or updated. Prints the reason if the group is not running or was
 * rolled back. */
static int group_outcome(const char *name, const struct client_answer *answer, bool is_rolled_back)
{
    const char *status = json_text_or(answer->json, "status", "");
    const struct json *rollout = json_get(answer->json, "rollout");
    if (is_rolled_back) {
        fprintf(stderr, "perun: group %s, pipeline %s: %s; rolled back to the previous version\n", name, json_text_or(rollout, "failed_pipeline", "?"),
                json_text_or(rollout, "error", "?"));
        return EXIT_FAILED;
    }
    if (strcmp(status, "running") == 0) return EXIT_DONE;
    for (const struct json *p = json_first(json_get(answer->json, "placements")); p != NULL; p = json_next(p)) {
        const char *state = json_text_or(p, "status", ""), *error = json_text_or(p, "error", NOT_SAID);
        if (strcmp(state, "Running") != 0)
            fprintf(stderr, "perun: group %s, pipeline %s: %s: %s\n", name, json_text_or(p, "pipeline_name", "?"), state, error);
    }
    return strcmp(status, "deploying") == 0 ? EXIT_WAITED_IN_VAIN : EXIT_FAILED;
}

static bool has_rolled_back(const struct client_answer *group)
{
    return strcmp(json_text_or(json_get(group->json, "rollout"), "state", ""), "rolled_back") == 0;
}

/* Waits for the group that contains `pipeline` ("GROUP/PIPELINE") to finish deploying, and returns its exit code. */
static int user_outcome(struct client *client, const char *pipeline)
{
    OWNED(text_builder) name = { 0 };
    OWNED(client_answer) group = { 0 };
    text_append(&name, text_slice(pipeline, strcspn(pipeline, "/")));
    int exit_code = client_wait_for_group(client, text_builder_cstr(&name), &group);
    return exit_code != EXIT_DONE ? exit_code : group_outcome(text_builder_cstr(&name), &group, has_rolled_back(&group));
}

/* Reports the pipelines that are not running after a change to their connector, and returns the exit code. */
static int connector_outcome(struct client *client, const struct spec_item *item, const struct client_answer *answer)
{
    int exit_code = EXIT_DONE;
    for (const struct json *p = json_first(json_get(answer->json, "not_running")); p != NULL; p = json_next(p)) {
        const char *status = json_text_or(p, "status", "?");
        bool is_back = strcmp(status, "rolled_back") == 0, has_failed = is_back || strcmp(status, "Failed") == 0;
        int outcome = has_failed ? EXIT_FAILED : EXIT_WAITED_IN_VAIN;
        if (!has_failed && client_may_wait(client)) outcome = user_outcome(client, json_text_or(p, "pipeline", "?"));
        else fprintf(stderr, "perun: connector %s, pipeline %s: %s: %s%s\n", item->name, json_text_or(p, "pipeline", "?"), status,
                     json_text_or(p, "error", NOT_SAID), is_back ? "; the group was rolled back to the previous connector settings" : "");
        if (exit_code != EXIT_FAILED && outcome != EXIT_DONE) exit_code = outcome;
    }
    return exit_code;
}

static int apply_connector(struct client *client, const struct spec_item *item, bool may_update)
{
    OWNED(client_answer) answer = { 0 };
    int exit_code = call(client, HTTP_POST, "/connectors", item, &answer);
    if (exit_code != EXIT_DONE) return exit_code;
    bool is_same = answer.status == 200, is_update = answer.status == 409;
    /* Send a PUT even if the connector is unchanged, so that pipelines that failed with these settings are retried. */
    if (may_update && (is_same || is_update)) {
        client_answer_free(&answer);
        exit_code = call(client, HTTP_PUT, "/connectors/", item, &answer);
        if (exit_code != EXIT_DONE) return exit_code;
    }
    if (client_outcome(&answer) != EXIT_DONE) return refused(client, item, &answer);
    bool is_again = json_first(json_get(answer.json, "rolled_pipelines")) != NULL;
    report(client, "connector", item->name, is_update ? "updated" : is_again ? "retried" : "up to date", &answer);
    spec_item_warn_of_loss(item, answer.json);
    return client->options->wait > 0 ? connector_outcome(client, item, &answer) : EXIT_DONE;
}

static uint64_t last_update(const struct client_answer *group)
{
    return json_u64_or(json_get(group->json, "rollout"), "version", 0);
}

static uint64_t states_lost(const struct json *group)
{
    uint64_t sum = 0;
    for (const struct json *p = json_first(json_get(group, "placements")); p != NULL; p = json_next(p)) sum += json_u64_or(p, "states_lost", 0);
    return sum;
}

struct before { /* Values of an existing group before it is updated. */
    uint64_t update; /* Version of the most recent rollout. */
    uint64_t states_lost;
};

/* Creates or updates a group with PUT, after recording its current values in *before. */
static int put_group(struct client *client, const struct spec_item *item, struct client_answer *answer, struct before *before)
{
    int exit_code = call(client, HTTP_GET, "/pipeline-groups/", item, answer);
    if (exit_code != EXIT_DONE) return exit_code;
    *before = (struct before){ .update = last_update(answer), .states_lost = states_lost(answer->json) };
    client_answer_free(answer);
    return call(client, HTTP_PUT, "/pipeline-groups/", item, answer);
}

/* A group stores the warnings of its last update. Its connectors may have changed since, so check it again. */
static void print_current_warnings(struct client *client, const struct spec_item *item, const struct json *group)
{
    OWNED(client_answer) plan = { 0 };
    bool is_checked = client_call(client, HTTP_POST, "/explain", item->body, &plan) == EXIT_DONE && plan.status == 200;
    spec_item_print_diagnostics(item, json_get(is_checked ? plan.json : group, "diagnostics"), NULL);
}

static int apply_group(struct client *client, const struct spec_item *item, bool may_update)
{
    OWNED(client_answer) answer = { 0 };
    struct before before = { .update = UINT64_MAX };
    bool is_put = may_update && item->name[0] != '\0';
    int exit_code = is_put ? put_group(client, item, &answer, &before) : call(client, HTTP_POST, "/pipeline-groups", item, &answer);
    if (exit_code == EXIT_DONE) exit_code = client_wait_for_group(client, item->name, &answer);
    if (exit_code != EXIT_DONE) return exit_code;
    if (client_outcome(&answer) != EXIT_DONE) return refused(client, item, &answer);
    bool is_updated = last_update(&answer) > before.update;
    bool is_rolled_back = is_updated && has_rolled_back(&answer);
    report(client, "group", item->name, is_rolled_back ? "rolled back" : is_updated ? "updated" : "up to date", &answer);
    if (answer.status == 200 && !is_updated) print_current_warnings(client, item, answer.json);
    else spec_item_print_diagnostics(item, json_get(answer.json, "diagnostics"), NULL);
    if (is_updated && states_lost(answer.json) > before.states_lost)
        fprintf(stderr, "perun: group %s: the update reset some operator state; run 'perun events' for details\n", item->name);
    return client->options->wait > 0 ? group_outcome(item->name, &answer, is_rolled_back) : EXIT_DONE;
}

static void print_place(const struct spec_item *item, const struct json *place)
{
    const char *worker = json_text_or(place, "worker_id", "");
    bool is_placed = worker[0] != '\0';
    struct table table = { 0 };
    printf("%s/%s: %s%s: %s\n", item->name, json_text_or(place, "pipeline_name", "?"), is_placed ? "on " : "cannot be placed", worker,
           json_text_or(place, "reason", "?"));
    table_open(&table, "  WORKER|ELIGIBLE|REASON");
    for (const struct json *c = json_first(json_get(place, "candidates")); c != NULL; c = json_next(c)) {
        table_cell(&table, "  %s", json_text_or(c, "worker_id", "?"));
        table_cell(&table, "%s", json_bool_or(c, "eligible", false) ? "yes" : "no");
        table_cell(&table, "%s", json_text_or(c, "reason", ""));
    }
    table_print(&table, stdout);
    table_free(&table);
}

static int explain_group(struct client *client, const struct spec_item *item, bool has_connectors)
{
    OWNED(client_answer) answer = { 0 };
    int exit_code = item->is_connector ? EXIT_DONE : client_call(client, HTTP_POST, "/explain", item->body, &answer);
    if (exit_code != EXIT_DONE || item->is_connector) return exit_code;
    if (has_connectors && diff_lacks_connectors_only(json_get(answer.json, "diagnostics")))
        fprintf(stderr, "perun: group %s: explain uses only connectors that exist in the cluster; apply the new connectors first\n", item->name);
    if (client_outcome(&answer) != EXIT_DONE) return refused(client, item, &answer);
    if (client_is_json_output(client)) {
        client_print_body(&answer);
    } else {
        for (const struct json *p = json_first(json_get(answer.json, "placements")); p != NULL; p = json_next(p)) print_place(item, p);
        fflush(stdout);
        spec_item_print_diagnostics(item, json_get(answer.json, "diagnostics"), NULL);
    }
    return json_bool_or(answer.json, "feasible", false) ? EXIT_DONE : EXIT_FAILED;
}

/* Processes all items, continuing after an item is rejected or times out. Returns the exit code of the first
 * failure. */
static int apply_items(struct client *client, const struct spec_items *items, enum action action)
{
    int result = EXIT_DONE;
    struct diff_sum sum = { 0 };
    for (size_t i = 0; i < items->count; i++) {
        const struct spec_item *item = &items->items[i];
        int exit_code = action >= ACTION_SHOW ? diff_item(client, item, &sum) :
                        action == ACTION_EXPLAIN ? explain_group(client, item, items->items[0].is_connector) :
                        item->is_connector ? apply_connector(client, item, action == ACTION_APPLY) : apply_group(client, item, action == ACTION_APPLY);
        if (exit_code == EXIT_NO_COORDINATOR) return exit_code;
        if (result == EXIT_DONE) result = exit_code;
    }
    return result == EXIT_DONE && action == ACTION_DIFF && sum.changes > 0 ? EXIT_DIFFERENT : result;
}

static int work(struct client *client, char *const *arguments)
{
    const struct apply_options *options = container_of(client->options, struct apply_options, client);
    enum action action = options->is_dry_run ? ACTION_SHOW : options->action;
    struct spec_items items = { 0 };
    bool is_odd = action >= ACTION_SHOW && client_is_json_output(client);
    (void)arguments;
    int exit_code = options->files.count == 0 ? command_usage(options->command, NO_FILES) :
                    is_odd ? command_usage(options->command, "-o json is not supported when showing a diff") : EXIT_DONE;
    for (size_t i = 0; i < options->files.count && exit_code == EXIT_DONE; i++)
        if (spec_file_read(&items, options->files.items[i]) != 0) exit_code = EXIT_FAILED;
    if (exit_code == EXIT_DONE && !spec_items_are_unique(&items)) exit_code = EXIT_FAILED;
    if (exit_code == EXIT_DONE) exit_code = apply_items(client, &items, action);
    spec_items_free(&items);
    return exit_code;
}

/* Runs apply, deploy, explain or diff. Only apply accepts --dry-run, which must be the last entry in `rows`. */
static int run(const char *name, enum action action, int argc, char **argv)
{
    const struct client_command command = { .name = name, .rows = rows, .rows_count = ARRAY_COUNT(rows) - (action != ACTION_APPLY), .usage = NO_FILES,
                                            .work = work };
    return client_run(&command, &(struct apply_options){ .command = name, .action = action }, argc, argv);
}

int cmd_apply(int argc, char **argv) { return run("apply", ACTION_APPLY, argc, argv); }
int cmd_deploy(int argc, char **argv) { return run("deploy", ACTION_DEPLOY, argc, argv); }
int cmd_explain(int argc, char **argv) { return run("explain", ACTION_EXPLAIN, argc, argv); }
int cmd_diff(int argc, char **argv) { return run("diff", ACTION_DIFF, argc, argv); }
