/* Commands that read spec files and rules. All of them process connectors before groups.
 * - `perun apply` creates or updates the objects in the files.
 * - `perun diff` and `perun apply --dry-run` print the changes that apply would make. */

#include "cli/client/backtest.h"
#include "cli/client/diff.h"
#include "cli/client/folders.h"
#include "cli/client/rules.h"
#include "cli/client/warnings.h"
#include "cli/commands/apply.h"

#define NO_FILES "expected a folder, a .vpl rule, a JSON or YAML spec file, or - for a spec on standard input"

/* diff accepts the first rows, and apply accepts all except those that are only for diff. */
enum { ROWS_ONLY_OF_DIFF = 2, ROWS_OF_DIFF = 5 };
#define ROW(field, names, kind, fallback, help) OPTION_ROW(struct apply_options, field, names, kind, fallback, help)
/* clang-format off */
static const struct option rows[] = {
    ROW(since, "since", TEXT, NULL, "also compare the results of changed rules on past inputs, from this age or time on, as far as their history reaches")
    ROW(explains_placement, "placement", BOOL, "false", "also explain the choice of each pipeline's worker, and fail if a pipeline cannot be placed")
    ROW(files, "file|f", LIST, NULL, NULL)
    ROW(group, "group", TEXT, NULL, "the group for all rules (default: the name of their folder)")
    ROW(prunes, "prune" OPTION_DESTRUCTIVE, BOOL, "false", "delete the pipelines of a folder's group whose files are gone")
    ROW(accepted.allows_removal, "yes|y" OPTION_DESTRUCTIVE, BOOL, "false", "do not ask for confirmation of --prune")
    ROW(is_dry_run, "dry-run", BOOL, "false", "show the changes without applying them")
    ROW(accepted.allows_state_reset, "allow-state-reset" OPTION_DESTRUCTIVE, BOOL, "false", CONFIRM_RESET_HELP)
    ROW(accepted.allows_duplicates, "allow-duplicates" OPTION_DESTRUCTIVE, BOOL, "false", CONFIRM_DUPLICATES_HELP)
    ROW(accepted.discards_backlog, "discard-backlog" OPTION_DESTRUCTIVE, BOOL, "false", CONFIRM_BACKLOG_HELP)
    ROW(accepted.skips_check, "skip-check" OPTION_DESTRUCTIVE, BOOL, "false", CONFIRM_SKIP_CHECK_HELP)
};
/* clang-format on */

static const struct apply_options *options_of(const struct client *client)
{
    return container_of(client->options, struct apply_options, client);
}

static void report(const struct client *client, const char *kind, const char *name, const char *change,
                   const struct client_response *response)
{
    if (client_is_json_output(client)) {
        client_print_body(response);
        return;
    }
    const char *status = json_text_or(response->json, "status", NULL);
    printf("%s %s: %s%s%s\n", kind, name, response->status == 201 ? "created" : change, status == NULL ? "" : ", ",
           status == NULL ? "" : status);
    fflush(stdout); /* Print this line before the related messages on stderr. */
}

static bool has_code(const struct client_response *response, const char *code)
{
    return strcmp(json_text_or(response->json, "code", ""), code) == 0;
}

static bool protects_backlog(const struct client_response *response)
{
    return has_code(response, "confirmation_required") &&
           strstr(json_text_or(response->json, "error", ""), "discard_backlog=true") != NULL;
}

/* Returns the outcome of the parts in a write that failed. A group's confirmations are known from its dry run, so the
 * coordinator asks for one only if a change would lose records that can still be delivered, or state that has
 * arisen since. */
static enum part_status status_of_error(const struct spec_item *item, const struct client_response *response)
{
    if (has_code(response, "superseded")) return PART_STORED;
    if (has_code(response, "check_failed") || protects_backlog(response)) return PART_DEFERRED;
    if (has_code(response, "confirmation_required")) return item->is_connector ? PART_REJECTED : PART_DEFERRED;
    return client_is_invalid(response) ? PART_REJECTED : PART_DEFERRED;
}

static int report_rejection(struct client *client, const struct spec_item *item, struct client_response *response)
{
    OWNED(capture) capture = {0};
    capture_begin(&capture, client);
    spec_item_print_error(client, item, response);
    parts_settle(&item->parts, status_of_error(item, response), capture_end_and_print(&capture));
    int exit_code = client_exit_code(response);
    client_response_free(response);
    return exit_code;
}

