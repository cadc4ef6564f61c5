/* Compares spec files with the objects in the cluster and prints the differences. */
#include "cli/client/diff.h"

#include "cli/ui/line_diff.h"
#include "cli/ui/table.h"
#include "common/catalog/connector_params.h"
#include "common/base/mem.h"
#include "common/vpl/syntax/secrets.h"

/* ---- Values ---- */
static void append_json(struct text_builder *out, const struct json *value)
{
    struct json_writer w = json_writer_of(out);
    if (value == NULL)
        text_append_cstr(out, "none");
    else
        json_put_value(&w, value);
}

/* Returns true if a value is equivalent to omitting the field. This covers null, empty values and a replica count of 0
 * or 1. */
static bool is_default(const struct json *value)
{
    struct text text;
    double number;
    if (value == NULL || json_is(value, JSON_NULL)) return true;
    if (json_as_text(value, &text) == 0) return text.length == 0;
    if (json_as_f64(value, &number) == 0) return number <= 1;
    return (json_is(value, JSON_ARRAY) || json_is(value, JSON_OBJECT)) && json_count(value) == 0;
}

/* Appends a line such as "replicas: 1 -> 3". Returns false and appends nothing if the values are equivalent. */
static bool diff_value(const struct json *before, const struct json *after, const char *name, const char *indent,
                       struct text_builder *out)
{
    if (json_equal(before, after) || (is_default(before) && is_default(after))) return false;
    text_append_format(out, "%s%s: ", indent, name);
    append_json(out, before);
    text_append_cstr(out, " -> ");
    append_json(out, after);
    text_append_char(out, '\n');
    return true;
}

/* Appends a parameter in the form that the API returns, as a string with passwords masked as "***". */
static void append_masked(struct text_builder *out, const char *type, const struct json *param)
{
    OWNED(text_builder) json = {0};
    struct text text;
    double number;
    if (connector_param_is_numeric(text_of(type), text_of(json_key(param))) && json_as_f64(param, &number) == 0)
        json_put_f64(&(struct json_writer){.out = &json}, number);
    else
        append_json(&json, param);
    if (json_as_text(param, &text) != 0) text = text_builder_view(&json);
    connector_param_append_masked(out, text_of(type), text_of(json_key(param)), text);
}

static void diff_params(const struct json *before, const struct json *after, const char *type, struct text_builder *out)
{
    for (const struct json *desired = json_first(after); desired != NULL; desired = json_next(desired)) {
        const char *old = json_text_or(before, json_key(desired), NULL);
        OWNED(text_builder) masked = {0};
        append_masked(&masked, type, desired);
        if (old == NULL || !text_is(text_builder_view(&masked), old))
            text_append_format(out, "  %s: %s -> %s\n", json_key(desired), old == NULL ? "none" : old,
                               text_builder_cstr(&masked));
    }
    for (const struct json *old = json_first(before); old != NULL; old = json_next(old))
        if (json_get(after, json_key(old)) == NULL)
            text_append_format(out, "  %s: %s -> none\n", json_key(old), json_text_or(before, json_key(old), ""));
}

static bool has_masked_secrets(const struct client_response *response)
{
    return response->body != NULL && strstr(response->body, "***") != NULL;
}

/* Requests a dry run of the connector change. Leaves *plan empty if the API key has only the viewer role. */
static int dry_run_connector(struct client *client, const struct spec_item *item, bool is_new,
                             struct client_response *plan)
{
    OWNED(text_builder) path = {0};
    text_append_cstr(&path, is_new ? "/connectors" : "/connectors/");
    if (!is_new) client_append_segment(&path, item->name);
    text_append_cstr(&path, "?dry_run=true");
    int exit_code = client_call(client, is_new ? HTTP_POST : HTTP_PUT, text_builder_cstr(&path), item->body, plan);
    if (exit_code != EXIT_OK || client_exit_code(plan) == EXIT_OK) return exit_code;
    if (plan->status != 403) {
        spec_item_print_error(client, item, plan);
        return client_exit_code(plan);
    }
    fprintf(stderr, "perun: connector %s: an operator key is required to validate it and list affected pipelines\n",
            item->name);
    client_response_free(plan);
    return EXIT_OK;
}

