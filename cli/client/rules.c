/* Builds the spec of a group from its parts and its deployed version. */
#include "cli/client/rules.h"

#include "cli/client/diff.h"
#include "common/base/bytes.h"
#include "common/base/mem.h"
#include "common/catalog/connector_params.h"
#include "common/model/file_bundle.h"
#include "common/model/shared_files.h"
#include "common/vpl/syntax/secrets.h"

static const struct json *stored_spec(const struct rules_merge *merge)
{
    return json_get(merge->version.json, "spec");
}

static const struct json *stored_pipeline(const struct rules_merge *merge, const struct part *part)
{
    return spec_find_pipeline(stored_spec(merge), text_of(part->name));
}

static bool is_new_pipeline(const struct rules_merge *merge, const struct part *part)
{
    return part_is_program(part) && stored_pipeline(merge, part) == NULL;
}

/* A spec file replaces its whole group, unless rules join that group. */
static bool is_removed_by_spec(const struct spec_item *item, const struct json *pipeline)
{
    return !item->has_rules && !spec_item_defines(item, json_text_or(pipeline, "name", ""));
}

/* ---- Writing specs ---- */

static void write_program(struct text_builder *out, const struct rules_merge *merge, const struct part *rule,
                          const struct json *program)
{
    program_spec_write_pipeline(out, rule->name, text_of(json_text_or(program, "source", "")),
                                json_get(program, "files"), stored_pipeline(merge, rule));
    if (rule->rule != NULL) json_object_add_text(out, TEXT("rule"), text_of(rule->rule));
}

void rules_write_pipeline(struct text_builder *out, const struct rules_merge *merge, const struct part *rule)
{
    struct json_writer w = json_writer_of(out);
    if (rule->kind == PART_RULE) write_program(out, merge, rule, rule->content);
    if (rule->kind == PART_LISTED) json_put_value(&w, rule->content);
}

struct draft { /* A group spec that is being merged. */
    struct map changes; /* See struct program_spec. Owns its values. */
    const struct json *settings;
};

static void draft_free(struct draft *draft)
{
    MAP_EACH (entry, &draft->changes) free(entry->value);
    map_free(&draft->changes);
}

static void draft_put(struct draft *draft, const char *pipeline, const char *spec)
{
    free(map_put_cstr(&draft->changes, pipeline, mem_strdup(spec)));
}

static void draft_add(struct draft *draft, const struct rules_merge *merge, const struct spec_item *item,
                      const struct part *part)
{
    OWNED(text_builder) pipeline = {0};
    if (part->kind != PART_SETTINGS) {
        rules_write_pipeline(&pipeline, merge, part);
        draft_put(draft, part->name, text_builder_cstr(&pipeline));
        return;
    }
    draft->settings = item->spec;
    for (const struct json *p = json_first(json_get(stored_spec(merge), "pipelines")); p != NULL; p = json_next(p))
        if (is_removed_by_spec(item, p)) draft_put(draft, json_text_or(p, "name", ""), "");
}

static char *draft_write(const struct draft *draft, const struct rules_merge *merge, const struct spec_item *item)
{
    struct text_builder out = {0};
    const struct json *settings = draft->settings != NULL ? draft->settings : stored_spec(merge);
    program_spec_write(&out, &(struct program_spec){item->name, stored_spec(merge), settings, &draft->changes});
    return text_builder_take(&out);
}