/* `accepted` is NULL unless the request is an edit. */
static int send_item(struct client *client, enum http_method method, const char *collection,
                     const struct spec_item *item, const struct confirmations *accepted,
                     struct client_response *response)
{
    OWNED(text_builder) path = {0};
    text_append_cstr(&path, collection);
    if (method != HTTP_POST) client_append_segment(&path, item->name);
    if (method != HTTP_GET) text_append_format(&path, "?wait=%g", client_begin_wait(client));
    if (accepted == NULL)
        return client_call(client, method, text_builder_cstr(&path), method == HTTP_GET ? NULL : item->body, response);
    text_append_cstr(&path, confirm_query(*accepted));
    return confirm_edit(client, item->name, method, text_builder_cstr(&path), item->body, *accepted, response);
}

/* Waits for the group that contains `pipeline` ("GROUP/PIPELINE") to finish deploying, and returns its exit code. */
static int wait_for_dependent_group(struct client *client, const char *pipeline)
{
    OWNED(text_builder) name = {0};
    OWNED(client_response) group = {0};
    text_append(&name, text_slice(pipeline, strcspn(pipeline, "/")));
    int exit_code = client_wait_for_group(client, text_builder_cstr(&name), &group);
    return exit_code != EXIT_OK ? exit_code : client_group_exit_code(text_builder_cstr(&name), &group);
}

/* Reports the pipelines that are not running after a change to their connector, and returns the exit code. */
static int connector_exit_code(struct client *client, const struct spec_item *item,
                               const struct client_response *response)
{
    int exit_code = EXIT_OK;
    for (const struct json *p = json_first(json_get(response->json, "not_running")); p != NULL; p = json_next(p)) {
        const char *status = json_text_or(p, "status", "?");
        bool has_failed = strcmp(status, "Failed") == 0;
        int outcome = has_failed ? EXIT_FAILED : EXIT_TIMEOUT;
        if (!has_failed && client_may_wait(client))
            outcome = wait_for_dependent_group(client, json_text_or(p, "pipeline", "?"));
        else
            fprintf(stderr, "perun: connector %s, pipeline %s: %s: %s\n", item->name, json_text_or(p, "pipeline", "?"),
                    status, json_text_or(p, "error", CLIENT_NO_REASON));
        if (exit_code != EXIT_FAILED && outcome != EXIT_OK) exit_code = outcome;
    }
    return exit_code;
}

/* For a connector or a single rule, discard_backlog is sent only after a refusal that asks for it. Returns
 * true if the request must be repeated with *sent. */
static bool add_discard(struct client *client, const struct client_response *response, struct confirmations *sent)
{
    if (sent->discards_backlog || !protects_backlog(response)) return false;
    sent->discards_backlog = options_of(client)->accepted.discards_backlog;
    return sent->discards_backlog;
}

static int put_connector(struct client *client, const struct spec_item *item, struct client_response *response)
{
    struct confirmations accepted = options_of(client)->accepted;
    for (accepted.discards_backlog = false;; client_response_free(response)) {
        int exit_code = send_item(client, HTTP_PUT, "/connectors/", item, &accepted, response);
        if (exit_code != EXIT_OK) return exit_code;
        if (add_discard(client, response, &accepted)) continue;
        if (accepted.allows_duplicates || protects_backlog(response) || !confirm_session_change(response))
            return EXIT_OK;
        accepted.allows_duplicates = true;
    }
}

static int apply_connector(struct client *client, const struct spec_item *item)
{
    OWNED(client_response) response = {0};
    int exit_code = send_item(client, HTTP_POST, "/connectors", item, NULL, &response);
    if (exit_code != EXIT_OK) return exit_code;
    bool is_update = response.status == 409;
    if (is_update) {
        client_response_free(&response);
        exit_code = put_connector(client, item, &response);
        if (exit_code != EXIT_OK) return exit_code;
    }
    if (client_exit_code(&response) != EXIT_OK) return report_rejection(client, item, &response);
    parts_settle(&item->parts, PART_STORED, NULL);
    report(client, "connector", item->name, is_update ? "updated" : "up to date", &response);
    spec_item_warn_of_loss(item, response.json);
    return client->options->wait > 0 ? connector_exit_code(client, item, &response) : EXIT_OK;
}