static int compare_names(const void *a, const void *b)
{
    return strcmp(*(const char *const *)a, *(const char *const *)b);
}

static void append_affected_pipelines(struct text_builder *out, const struct json *rolled)
{
    const char **names = mem_zalloc_array(json_count(rolled) + 1, sizeof *names);
    size_t count = 0;
    struct text name;
    for (const struct json *item = json_first(rolled); item != NULL; item = json_next(item))
        if (json_as_text(item, &name) == 0) names[count++] = name.data;
    qsort((void *)names, count, sizeof *names, compare_names);
    for (size_t i = 0; i < count; i++)
        text_append_format(out, "  pipeline %s: will restart with the new settings and keep its state\n", names[i]);
    free((void *)names);
}

static int diff_connector(struct client *client, const struct spec_item *item, const struct json *wanted,
                          struct diff_summary *summary)
{
    OWNED(client_response) current = {0}, plan = {0};
    OWNED(text_builder) out = {0};
    int exit_code = client_get_object(client, "/connectors/", item->name, "", &current);
    bool is_new = current.status == 404;
    if (exit_code == EXIT_OK) exit_code = dry_run_connector(client, item, is_new, &plan);
    if (exit_code != EXIT_OK) return exit_code;
    if (!is_new) {
        (void)diff_value(json_get(current.json, "connector_type"), json_get(wanted, "connector_type"), "connector_type",
                         "  ", &out);
        (void)diff_value(json_get(current.json, "description"), json_get(wanted, "description"), "description", "  ",
                         &out);
        diff_params(json_get(current.json, "params"), json_get(wanted, "params"),
                    json_text_or(wanted, "connector_type", ""), &out);
    }
    const struct json *rolled = json_get(plan.json, "rolled_pipelines");
    if (out.length == 0 && json_count(rolled) > 0) text_append_cstr(&out, "  a password changed\n");
    append_affected_pipelines(&out, rolled);
    if (json_bool_or(plan.json, "may_duplicate", false))
        text_append_cstr(&out, "  a broker session changes, so messages may be processed twice or lost; "
                               "this needs --allow-duplicates\n");
    summary->changes += is_new || out.length > 0;
    summary->new_connectors += is_new;
    if (client_is_json_output(client) && plan.json != NULL) client_print_body(&plan);
    if (!client_is_json_output(client))
        printf("connector %s: %s%s\n%s", item->name,
               is_new           ? "new"
               : out.length > 0 ? "changed"
                                : "up to date",
               has_masked_secrets(&current) && json_count(rolled) == 0 ? " (passwords are not compared)" : "",
               text_builder_cstr(&out));
    spec_item_warn_of_loss(item, wanted);
    return EXIT_OK;
}

/* ---- Groups ---- */
/* The pipeline settings that are compared. */
static const char *const settings[] = {"worker_affinity", "worker_selector", "replicas", "partition_key", "state",
                                       "buffer",          "on_full",         "history",  "feed"};

#define FILE_LINES_SHOWN_MAX 20u

/* Appends the lines of `text` that `other` does not have. The order of a table's rows is irrelevant. */
static void append_own_lines(struct text_builder *out, char sign, struct text text, struct text other)
{
    OWNED(map) other_lines = {0};
    struct text line;
    uint32_t count = 0;
    while (other.length > 0) {
        (void)text_cut(other, '\n', &line, &other);
        map_put(&other_lines, text_trim(line), out);
    }
    while (text.length > 0) {
        (void)text_cut(text, '\n', &line, &text);
        if (map_get(&other_lines, text_trim(line)) == NULL && count++ < FILE_LINES_SHOWN_MAX)
            text_append_format(out, "      %c %.*s\n", sign, TEXT_ARGS(text_prefix(text_trim(line), 200)));
    }
    if (count > FILE_LINES_SHOWN_MAX)
        text_append_format(out, "      %c and %u more\n", sign, count - FILE_LINES_SHOWN_MAX);
}