/* Sets item->body and merge->is_empty. */
static void write_group(struct rules_merge *merge, struct spec_item *item)
{
    OWNED(draft) draft = {0};
    bool is_new = stored_spec(merge) == NULL, has_programs = false, has_usable_part = false;
    PARTS_EACH (part, &item->parts) {
        OWNED(text_builder) renamed = {0};
        if (part_is_included(part) || (is_new && part->kind == PART_SETTINGS && part->status == PART_SKIPPED)) {
            draft_add(&draft, merge, item, part);
        } else if (is_new_pipeline(merge, part)) {
            draft_put(&draft, part->name, ""); /* This removes its routes. */
        } else if (part->rule != NULL && part->status != PART_PENDING) { /* Record only the new file name. */
            write_program(&renamed, merge, part, stored_pipeline(merge, part));
            draft_put(&draft, part->name, text_builder_cstr(&renamed));
        }
        has_programs |= part_is_program(part);
        has_usable_part |= is_new ? part_is_program(part) && part_is_included(part)
                                  : part->kind != PART_ORPHAN && !part_has_failed(part) && part->status != PART_UNUSED;
    }
    free(item->body);
    item->body = draft_write(&draft, merge, item);
    merge->is_empty = has_programs && !has_usable_part;
}

/* Appends the spec of a group that has only this pipeline. */
static void write_alone(struct text_builder *out, const struct rules_merge *merge, const struct spec_item *item,
                        const struct part *part)
{
    OWNED(text_builder) pipeline = {0};
    struct json_writer w = json_writer_of(out);
    rules_write_pipeline(&pipeline, merge, part);
    json_begin_object(&w);
    json_field_cstr(&w, "name", item->name);
    json_field_array(&w, "pipelines");
    json_put_raw(&w, text_builder_view(&pipeline));
    json_end_array(&w);
    json_end_object(&w);
}

/* ---- Parts that depend on each other ---- */

/* A spec file that removes one pipeline and adds another may have renamed it. Applying only one of the two changes
 * would stop the program or run it twice, so its new pipelines succeed or fail together with its settings. */
static void couple_replacements(const struct rules_merge *merge, const struct spec_item *item)
{
    const struct part *failed = NULL;
    bool has_removals = false, is_included = false;
    for (const struct json *p = json_first(json_get(stored_spec(merge), "pipelines")); p != NULL; p = json_next(p))
        has_removals |= is_removed_by_spec(item, p);
    if (!has_removals || item->parts.items[0].status == PART_SKIPPED) return;
    PARTS_EACH (part, &item->parts) {
        if (part->kind != PART_SETTINGS && !is_new_pipeline(merge, part)) continue;
        if (part_has_failed(part)) failed = part;
        is_included |= part_is_included(part);
    }
    PARTS_EACH (part, &item->parts) {
        if (part->status != PART_PENDING || (part->kind != PART_SETTINGS && !is_new_pipeline(merge, part))) continue;
        part->is_postponed = !is_included;
        if (failed != NULL)
            part_fail(part, failed->status,
                      "%s was left out, because the spec replaces pipelines and %s in %s is not applied", part->name,
                      failed->name, failed->path);
    }
}

static void refuse_unpruned_rules(const struct spec_item *item)
{
    PARTS_EACH (part, &item->parts) {
        if (part->replaces == NULL || !part_is_included(part)) continue;
        const struct part *orphan = parts_find_pipeline(&item->parts, text_of(part->replaces));
        if (part_is_included(orphan) || orphan->status == PART_STORED) continue;
        part_fail(part, PART_DEFERRED,
                  "a rule would run twice, because this program includes a file that already runs as pipeline %s/%s\n"
                  "  To move it without its state, pass --prune, or first run: perun delete pipeline %s/%s",
                  item->name, orphan->name, item->name, orphan->name);
    }
}

/* The settings are not completely in effect while a new pipeline that they need is left out. */
static void defer_settings(const struct rules_merge *merge, const struct spec_item *item)
{
    struct part *settings = &item->parts.items[0];
    if (item->spec == NULL || (!merge->is_empty && json_count(json_get(item->spec, "routes")) == 0)) return;
    PARTS_EACH (part, &item->parts)
        if (part_is_included(settings) && part_has_failed(part) && is_new_pipeline(merge, part))
            part_fail(settings, part->status, "the settings of group %s wait for pipeline %s", item->name, part->name);
}

void rules_settle_stored(const struct rules_merge *merge, const struct spec_item *item)
{
    defer_settings(merge, item);
    parts_settle(&item->parts, PART_STORED, NULL);
}

/* ---- Finding the pipelines that do not compile ---- */