static uint64_t rollout_version(const struct client_response *group)
{
    return json_u64_or(json_get(group->json, "rollout"), "version", 0);
}

static uint64_t states_lost(const struct json *group)
{
    uint64_t summary = 0;
    for (const struct json *p = json_first(json_get(group, "placements")); p != NULL; p = json_next(p))
        summary += json_u64_or(p, "states_lost", 0);
    return summary;
}

/* Counts the pipelines that run although a sink is down. */
static uint32_t sinks_down(const struct json *group)
{
    uint32_t count = 0;
    for (const struct json *p = json_first(json_get(group, "placements")); p != NULL; p = json_next(p))
        count += strcmp(json_text_or(p, "status", ""), "Running") == 0 && json_text_or(p, "error", NULL) != NULL;
    return count;
}

struct before { /* Values of an existing group before it is updated. */
    uint64_t update; /* Version of the most recent rollout. */
    uint64_t states_lost;
    uint32_t sinks_down;
};

static struct before before_of(const struct client_response *group)
{
    return (struct before){.update = rollout_version(group),
                           .states_lost = states_lost(group->json),
                           .sinks_down = sinks_down(group->json)};
}

/* Previews the update of an existing group, and returns EXIT_OK if it may proceed. */
static int confirm_update(struct client *client, const struct spec_item *item, struct confirmations *accepted)
{
    OWNED(client_response) plan = {0};
    if (accepted->allows_state_reset && accepted->allows_duplicates) return EXIT_OK;
    int exit_code = client_call(client, HTTP_POST, "/explain", item->body, &plan);
    if (exit_code != EXIT_OK) return exit_code;
    if (client_exit_code(&plan) != EXIT_OK) return report_rejection(client, item, &plan);
    return confirm_plan(item->name, plan.json, accepted) ? EXIT_OK : EXIT_FAILED;
}

/* Creates or updates a group with PUT, after recording its current values in *before. */
static int put_group(struct client *client, const struct spec_item *item, struct client_response *response,
                     struct before *before)
{
    struct confirmations accepted = options_of(client)->accepted;
    accepted.allows_removal = false; /* --yes does not cover the pipelines that a spec file removes. */
    int exit_code = send_item(client, HTTP_GET, "/pipeline-groups/", item, NULL, response);
    if (exit_code == EXIT_OK && response->status != 404) exit_code = confirm_update(client, item, &accepted);
    if (exit_code != EXIT_OK) return exit_code;
    *before = before_of(response);
    client_response_free(response);
    return send_item(client, HTTP_PUT, "/pipeline-groups/", item, &accepted, response);
}

/* A group stores the warnings of its last update. Its connectors may have changed since, so check it again. */
static void print_current_warnings(struct client *client, const struct spec_item *item, const struct json *group)
{
    OWNED(client_response) plan = {0};
    bool is_checked = client_call(client, HTTP_POST, "/explain", item->body, &plan) == EXIT_OK && plan.status == 200;
    spec_item_print_diagnostics(item, json_get(is_checked ? plan.json : group, "diagnostics"), NULL);
}

/* True if all pipelines of the item are running, whatever the other pipelines of its group do. */
static bool runs_own_pipelines(const struct spec_item *item, const struct json *group)
{
    for (const struct json *p = json_first(json_get(group, "placements")); p != NULL; p = json_next(p)) {
        OWNED(text_builder) pipeline = {0};
        const char *instance = json_text_or(p, "pipeline_name", "");
        text_append(&pipeline, text_slice(instance, strcspn(instance, "#")));
        if (spec_item_defines(item, text_builder_cstr(&pipeline)) &&
            strcmp(json_text_or(p, "status", ""), "Running") != 0)
            return false;
    }
    return !client_is_rolling(group);
}

/* Lists the pipelines that an applied plan has changed, unless the only pipeline has the name of the group. */
static void print_changes(const struct spec_item *item, const struct json *plan)
{
    const struct json *pipelines = json_get(plan, "pipelines");
    if (json_count(pipelines) == 1 && spec_find_pipeline(plan, text_of(item->name)) != NULL) return;
    if (!item->has_rules && !parts_have_failed(&item->parts)) return; /* The spec was applied as a whole. */
    for (const struct json *p = json_first(pipelines); p != NULL; p = json_next(p)) {
        struct text change = text_of(json_text_or(p, "change", ""));
        if (change.length > 0)
            printf("  pipeline %s: %s\n", json_text_or(p, "name", "?"),
                   text_is(change, "new")    ? "created"
                   : text_is(change, "gone") ? "deleted"
                                             : "updated");
    }
    fflush(stdout);
}

