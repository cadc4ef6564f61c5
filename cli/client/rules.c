/* Builds the spec of a group from its rule files and its deployed version. */
#include "cli/client/rules.h"

#include "cli/client/deployed.h"
#include "cli/client/diff.h"
#include "cli/core/input.h"
#include "common/base/mem.h"

bool rules_add(struct spec_item *item, struct spec_rule *rule)
{
    item->has_failed_rules |= rule->program == NULL;
    if (!spec_item_defines(item, rule->name)) {
        item->rules.items = mem_realloc_array(item->rules.items, item->rules.count + 1, sizeof *item->rules.items);
        item->rules.items[item->rules.count++] = *rule;
        return true;
    }
    struct spec_rule *other = spec_item_rule(item, rule->name);
    bool is_repeated = other != NULL && input_is_same_file(other->path, rule->path);
    if (!is_repeated) {
        fprintf(stderr, "perun: %s: pipeline %s/%s is already defined in %s; rename one of them\n", rule->path,
                item->name, rule->name, other != NULL ? other->path : "a spec file");
        if (other != NULL) spec_rule_fail(other); /* Either file could be that of the deployed pipeline. */
        item->has_failed_rules = true;
    }
    spec_rule_free(rule);
    return is_repeated;
}

/* ---- Writing specs ---- */

static const struct json *stored_spec(const struct rules_merge *merge)
{
    return json_get(merge->version.json, "spec");
}

static const struct json *stored_pipeline(const struct rules_merge *merge, const struct spec_rule *rule)
{
    return spec_find_pipeline(stored_spec(merge), text_of(rule->name));
}

void rules_write_pipeline(struct text_builder *out, const struct rules_merge *merge, const struct spec_rule *rule)
{
    program_spec_write_pipeline(out, rule->name, text_of(json_text_or(rule->program, "source", "")),
                                json_get(rule->program, "files"), stored_pipeline(merge, rule));
}

static const struct json *group_settings(const struct rules_merge *merge, const struct spec_item *item)
{
    return item->spec != NULL ? item->spec : stored_spec(merge);
}

static bool is_orphan(const struct spec_item *item, const struct json *pipeline)
{
    return item->is_folder && !spec_item_defines(item, json_text_or(pipeline, "name", ""));
}

/* Sets item->body and merge->is_empty. */
static void write_group(struct rules_merge *merge, struct spec_item *item, bool prunes)
{
    OWNED(map) changes = {0};
    struct text_builder out = {0};
    for (const struct json *p = json_first(json_get(item->spec, "pipelines")); p != NULL; p = json_next(p)) {
        struct json_writer w = json_writer_of(&out);
        const char *name = json_text_or(p, "name", "");
        json_put_value(&w, p);
        /* A name that is used twice gets another key, so that the coordinator rejects the spec. */
        free(map_put_cstr(&changes, map_get_cstr(&changes, name) == NULL ? name : "", text_builder_take(&out)));
    }
    for (size_t i = 0; i < item->rules.count; i++) {
        if (item->rules.items[i].program == NULL) continue;
        rules_write_pipeline(&out, merge, &item->rules.items[i]);
        map_put_cstr(&changes, item->rules.items[i].name, text_builder_take(&out));
    }
    for (const struct json *p = json_first(json_get(stored_spec(merge), "pipelines")); p != NULL; p = json_next(p))
        if (prunes && is_orphan(item, p)) map_put_cstr(&changes, json_text_or(p, "name", ""), mem_strdup(""));
    program_spec_write(&out,
                       &(struct program_spec){item->name, stored_spec(merge), group_settings(merge, item), &changes});
    free(item->body);
    item->body = text_builder_take(&out);
    merge->is_empty = changes.count == 0;
    MAP_EACH (entry, &changes) free(entry->value);
}

/* Appends the spec of a group that has only this rule. */
static void write_rule_alone(struct text_builder *out, const struct rules_merge *merge, const struct spec_item *item,
                             const struct spec_rule *rule)
{
    OWNED(text_builder) pipeline = {0};
    struct json_writer w = json_writer_of(out);
    rules_write_pipeline(&pipeline, merge, rule);
    json_begin_object(&w);
    json_field_cstr(&w, "name", item->name);
    json_field_value(&w, "dead_letter", json_get(group_settings(merge, item), "dead_letter"));
    json_field_array(&w, "pipelines");
    json_put_raw(&w, text_builder_view(&pipeline));
    json_end_array(&w);
    json_end_object(&w);
}

/* ---- Finding the rules that fail ---- */

static bool is_invalid(const struct client_response *plan)
{
    return plan->status == 400 || plan->status == 413 || plan->status == 422;
}

static bool has_no_stream(const struct json *diagnostics)
{
    for (const struct json *d = json_first(diagnostics); d != NULL; d = json_next(d))
        if (strcmp(json_text_or(d, "code", ""), "E100") == 0) return true;
    return false;
}