/* A name with a colon belongs to data that the coordinator adds, such as the rules of a time zone. */
static void diff_files(const struct json *before, const struct json *after, struct text_builder *out)
{
    for (const struct json *file = json_first(before); file != NULL; file = json_next(file))
        if (json_get(after, json_key(file)) == NULL && strchr(json_key(file), ':') == NULL)
            text_append_format(out, "    file %s: removed\n", json_key(file));
    for (const struct json *file = json_first(after); file != NULL; file = json_next(file)) {
        const char *name = json_key(file), *old = json_text_or(before, name, NULL),
                   *next = json_text_or(after, name, "");
        if (strchr(name, ':') != NULL || (old != NULL && strcmp(old, next) == 0)) continue;
        text_append_format(out, "    file %s: %s\n", name, old == NULL ? "added" : "changed");
        if (old == NULL) continue;
        append_own_lines(out, '-', text_of(old), text_of(next));
        append_own_lines(out, '+', text_of(next), text_of(old));
    }
}

#define NO_WORKER "no worker"

static bool is_placement_of(const struct json *placement, const char *pipeline)
{
    struct text name, replica;
    (void)text_cut(text_of(json_text_or(placement, "pipeline_name", "")), '#', &name, &replica);
    return text_is(name, pipeline);
}

/* Appends the workers of all replicas of a pipeline, such as "w1, w2". */
static void append_workers(struct text_builder *out, const struct json *placements, const char *pipeline)
{
    for (const struct json *p = json_first(placements); p != NULL; p = json_next(p)) {
        const char *worker = json_text_or(p, "worker_id", "");
        if (is_placement_of(p, pipeline))
            text_append_format(out, "%s%s", out->length == 0 ? "" : ", ", *worker == '\0' ? NO_WORKER : worker);
    }
}

struct group_diff {
    const struct json *before, *after; /* Current and desired group specs. `before` is NULL for a new group. */
    const struct json *running, *planned; /* Current and planned placements. */
    /* The coordinator's plan for the update. NULL if the group uses connectors that do not exist yet. */
    const struct json *plan;
    struct text_builder out;
    bool has_changes;
    bool is_brief; /* See client_find_is_brief. */
};

static void append_effect(struct group_diff *diff, const char *pipeline, const struct json *effect)
{
    OWNED(text_builder) from = {0}, to = {0};
    append_workers(&from, diff->running, pipeline);
    append_workers(&to, diff->planned != NULL ? diff->planned : diff->running, pipeline);
    const char *before = text_builder_cstr(&from), *after = text_builder_cstr(&to);
    if (strcmp(after, NO_WORKER) == 0)
        text_append_cstr(&diff->out, "will wait for an eligible worker");
    else if (diff->is_brief)
        text_append_cstr(&diff->out, "will restart");
    else if (!json_bool_or(effect, "moves", false))
        text_append_format(&diff->out, "will restart on %s", after);
    else
        text_append_format(&diff->out, "will migrate from %s to %s", before, after);
    const char *state_effect =
        json_bool_or(effect, "keeps_state", false) ? "its state will be kept" : "some of its state will be reset";
    if (json_bool_or(effect, "has_state", false)) text_append_format(&diff->out, "; %s", state_effect);
}

/* Describes a change that is not visible in the diff of the program or its settings. */
static const char *describe_hidden_change(const char *change)
{
    static const char *const descriptions[][2] = {{"program", "a password changed"},
                                                  {"settings", "time zone rules or the group's dead_letter changed"},
                                                  {"connector", "a connector changed"}};
    for (size_t i = 0; i < ARRAY_COUNT(descriptions); i++)
        if (strcmp(change, descriptions[i][0]) == 0) return descriptions[i][1];
    return "an earlier update has not finished";
}