/* Waits for the write that returned *response, and reports its outcome. `plan` is its dry run, or NULL. */
static int finish_group(struct client *client, const struct spec_item *item, struct client_response *response,
                        struct before before, const struct json *plan)
{
    int exit_code = client_wait_for_group(client, item->name, response);
    if (exit_code != EXIT_OK) return exit_code;
    if (client_exit_code(response) != EXIT_OK) return report_rejection(client, item, response);
    bool is_updated = rollout_version(response) > before.update;
    report(client, "group", item->name, is_updated ? "updated" : "up to date", response);
    if (!client_is_json_output(client)) print_changes(item, plan);
    if (response->status == 200 && !is_updated)
        print_current_warnings(client, item, response->json);
    else
        spec_item_print_diagnostics(item, json_get(response->json, "diagnostics"), NULL);
    if (is_updated && states_lost(response->json) > before.states_lost)
        fprintf(stderr, "perun: group %s: the update reset some operator state; run 'perun events' for details\n",
                item->name);
    bool has_lost_sink = is_updated && sinks_down(response->json) > before.sinks_down;
    bool is_running = item->is_merged && runs_own_pipelines(item, response->json);
    if (client->options->wait == 0 || (is_running && !has_lost_sink)) return EXIT_OK;
    exit_code = client_group_exit_code(item->name, response);
    if (exit_code == EXIT_OK && has_lost_sink) {
        client_print_pipeline_errors(item->name, response);
        exit_code = EXIT_FAILED;
    }
    if (exit_code != EXIT_OK && is_updated)
        fprintf(stderr,
                "perun: group %s: the update stays stored. Remove the cause, or undo it with: perun rollback %s\n",
                item->name, item->name);
    return exit_code;
}

static int apply_group(struct client *client, const struct spec_item *item)
{
    OWNED(client_response) response = {0};
    struct before before = {.update = UINT64_MAX};
    int exit_code = item->name[0] != '\0' ? put_group(client, item, &response, &before)
                                          : send_item(client, HTTP_POST, "/pipeline-groups", item, NULL, &response);
    return exit_code != EXIT_OK ? exit_code : finish_group(client, item, &response, before, NULL);
}

/* ---- Applying rules ---- */

/* Writes a group's only rule. The coordinator merges it, so it cannot undo a concurrent change of another pipeline. */
static int put_rule(struct client *client, const struct spec_item *item, const struct rules_merge *merge,
                    struct confirmations accepted, struct client_response *response)
{
    OWNED(text_builder) body = {0};
    rules_write_pipeline(&body, merge, &item->parts.items[0]);
    for (accepted.discards_backlog = false;; client_response_free(response)) {
        OWNED(text_builder) path = {0};
        client_append_pipeline(&path, item->name, item->parts.items[0].name);
        text_append_format(&path, "?wait=%g%s", client_begin_wait(client), confirm_query(accepted));
        int exit_code = confirm_edit(client, item->name, HTTP_PUT, text_builder_cstr(&path), text_builder_cstr(&body),
                                     accepted, response);
        if (exit_code != EXIT_OK || !add_discard(client, response, &accepted)) return exit_code;
    }
}

/* Writes all rules as one version. The response is 412 if the group has changed since the merge. */
static int put_rules(struct client *client, const struct spec_item *item, const struct rules_merge *merge,
                     struct confirmations accepted, struct client_response *response)
{
    OWNED(text_builder) etag = {0};
    if (item->parts.count == 1 && part_is_included(&item->parts.items[0]) && !item->is_folder)
        return put_rule(client, item, merge, accepted, response);
    text_append_format(&etag, "\"%u\"", (unsigned)json_u64_or(merge->group.json, "version", 0));
    client->precondition = merge->group.status == 404 ? (struct http_header){"if-none-match", "*"}
                                                      : (struct http_header){"if-match", text_builder_cstr(&etag)};
    int exit_code = send_item(client, HTTP_PUT, "/pipeline-groups/", item, &accepted, response);
    client->precondition = (struct http_header){0};
    return exit_code;
}