/* True if the only error is that the program has no stream. */
static bool has_no_stream(const struct json *diagnostics)
{
    unsigned errors = 0, missing = 0;
    for (const struct json *d = json_first(diagnostics); d != NULL; d = json_next(d)) {
        errors += strcmp(json_text_or(d, "severity", ""), "error") == 0;
        missing += strcmp(json_text_or(d, "code", ""), "E100") == 0;
    }
    return missing > 0 && errors == missing;
}

static int compile_alone(const struct rules_merge *merge, struct client *client, const struct spec_item *item,
                         struct part *part, bool expects_connectors)
{
    OWNED(text_builder) body = {0}, context = {0};
    OWNED(client_response) plan = {0};
    OWNED(capture) capture = {0};
    write_alone(&body, merge, item, part);
    int exit_code = client_call(client, HTTP_POST, "/explain", text_builder_cstr(&body), &plan);
    const struct json *diagnostics = json_get(plan.json, "diagnostics");
    bool lacks_connector = diff_only_connectors_missing(diagnostics);
    if (!client_is_invalid(&plan) || (expects_connectors && lacks_connector)) return exit_code;
    if (item->is_folder && part->kind == PART_RULE && is_new_pipeline(merge, part) && has_no_stream(diagnostics)) {
        fprintf(stderr, "perun: %s: skipped, because it has no stream and no rule imports it\n", part->path);
        part_settle(part, PART_UNUSED, NULL);
        return EXIT_OK;
    }
    text_append_format(&context, "%s: group %s", part->path, item->name);
    capture_begin(&capture, client);
    client_print_error(client, &plan, text_builder_cstr(&context));
    spec_item_print_diagnostics(item, diagnostics, part->name);
    /* The connector can appear without a change to this file. */
    part_settle(part, lacks_connector ? PART_DEFERRED : PART_REJECTED, capture_end_and_print(&capture));
    return EXIT_OK;
}

static int plan_group(struct rules_merge *merge, struct client *client, struct spec_item *item)
{
    couple_replacements(merge, item);
    refuse_unpruned_rules(item);
    write_group(merge, item);
    client_response_free(&merge->plan);
    if (!merge->is_empty) return client_call(client, HTTP_POST, "/explain", item->body, &merge->plan);
    defer_settings(merge, item);
    return EXIT_OK;
}

static bool brings_files(const struct rules_merge *merge, const struct part *part)
{
    const struct json *stored = json_get(stored_pipeline(merge, part), "files");
    for (const struct json *file = json_first(json_get(part->content, "files")); file != NULL; file = json_next(file))
        if (!json_equal(file, json_get(stored, json_key(file)))) return true;
    return false;
}

/* Leaves out all pipelines with new or changed files. Applying some of them would split a shared table in two. */
static void refuse_new_files(const struct rules_merge *merge, const struct spec_item *item)
{
    const char *error = json_text_or(merge->plan.json, "error", "");
    unsigned count = 0;
    PARTS_EACH (part, &item->parts) {
        if (!part_is_program(part) || !part_is_included(part) || !brings_files(merge, part)) continue;
        part_settle(part, PART_REJECTED, error);
        count++;
    }
    if (count > 0)
        fprintf(stderr, "perun: %s: %s\n  Rules left out because their files are new or changed: %u\n", item->path,
                error, count);
}

/* A dry run stops at the first error, so each pipeline of a rejected group is compiled on its own. */
static int plan_valid_parts(struct rules_merge *merge, struct client *client, struct spec_item *item,
                            bool expects_connectors)
{
    int exit_code = plan_group(merge, client, item);
    if (exit_code != EXIT_OK || !client_is_invalid(&merge->plan)) return exit_code;
    PARTS_EACH (part, &item->parts)
        if (exit_code == EXIT_OK && part_is_program(part) && part_is_included(part))
            exit_code = compile_alone(merge, client, item, part, expects_connectors);
    if (exit_code == EXIT_OK) exit_code = plan_group(merge, client, item);
    if (exit_code != EXIT_OK || merge->plan.status != 413) return exit_code;
    refuse_new_files(merge, item);
    return plan_group(merge, client, item);
}