static void diff_pipeline(struct group_diff *diff, const struct json *desired)
{
    const char *name = json_text_or(desired, "name", "");
    const struct json *old = spec_find_pipeline(diff->before, text_of(name));
    OWNED(text_builder) workers = {0}, changes = {0}, masked = {0};
    if (old == NULL) {
        if (!diff->is_brief) append_workers(&workers, diff->planned, name);
        text_append_format(&diff->out, "  pipeline %s: new%s%s\n", name, workers.length == 0 ? "" : ", on ",
                           text_builder_cstr(&workers));
        diff->has_changes = true;
        return;
    }
    const char *rule = json_text_or(desired, "rule", NULL);
    if (rule != NULL && strcmp(rule, json_text_or(old, "rule", "")) != 0)
        text_append_format(&diff->out, "  pipeline %s: its file is now %s.vpl\n", name, rule);
    struct text before = text_of(json_text_or(old, "source", ""));
    vpl_append_masked(&masked, text_of(json_text_or(desired, "source", "")));
    bool is_same = text_equal(before, text_builder_view(&masked));
    if (!is_same && !line_diff(before, text_builder_view(&masked), "    ", &changes))
        text_append_cstr(&changes, "    the final newline changed\n");
    diff_files(json_get(old, "files"), json_get(desired, "files"), &changes);
    for (size_t i = 0; i < ARRAY_COUNT(settings); i++)
        (void)diff_value(json_get(old, settings[i]), json_get(desired, settings[i]), settings[i], "    ", &changes);
    /* A number of shards stays in effect if the field is omitted. */
    if (json_get(desired, "shards") != NULL || !json_is(json_get(old, "shards"), JSON_NUMBER))
        (void)diff_value(json_get(old, "shards"), json_get(desired, "shards"), "shards", "    ", &changes);
    const struct json *effect = spec_find_pipeline(diff->plan, text_of(name));
    const char *change = json_text_or(effect, "change", "");
    if (effect == NULL ? changes.length == 0 : *change == '\0' && !json_bool_or(effect, "restarts", false)) return;
    if (changes.length == 0) text_append_format(&changes, "    %s\n", describe_hidden_change(change));
    text_append_format(&diff->out, "  pipeline %s: changed, ", name);
    if (json_bool_or(effect, "restarts", true))
        append_effect(diff, name, effect);
    else
        text_append_cstr(&diff->out, "will keep running");
    text_append_format(&diff->out, "\n%s", text_builder_cstr(&changes));
    diff->has_changes = true;
}

static bool has_same_order(const struct json *before, const struct json *after)
{
    const struct json *a = json_first(json_get(before, "pipelines")), *b = json_first(json_get(after, "pipelines"));
    for (; a != NULL && b != NULL; a = json_next(a), b = json_next(b))
        if (strcmp(json_text_or(a, "name", ""), json_text_or(b, "name", "")) != 0) return false;
    return true;
}

static void diff_specs(struct group_diff *diff)
{
    for (const struct json *desired = json_first(json_get(diff->after, "pipelines")); desired != NULL;
         desired = json_next(desired))
        diff_pipeline(diff, desired);
    for (const struct json *old = json_first(json_get(diff->before, "pipelines")); old != NULL; old = json_next(old)) {
        if (spec_find_pipeline(diff->after, text_of(json_text_or(old, "name", ""))) != NULL) continue;
        const struct json *effect = spec_find_pipeline(diff->plan, text_of(json_text_or(old, "name", "")));
        text_append_format(&diff->out, "  pipeline %s: removed%s\n", json_text_or(old, "name", ""),
                           json_get(effect, "state_losses") != NULL ? "; its state will be discarded" : "");
        diff->has_changes = true;
    }
    if (diff->before == NULL) return;
    if (!diff->has_changes && !has_same_order(diff->before, diff->after)) {
        text_append_cstr(&diff->out, "  the order of the pipelines changed\n");
        diff->has_changes = true;
    }
    diff->has_changes |=
        diff_value(json_get(diff->before, "routes"), json_get(diff->after, "routes"), "routes", "  ", &diff->out);
    diff->has_changes |= diff_value(json_get(diff->before, "dead_letter"), json_get(diff->after, "dead_letter"),
                                    "dead_letter", "  ", &diff->out);
}

bool diff_only_connectors_missing(const struct json *diagnostics)
{
    bool has_missing = false;
    for (const struct json *d = json_first(diagnostics); d != NULL; d = json_next(d)) {
        if (strcmp(json_text_or(d, "severity", ""), "error") != 0) continue;
        if (strcmp(json_text_or(d, "code", ""), "E030") != 0) return false;
        has_missing = true;
    }
    return has_missing;
}