struct attempt {
    bool may_conflict; /* A concurrent change of the group leads to another attempt. */
    bool may_split; /* A refusal that names no pipeline leads to one write for each part. */
    bool must_repeat, must_split;
};

/* Leaves out the pipelines that a refused check names. Returns false if it names no included pipeline. */
static bool leave_out_failures(const struct spec_item *item, const struct client_response *response)
{
    bool has_left_out = false;
    for (const struct json *f = json_first(json_get(response->json, "failures")); f != NULL; f = json_next(f)) {
        const char *instance = json_text_or(f, "pipeline", "");
        struct part *part = parts_find_pipeline(&item->parts, text_slice(instance, strcspn(instance, "#")));
        if (part == NULL || !part_is_included(part)) continue;
        part_fail(part, PART_DEFERRED,
                  "pipeline %s/%s was not changed: %s. Remove the cause, or pass --skip-check to 'perun apply'",
                  item->name, part->name, json_text_or(f, "error", ""));
        has_left_out = true;
    }
    return has_left_out;
}

static int on_refusal(struct client *client, const struct spec_item *item, struct client_response *response,
                      struct attempt *attempt)
{
    bool concerns_content =
        client_is_invalid(response) || (response->status == 409 && !has_code(response, "superseded"));
    attempt->must_repeat = (attempt->may_conflict && response->status == 412) || leave_out_failures(item, response);
    attempt->must_split = !attempt->must_repeat && attempt->may_split && concerns_content;
    return attempt->must_repeat || attempt->must_split ? EXIT_FAILED : report_rejection(client, item, response);
}

/* Returns false after leaving out the parts that lack a confirmation. */
static bool confirm_parts(const struct spec_item *item, const struct json *plan, struct confirmations *accepted,
                          struct attempt *attempt)
{
    accepted->allows_removal &= item->has_rules; /* --yes does not cover the pipelines that a spec file removes. */
    enum consequence declined = confirm_consequences(item->name, plan, item->has_rules, accepted);
    if (declined == CONSEQUENCE_NONE) return true;
    for (const struct json *p = json_first(json_get(plan, "pipelines")); p != NULL; p = json_next(p)) {
        const char *name = json_text_or(p, "name", "");
        struct part *part = parts_find_pipeline(&item->parts, text_of(name));
        if (part == NULL && item->spec != NULL) part = &item->parts.items[0];
        if (part == NULL || !part_is_included(part) || !confirm_affects(declined, p, *accepted)) continue;
        part_fail(part, PART_REJECTED, "pipeline %s/%s was not changed; %s", item->name, name,
                  confirm_advice(declined));
        attempt->must_repeat = true;
    }
    attempt->must_split = !attempt->must_repeat && attempt->may_split;
    PARTS_EACH (part, &item->parts)
        if (!attempt->must_repeat && !attempt->must_split && part_is_included(part))
            part_fail(part, PART_REJECTED, "not applied; %s", confirm_advice(declined));
    return false;
}

static int try_parts(struct client *client, struct spec_item *item, struct attempt *attempt)
{
    OWNED(rules_merge) merge = {0};
    OWNED(client_response) response = {0};
    struct confirmations accepted = options_of(client)->accepted;
    int exit_code = rules_merge(&merge, client, item, false);
    if (exit_code != EXIT_OK || merge.is_empty) return exit_code;
    if (client_exit_code(&merge.plan) != EXIT_OK) return on_refusal(client, item, &merge.plan, attempt);
    if (!confirm_parts(item, merge.plan.json, &accepted, attempt)) return EXIT_FAILED;
    exit_code = put_rules(client, item, &merge, accepted, &response);
    if (exit_code != EXIT_OK) return exit_code;
    if (client_exit_code(&response) != EXIT_OK) return on_refusal(client, item, &response, attempt);
    rules_settle_stored(&merge, item);
    return finish_group(client, item, &response, before_of(&merge.group), merge.plan.json);
}

/* Writes the included parts as one version, without those that fail. `must_split` is NULL if they cannot be split. */
static int apply_together(struct client *client, struct spec_item *item, bool *must_split)
{
    for (size_t count = 1;; count++) {
        struct attempt attempt = {.may_conflict = count < RULES_ATTEMPTS_MAX + item->parts.count,
                                  .may_split = must_split != NULL};
        int exit_code = try_parts(client, item, &attempt);
        if (attempt.must_split) *must_split = true;
        if (!attempt.must_repeat) return exit_code;
    }
}