static int check_rule(const struct rules_merge *merge, struct client *client, struct spec_item *item,
                      struct spec_rule *rule, bool expects_connectors)
{
    OWNED(text_builder) body = {0}, context = {0};
    OWNED(client_response) plan = {0};
    write_rule_alone(&body, merge, item, rule);
    int exit_code = client_call(client, HTTP_POST, "/explain", text_builder_cstr(&body), &plan);
    const struct json *diagnostics = json_get(plan.json, "diagnostics");
    if (!is_invalid(&plan) || (expects_connectors && diff_only_connectors_missing(diagnostics))) return exit_code;
    if (item->is_folder && stored_pipeline(merge, rule) == NULL && has_no_stream(diagnostics)) {
        fprintf(stderr, "perun: %s: skipped, because it has no stream and no rule imports it\n", rule->path);
    } else {
        text_append_format(&context, "%s: group %s", rule->path, item->name);
        client_print_error(client, &plan, text_builder_cstr(&context));
        spec_item_print_diagnostics(item, diagnostics, rule->name);
        item->has_failed_rules = true;
    }
    spec_rule_fail(rule);
    return EXIT_OK;
}

/* A failed rule could be the renamed file of any pipeline that has no rule. */
static bool may_prune(const struct spec_item *item, struct rules_options options)
{
    return options.prunes && item->is_folder && !item->has_failed_rules;
}

static int plan_group(struct rules_merge *merge, struct client *client, struct spec_item *item,
                      struct rules_options options)
{
    write_group(merge, item, may_prune(item, options));
    client_response_free(&merge->plan);
    return merge->is_empty ? EXIT_OK : client_call(client, HTTP_POST, "/explain", item->body, &merge->plan);
}

/* A dry run stops at the first error, so each rule of a rejected group is checked on its own. */
static int plan_valid_rules(struct rules_merge *merge, struct client *client, struct spec_item *item,
                            struct rules_options options)
{
    int exit_code = plan_group(merge, client, item, options);
    if (exit_code != EXIT_OK || !is_invalid(&merge->plan)) return exit_code;
    for (size_t i = 0; i < item->rules.count && exit_code == EXIT_OK; i++)
        if (item->rules.items[i].program != NULL)
            exit_code = check_rule(merge, client, item, &item->rules.items[i], options.expects_connectors);
    return exit_code != EXIT_OK ? exit_code : plan_group(merge, client, item, options);
}

/* ---- Merging ---- */

static int refuse_duplicates(const struct rules_merge *merge, struct client *client, const struct spec_item *item,
                             bool prunes)
{
    OWNED(deployed) deployed = {0};
    bool has_new_rule = false;
    for (size_t i = 0; i < item->rules.count; i++)
        has_new_rule |= item->rules.items[i].program != NULL && stored_pipeline(merge, &item->rules.items[i]) == NULL;
    int exit_code = has_new_rule ? deployed_read(&deployed, client) : EXIT_OK;
    if (exit_code != EXIT_OK) return exit_code;
    if (!deployed_has_duplicate(&deployed, item, prunes) && (prunes || !item->has_former_rule)) return EXIT_OK;
    fprintf(stderr, "perun: group %s was not changed, because a rule would run twice\n", item->name);
    return EXIT_FAILED;
}

/* Sets *is_current unless the group has changed since it was read. The plan would then undo that change. */
static int check_version(const struct rules_merge *merge, struct client *client, const char *name, bool *is_current)
{
    OWNED(client_response) group = {0};
    int exit_code = client_get_object(client, "/pipeline-groups/", name, "", &group);
    *is_current = json_u64_or(group.json, "version", 0) == json_u64_or(merge->version.json, "version", 0);
    return exit_code;
}

static void print_orphans(const struct rules_merge *merge, const struct spec_item *item, const char *fix)
{
    for (const struct json *p = json_first(json_get(stored_spec(merge), "pipelines")); p != NULL; p = json_next(p))
        if (is_orphan(item, p))
            fprintf(stderr, "perun: pipeline %s/%s has no rule in %s and is kept; %s\n", item->name,
                    json_text_or(p, "name", ""), item->path, fix);
}

int rules_merge(struct rules_merge *out, struct client *client, struct spec_item *item, struct rules_options options)
{
    for (unsigned attempt = 0; attempt < RULES_ATTEMPTS_MAX; attempt++) {
        bool is_current = false;
        rules_merge_free(out);
        int exit_code = client_get_group(client, item->name, &out->group, &out->version);
        if (exit_code == EXIT_OK) exit_code = plan_valid_rules(out, client, item, options);
        if (exit_code == EXIT_OK) exit_code = check_version(out, client, item->name, &is_current);
        if (exit_code != EXIT_OK) return exit_code;
        if (!is_current) continue;
        if (options.prunes && item->has_failed_rules)
            print_orphans(out, item, "--prune deletes nothing until you fix the failed rules of the group");
        return refuse_duplicates(out, client, item, may_prune(item, options));
    }
    fprintf(stderr, "perun: other clients keep changing group %s; run the command again\n", item->name);
    return EXIT_FAILED;
}

void rules_merge_free(struct rules_merge *merge)
{
    client_response_free(&merge->group);
    client_response_free(&merge->version);
    client_response_free(&merge->plan);
}

void rules_print_orphans(const struct rules_merge *merge, const struct spec_item *item)
{
    print_orphans(merge, item, "pass --prune to delete it");
}