static void print_placement(const char *group, const struct json *placement)
{
    const char *worker = json_text_or(placement, "worker_id", "");
    OWNED(table) table = {0};
    printf("%s/%s: %s%s: %s\n", group, json_text_or(placement, "pipeline_name", "?"),
           *worker != '\0' ? "on " : "cannot be placed", worker, json_text_or(placement, "reason", "?"));
    table_open(&table, "  WORKER|ELIGIBLE|REASON");
    for (const struct json *c = json_first(json_get(placement, "candidates")); c != NULL; c = json_next(c)) {
        table_cell(&table, "  %s", json_text_or(c, "worker_id", "?"));
        table_cell(&table, "%s", json_bool_or(c, "eligible", false) ? "yes" : "no");
        table_cell(&table, "%s", json_text_or(c, "reason", ""));
    }
    if (table_rows(&table) > 0) table_print(&table, stdout);
}

static void print_group(const char *name, struct group_diff *diff, bool has_secrets, bool explains_placement)
{
    printf("group %s: %s%s\n%s", name,
           diff->before == NULL ? "new"
           : diff->has_changes  ? "changed"
                                : "up to date",
           has_secrets && !json_bool_or(diff->plan, "compares_passwords", false) ? " (passwords are not compared)" : "",
           text_builder_cstr(&diff->out));
    for (const struct json *p = json_first(diff->planned); p != NULL; p = json_next(p))
        if (explains_placement || *json_text_or(p, "worker_id", "") == '\0') print_placement(name, p);
}

static int diff_group(struct client *client, const struct spec_item *item, const struct json *wanted,
                      struct diff_summary *summary)
{
    OWNED(client_response) group = {0}, version = {0}, plan = {0};
    int exit_code = client_call(client, HTTP_POST, "/explain", item->body, &plan);
    bool needs_new_connectors = exit_code == EXIT_OK && summary->new_connectors > 0 && plan.status == 422 &&
                                diff_only_connectors_missing(json_get(plan.json, "diagnostics"));
    if (needs_new_connectors) {
        fprintf(stderr, "perun: group %s cannot be checked until the new connectors exist\n", item->name);
        client_response_free(&plan);
    } else if (exit_code == EXIT_OK && client_exit_code(&plan) != EXIT_OK) {
        spec_item_print_error(client, item, &plan);
        return client_exit_code(&plan);
    }
    bool is_brief = false;
    if (exit_code == EXIT_OK) exit_code = client_get_group(client, item->name, &group, &version);
    if (exit_code == EXIT_OK) exit_code = client_find_is_brief(client, &is_brief);
    if (exit_code != EXIT_OK) return exit_code;
    struct group_diff diff = {.before = json_get(version.json, "spec"),
                              .after = wanted,
                              .running = json_get(group.json, "placements"),
                              .planned = json_get(plan.json, "placements"),
                              .plan = plan.json,
                              .is_brief = is_brief};
    diff_specs(&diff);
    diff.has_changes = json_bool_or(plan.json, "changes", diff.has_changes);
    summary->changes += diff.has_changes;
    summary->has_unplaced |= !json_bool_or(plan.json, "feasible", false);
    if (!client_is_json_output(client))
        print_group(item->name, &diff, has_masked_secrets(&version), summary->explains_placement);
    else if (plan.json != NULL)
        client_print_body(&plan);
    text_builder_free(&diff.out);
    fflush(stdout);
    spec_item_print_diagnostics(item, json_get(plan.json, "diagnostics"), NULL);
    return EXIT_OK;
}

int diff_item(struct client *client, const struct spec_item *item, struct diff_summary *summary)
{
    struct json *wanted = NULL;
    struct json_error why;
    /* Not expected to fail, because spec_file.c generated this JSON. */
    if (json_parse(&wanted, text_of(item->body), &why) != 0) return EXIT_FAILED;
    int exit_code =
        item->is_connector ? diff_connector(client, item, wanted, summary) : diff_group(client, item, wanted, summary);
    json_free(wanted);
    return exit_code;
}