/* Writes each changed part on its own. The first part comes last, because settings can refer to new pipelines. */
static int apply_separately(struct client *client, struct spec_item *item)
{
    bool has_changes = false;
    int result = rules_compare(client, item);
    if (result != EXIT_OK) return result;
    PARTS_EACH (part, &item->parts) {
        bool is_current = part->is_deployed && part->rule == NULL && !part->has_zones;
        if (part_is_included(part) && is_current) part->status = PART_STORED;
        part->is_postponed = true;
        has_changes |= part->status == PART_PENDING;
    }
    if (!has_changes) return apply_together(client, item, NULL);
    for (size_t i = 1; i <= item->parts.count; i++) {
        struct part *part = &item->parts.items[i % item->parts.count];
        part->is_postponed = false;
        int exit_code = part->status == PART_PENDING ? apply_together(client, item, NULL) : EXIT_OK;
        if (exit_code == EXIT_NO_COORDINATOR) return exit_code;
        if (result == EXIT_OK) result = exit_code;
    }
    return result;
}

static int apply_parts(struct client *client, struct spec_item *item)
{
    bool must_split = false;
    int exit_code = apply_together(client, item, item->parts.count > 1 ? &must_split : NULL);
    return must_split ? apply_separately(client, item) : exit_code;
}

/* ---- Commands ---- */

static int process_spec(struct client *client, const struct spec_item *item, enum apply_action action,
                        struct diff_summary *summary)
{
    const char *since = options_of(client)->since;
    if (since != NULL) return backtest_item(client, item, since, summary);
    if (action != ACTION_APPLY) return diff_item(client, item, summary);
    return item->is_connector ? apply_connector(client, item) : apply_group(client, item);
}

static int process_item(struct client *client, struct spec_item *item, enum apply_action action,
                        struct diff_summary *summary)
{
    OWNED(rules_merge) merge = {0};
    if (!item->is_merged)
        return item->parts.items[0].status == PART_PENDING ? process_spec(client, item, action, summary) : EXIT_OK;
    if (action == ACTION_APPLY) return apply_parts(client, item);
    int exit_code = rules_merge(&merge, client, item, summary->new_connectors > 0);
    return exit_code != EXIT_OK || merge.is_empty ? exit_code : process_spec(client, item, action, summary);
}

static bool has_pending_orphans(const struct spec_items *items)
{
    for (size_t i = 0; i < items->count; i++)
        PARTS_EACH (part, &items->items[i].parts)
            if (part->kind == PART_ORPHAN && part->status == PART_PENDING) return true;
    return false;
}

/* Compiles all groups before any is written. A file that fails could be the moved file of any orphan, so all orphans
 * are then skipped. Returns an exit code. */
static int check_pruning(struct client *client, struct spec_items *items, bool expects_connectors)
{
    bool is_valid = true;
    for (struct spec_item *item = items->items; item < items->items + items->count; item++) {
        OWNED(rules_merge) merge = {0};
        if (item->is_connector) continue;
        int exit_code = item->is_merged ? rules_merge(&merge, client, item, expects_connectors)
                                        : client_call(client, HTTP_POST, "/explain", item->body, &merge.plan);
        if (exit_code != EXIT_OK) return exit_code;
        is_valid &= merge.is_empty || merge.plan.status == 200 ||
                    (expects_connectors && diff_only_connectors_missing(json_get(merge.plan.json, "diagnostics")));
    }
    for (size_t i = 0; i < items->count && (!is_valid || spec_items_have_failed(items)); i++)
        PARTS_EACH (part, &items->items[i].parts)
            if (part->kind == PART_ORPHAN && part->status == PART_PENDING)
                part_settle(part, PART_SKIPPED, "--prune deletes nothing until you fix the files that fail");
    return EXIT_OK;
}

static void print_kept_orphans(const struct spec_item *item)
{
    PARTS_EACH (part, &item->parts)
        if (part->kind == PART_ORPHAN && part->status == PART_SKIPPED &&
            warnings_is_new("orphan %s/%s", item->name, part->name))
            fprintf(stderr, "perun: pipeline %s/%s has no rule in %s and is kept; %s\n", item->name, part->name,
                    item->path, part->error != NULL ? part->error : "pass --prune to 'perun apply' to delete it");
}