bool rules_check_size(struct spec_item *item)
{
    OWNED(text_builder) request = {0}, why = {0};
    struct json *spec = NULL;
    write_group(&(struct rules_merge){0}, item);
    if (json_parse_trusted(&spec, text_of(item->body)) == 0) (void)shared_files_fit(&request, spec, &why);
    json_free(spec);
    if (why.length > 0) fprintf(stderr, "perun: %s: %s\n", item->path, why.data);
    return why.length == 0;
}

/* ---- Merging ---- */

/* Sets *is_current unless the group has changed since it was read. The plan would then undo that change. */
static int check_version(const struct rules_merge *merge, struct client *client, const char *name, bool *is_current)
{
    OWNED(client_response) group = {0};
    int exit_code = client_get_object(client, "/pipeline-groups/", name, "", &group);
    *is_current = json_u64_or(group.json, "version", 0) == json_u64_or(merge->version.json, "version", 0);
    return exit_code;
}

int rules_merge(struct rules_merge *out, struct client *client, struct spec_item *item, bool expects_connectors)
{
    for (unsigned attempt = 0; attempt < RULES_ATTEMPTS_MAX; attempt++) {
        bool is_current = false;
        rules_merge_free(out);
        int exit_code = client_get_group(client, item->name, &out->group, &out->version);
        if (exit_code == EXIT_OK) exit_code = plan_valid_parts(out, client, item, expects_connectors);
        if (exit_code == EXIT_OK) exit_code = check_version(out, client, item->name, &is_current);
        if (exit_code != EXIT_OK || is_current) return exit_code;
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

/* ---- Comparing parts with the cluster ---- */

static void append_program(struct text_builder *out, const struct json *pipeline, const struct json *files)
{
    struct json_writer w = json_writer_of(out);
    vpl_append_masked(out, text_of(json_text_or(pipeline, "source", "")));
    for (const struct json *file = json_first(files); file != NULL; file = json_next(file))
        json_field_value(&w, json_key(file), json_get(json_get(pipeline, "files"), json_key(file)));
}

bool rules_is_in_spec(const struct part *part, const struct json *spec)
{
    OWNED(text_builder) own = {0}, other = {0};
    const struct json *pipeline = spec_find_pipeline(spec, text_of(part->name)),
                      *files = json_get(part->content, "files");
    if (pipeline == NULL || part->content == NULL) return false;
    append_program(&own, part->content, files);
    append_program(&other, pipeline, files);
    return text_equal(text_builder_view(&own), text_builder_view(&other));
}

/* Only the coordinator can compare passwords, and settings that have several spellings. */
static bool needs_dry_run(const struct rules_merge *merge, const struct part *part)
{
    return part->is_deployed && (part->kind != PART_RULE ||
                                 strstr(json_text_or(stored_pipeline(merge, part), "source", ""), CONNECTOR_MASK));
}

static bool is_zone(const struct json *file)
{
    return text_starts_with(text_of(json_key(file)), PROGRAM_ZONE_FILE_PREFIX);
}

static bool has_zones(const struct json *pipeline)
{
    const struct json *file = json_first(json_get(pipeline, "files"));
    while (file != NULL && !is_zone(file)) file = json_next(file);
    return file != NULL;
}

/* Gives a pipeline of the draft its stored time zone rules. Newer rules would look like a change of its file. */
static void keep_zones(struct draft *draft, const struct json *stored, const char *name)
{
    OWNED(text_builder) out = {0};
    struct json_writer w = json_writer_of(&out);
    struct json *pipeline;
    if (json_parse_trusted(&pipeline, text_of(map_get_cstr(&draft->changes, name))) != 0) return;
    const struct json *files = json_get(pipeline, "files");
    json_begin_object(&w);
    for (const struct json *field = json_first(pipeline); field != NULL; field = json_next(field))
        if (field != files) json_field_value(&w, json_key(field), field);
    json_field_object(&w, "files");
    for (const struct json *file = json_first(files); file != NULL; file = json_next(file))
        json_field_value(&w, json_key(file), file);
    for (const struct json *file = json_first(json_get(stored, "files")); file != NULL; file = json_next(file))
        if (is_zone(file) && json_get(files, json_key(file)) == NULL) json_field_value(&w, json_key(file), file);
    json_end_object(&w);
    json_end_object(&w);
    draft_put(draft, name, text_builder_cstr(&out));
    json_free(pipeline);
}

/* Sets *is_same if applying one part would change nothing. If `only` is NULL, tests all that need a dry run. */
static int dry_run(const struct rules_merge *merge, struct client *client, const struct spec_item *item,
                   const struct part *only, bool *is_same)
{
    OWNED(draft) draft = {0};
    OWNED(client_response) plan = {0};
    PARTS_EACH (part, &item->parts) {
        struct part unnamed = *part;
        unnamed.rule = NULL;
        if (only == NULL ? !needs_dry_run(merge, part) : part != only) continue;
        draft_add(&draft, merge, item, &unnamed);
        if (part->has_zones) keep_zones(&draft, stored_pipeline(merge, part), part->name);
    }
    *is_same = draft.changes.count == 0 && draft.settings == NULL;
    if (*is_same) return EXIT_OK;
    char *body = draft_write(&draft, merge, item);
    int exit_code = client_call(client, HTTP_POST, "/explain", body, &plan);
    free(body);
    *is_same = !json_bool_or(plan.json, "changes", true);
    return exit_code != EXIT_OK || client_is_invalid(&plan) ? exit_code : client_exit_code(&plan);
}

static int compare_group(struct client *client, const struct spec_item *item)
{
    OWNED(rules_merge) merge = {0};
    bool is_same = false;
    int exit_code = client_get_group(client, item->name, &merge.group, &merge.version);
    if (exit_code != EXIT_OK) return exit_code;
    PARTS_EACH (part, &item->parts) {
        OWNED(text_builder) program = {0};
        const struct json *stored = part->kind == PART_SETTINGS ? NULL : stored_pipeline(&merge, part);
        append_program(&program, stored, json_get(stored, "files"));
        part->deployed_hash = stored == NULL ? 0 : bytes_hash(BYTES_HASH_SEED, program.data, program.length);
        part->has_zones = has_zones(stored);
        part->is_deployed =
            part->kind == PART_SETTINGS ? stored_spec(&merge) != NULL : rules_is_in_spec(part, stored_spec(&merge));
        part->has_other_program = stored != NULL && !part->is_deployed;
    }
    exit_code = dry_run(&merge, client, item, NULL, &is_same);
    PARTS_EACH (part, &item->parts)
        if (exit_code == EXIT_OK && !is_same && needs_dry_run(&merge, part))
            exit_code = dry_run(&merge, client, item, part, &part->is_deployed);
    return exit_code;
}

static int compare_connector(struct client *client, const struct spec_item *item)
{
    OWNED(client_response) stored = {0}, plan = {0};
    struct part *part = &item->parts.items[0];
    int exit_code = client_get_object(client, "/connectors/", item->name, "", &stored);
    if (exit_code != EXIT_OK || stored.status == 404) return exit_code;
    exit_code = client_call(client, HTTP_POST, "/connectors?dry_run=true", item->body, &plan);
    part->deployed_hash = bytes_hash(BYTES_HASH_SEED, stored.body, stored.length);
    part->is_deployed = plan.status == 200;
    part->lacks_secrets = json_bool_or(plan.json, "lacks_secrets", false);
    return exit_code != EXIT_OK || plan.status == 409 || client_is_invalid(&plan) ? exit_code : client_exit_code(&plan);
}

int rules_compare(struct client *client, const struct spec_item *item)
{
    if (item->name[0] == '\0') return EXIT_OK;
    return item->is_connector ? compare_connector(client, item) : compare_group(client, item);
}