/* Processes all items, continuing after an item is rejected or times out. Returns the exit code of the first
 * failure. */
static int process_items(struct client *client, struct spec_items *items, enum apply_action action)
{
    int result = spec_items_have_failed(items) ? EXIT_FAILED : EXIT_OK;
    struct diff_summary summary = {.explains_placement = options_of(client)->explains_placement};
    bool must_check_pruning = has_pending_orphans(items);
    for (size_t i = 0; i < items->count; i++) {
        struct spec_item *item = &items->items[i];
        int exit_code = EXIT_OK;
        if (must_check_pruning && !item->is_connector) { /* The programs need the connectors. */
            exit_code = check_pruning(client, items, summary.new_connectors > 0);
            if (exit_code != EXIT_OK) return exit_code;
            must_check_pruning = false;
        }
        exit_code = process_item(client, item, action, &summary);
        if (exit_code == EXIT_NO_COORDINATOR) return exit_code;
        print_kept_orphans(item);
        if (result == EXIT_OK) result = item->is_merged && parts_have_failed(&item->parts) ? EXIT_FAILED : exit_code;
    }
    if (result == EXIT_OK && summary.explains_placement && summary.has_unplaced) return EXIT_FAILED;
    bool differs = options_of(client)->since != NULL ? summary.has_other_results : summary.changes > 0;
    return result == EXIT_OK && action == ACTION_DIFF && differs ? EXIT_DIFFERENT : result;
}

int apply_items(struct client *client, struct spec_items *items)
{
    return process_items(client, items, ACTION_APPLY);
}

/* Rejects flags that would have no effect on these items. */
static int check_flags(const struct apply_options *options, const struct spec_items *items)
{
    bool has_rules = false, has_whole_group = false;
    for (size_t i = 0; i < items->count; i++) {
        has_rules |= items->items[i].has_rules;
        has_whole_group |= items->items[i].is_folder || items->items[i].spec != NULL;
    }
    if (spec_items_have_failed(items)) return EXIT_OK;
    if (options->group != NULL && !has_rules)
        return command_usage(options->command, "--group applies only to .vpl files that no spec file lists");
    if (options->prunes && !has_whole_group)
        return command_usage(options->command,
                             "--prune needs a folder with rules; to delete all of them, run 'perun delete group NAME'");
    return EXIT_OK;
}

static int execute(struct client *client, char *const *arguments)
{
    const struct apply_options *options = options_of(client);
    enum apply_action action = options->is_dry_run ? ACTION_DRY_RUN : options->action;
    OWNED(spec_items) items = {0};
    OWNED(option_list) paths = {0};
    for (size_t i = 0; i < options->files.count; i++) option_list_add(&paths, text_of(options->files.items[i]));
    for (; *arguments != NULL; arguments++) option_list_add(&paths, text_of(*arguments));
    if (paths.count == 0) return command_usage(options->command, NO_FILES);
    if (options->explains_placement && options->since != NULL && client_is_json_output(client))
        return command_usage(options->command, "-o json prints only the backtests of --since, so omit --placement");
    int exit_code =
        folders_read(&items, client, (struct folders_options){&paths, options->group, options->prunes, NULL});
    if (exit_code == EXIT_OK) exit_code = check_flags(options, &items);
    return exit_code != EXIT_OK ? exit_code : process_items(client, &items, action);
}

static int run(const char *name, enum apply_action action, int argc, char **argv)
{
    bool is_diff = action == ACTION_DIFF;
    const struct client_command command = {.name = name,
                                           .rows = is_diff ? rows : rows + ROWS_ONLY_OF_DIFF,
                                           .rows_count = is_diff ? ROWS_OF_DIFF : ARRAY_COUNT(rows) - ROWS_ONLY_OF_DIFF,
                                           .takes_paths = true,
                                           .execute = execute};
    return client_run(&command, &(struct apply_options){.command = name, .action = action}, argc, argv);
}

int cmd_apply(int argc, char **argv)
{
    return run("apply", ACTION_APPLY, argc, argv);
}

int cmd_diff(int argc, char **argv)
{
    return run("diff", ACTION_DIFF, argc, argv);
}
