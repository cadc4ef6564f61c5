/* Finds the pipeline that runs a rule file. */
#include "cli/client/deployed.h"

#include "cli/core/input.h"
#include "common/base/mem.h"
#include "common/base/shell.h"
#include "common/vpl/syntax/expand.h"
#include "common/vpl/syntax/lexer.h"
#include "common/vpl/syntax/secrets.h"

static const char *copy(struct deployed *deployed, const char *string)
{
    return arena_text(&deployed->arena, text_of(string)).data;
}

/* Removes the last component of *path and returns it. */
static const char *cut_last(struct deployed *deployed, struct text *path)
{
    size_t end = path->length, at = end;
    while (at > 0 && path->data[at - 1] != '/') at--;
    path->length = at > 0 ? at - 1 : 0;
    return arena_strndup(&deployed->arena, path->data + at, end - at);
}

static void add_group(void *arg, const struct json *group)
{
    struct deployed *deployed = arg;
    const struct json *sources = json_get(group, "sources");
    const char *name = copy(deployed, json_text_or(group, "name", ""));
    uint32_t count = json_count(sources);
    deployed->items = mem_realloc_array(deployed->items, deployed->count + count + 1, sizeof *deployed->items);
    for (const struct json *source = json_first(sources); source != NULL; source = json_next(source)) {
        struct deployed_pipeline *p = &deployed->items[deployed->count++];
        struct text rule = text_of(json_text_or(json_get(group, "rules"), json_key(source), ""));
        *p = (struct deployed_pipeline){.group = name,
                                        .name = copy(deployed, json_key(source)),
                                        .source = copy(deployed, json_text_or(sources, json_key(source), "")),
                                        .version = json_u64_or(group, "version", 0),
                                        .has_rule = rule.length > 0,
                                        .is_alone = count == 1};
        p->rule_name = p->has_rule ? cut_last(deployed, &rule) : p->name;
        p->rule_group = p->has_rule ? cut_last(deployed, &rule) : p->group;
        p->rule_root = cut_last(deployed, &rule);
    }
}

int deployed_read(struct deployed *out, struct client *client)
{
    return client_each(client, "/pipeline-groups", "pipeline_groups", add_group, out);
}

void deployed_free(struct deployed *deployed)
{
    free(deployed->items);
    arena_free(&deployed->arena);
}

/* Returns the first pipeline whose file has this group and name, or NULL. A NULL argument matches anything. */
static const struct deployed_pipeline *find(const struct deployed *deployed, const char *group, const char *name)
{
    for (const struct deployed_pipeline *p = deployed->items; p != NULL && p < deployed->items + deployed->count; p++)
        if ((group == NULL || strcmp(p->rule_group, group) == 0) && (name == NULL || strcmp(p->rule_name, name) == 0))
            return p;
    return NULL;
}

/* ---- The group of a single file ---- */

struct neighbourhood { /* What the other files of a rule's folder reveal about the rule. */
    const struct deployed *deployed;
    const struct deployed_pipeline *listed; /* The pipeline that a spec file makes of the rule, or NULL. */
    const char *importer; /* A deployed program that imports the rule, or NULL. */
    bool is_folder_deployed; /* The group with the folder's name runs one of its files. */
};

static void on_listed(void *arg, const char *group, const char *pipeline)
{
    struct neighbourhood *n = arg;
    if (n->listed == NULL) n->listed = find(n->deployed, group, pipeline);
}

static void examine_program(struct neighbourhood *n, const char *sibling, const char *folder_name, const char *path)
{
    OWNED(map) imported = {0};
    char *name = spec_rule_name(sibling);
    if (find(n->deployed, NULL, name) != NULL) imports_collect(sibling, &imported);
    if (input_set_has(&imported, path)) n->importer = sibling;
    n->is_folder_deployed |= find(n->deployed, folder_name, name) != NULL;
    free(name);
}

static bool find_group(const struct neighbourhood *n, struct part *rule, const char *folder_name,
                       struct text_builder *group)
{
    const struct deployed_pipeline *own = n->listed, *in_namesake = find(n->deployed, rule->name, NULL),
                                   *elsewhere = find(n->deployed, NULL, rule->name);
    if (own == NULL) own = find(n->deployed, folder_name, rule->name);
    if (own == NULL) own = find(n->deployed, rule->name, rule->name);
    if (own == NULL && !n->is_folder_deployed && in_namesake != NULL && in_namesake->is_alone) own = in_namesake;
    if (own != NULL) {
        text_append_cstr(group, own->rule_group);
        mem_replace(&rule->name, own->rule_name);
    } else if (n->importer != NULL) {
        part_fail(rule, PART_REJECTED, "%s imports this file; apply that file or the folder instead", n->importer);
    } else if (n->is_folder_deployed) {
        text_append_cstr(group, folder_name);
    } else if (in_namesake != NULL) {
        part_fail(rule, PART_REJECTED,
                  "group %s has several pipelines, and none is named after this file; "
                  "pass --group %s to add it, or another group name",
                  rule->name, rule->name);
    } else if (elsewhere != NULL) {
        part_fail(rule, PART_REJECTED,
                  "group %s already has a pipeline %s; pass --group %s to update it, "
                  "or another group name if this is a different rule",
                  elsewhere->rule_group, rule->name, elsewhere->rule_group);
    } else {
        text_append_cstr(group, rule->name);
    }
    return group->length > 0;
}

bool deployed_find_group(const struct deployed *deployed, struct part *rule, const char *const *siblings,
                         struct text_builder *group)
{
    struct neighbourhood n = {.deployed = deployed};
    char *folder_name = input_folder_name(rule->path);
    for (const char *const *sibling = siblings; *sibling != NULL; sibling++) {
        if (spec_file_has_suffix(*sibling))
            spec_file_each_use(*sibling, rule->path, on_listed, &n);
        else
            examine_program(&n, *sibling, folder_name, rule->path);
    }
    bool is_found = find_group(&n, rule, folder_name, group);
    free(folder_name);
    return is_found;
}

/* ---- Connectors ---- */

/* True if the token starts `from(` or `to(`. It must not be the last token. */
static bool starts_clause(const struct token *t)
{
    return t[1].kind == TOKEN_PAREN_OPEN && (text_is(t->text, "from") || text_is(t->text, "to"));
}

void deployed_list_connectors(struct map *out, const struct deployed_pipeline *pipeline)
{
    struct front front = {.source = text_of(pipeline->source), .options = &(struct vpl_options){0}};
    if (expand_source(&front))
        for (const struct token *t = lexer_run(&front).items; t->kind != TOKEN_END; t++)
            if (starts_clause(t)) (void)map_put(out, t[2].text, out);
    arena_free(&front.arena);
}

/* ---- Duplicates ---- */

/* Appends a program's connector declarations, and the connector and topic of each source and sink. Most edits of a rule
 * leave these unchanged. */
static void append_endpoints(struct text_builder *out, const char *source)
{
    struct front front = {.source = text_of(source), .options = &(struct vpl_options){0}};
    struct tokens tokens = lexer_run(&front);
    for (const struct token *t = tokens.items; t->kind != TOKEN_END; t++) {
        bool is_declaration = t->starts_line && text_is(t->text, "connector");
        bool is_clause = starts_clause(t);
        if (!is_declaration && !is_clause) continue;
        for (const struct token *part = t; part->kind != TOKEN_END && part->kind != TOKEN_PAREN_CLOSE; part++) {
            text_append_format(out, "%.*s\n", TEXT_ARGS(part->text));
            if (is_clause && part->kind == TOKEN_STRING) break;
        }
    }
    arena_free(&front.arena);
}

bool deployed_has_endpoints_of(const struct deployed_pipeline *pipeline, const char *source)
{
    OWNED(text_builder) first = {0}, second = {0};
    append_endpoints(&first, pipeline->source);
    append_endpoints(&second, source);
    return first.length > 0 && text_equal(text_builder_view(&first), text_builder_view(&second));
}

/* True if `p`, a pipeline of another group, is probably an earlier version of the rule. */
static bool is_earlier_version(const struct deployed_pipeline *p, const struct part *rule, const char *source)
{
    if (strcmp(p->rule_name, rule->name) != 0) return false;
    char *folder_name = input_folder_name(rule->path);
    bool has_default_group =
        strcmp(p->rule_group, folder_name) == 0 || (p->is_alone && strcmp(p->rule_group, p->rule_name) == 0);
    free(folder_name);
    return has_default_group || deployed_has_endpoints_of(p, source);
}

const struct deployed_pipeline *deployed_find_rule(const struct deployed *deployed, const char *path, const char *group)
{
    OWNED(text_builder) source = {0}, masked = {0}, own = {0}, other = {0}, ignored = {0};
    char *name = spec_rule_name(path), *folder_name = input_folder_name(path);
    const struct deployed_pipeline *p = find(deployed, group != NULL ? group : folder_name, name);
    if (p == NULL) p = find(deployed, name, name);
    free(name);
    free(folder_name);
    if (p == NULL || file_load(path, INPUT_BYTES_MAX, &source, &ignored) != 0) return NULL;
    vpl_append_masked(&masked, text_builder_view(&source));
    append_endpoints(&own, text_builder_cstr(&masked));
    append_endpoints(&other, p->source); /* These also include the endpoints of the imports. */
    return own.length > 0 && strstr(text_builder_cstr(&other), text_builder_cstr(&own)) != NULL ? p : NULL;
}

void deployed_append_delete_command(struct text_builder *out, const struct deployed_pipeline *pipeline)
{
    if (pipeline->is_alone)
        text_append_format(out, "perun delete group %s", pipeline->group);
    else
        text_append_format(out, "perun delete pipeline %s/%s", pipeline->group, pipeline->name);
}

void deployed_refuse_duplicate(const struct deployed *deployed, const char *group, struct part *rule,
                               const char *source)
{
    for (size_t i = 0; i < deployed->count && rule->status == PART_PENDING; i++) {
        OWNED(text_builder) fix = {0}, path = {0};
        const struct deployed_pipeline *p = &deployed->items[i];
        bool is_identical = strcmp(source, p->source) == 0;
        if (p->is_claimed && (!is_identical || strcmp(p->group, group) == 0)) continue;
        if (!is_identical && !is_earlier_version(p, rule, source)) continue;
        if (strcmp(p->rule_name, rule->name) == 0)
            text_append_format(&fix,
                               "  To update it there, run: perun apply %s --group %s\n"
                               "  To keep updating it with its folder, put the file in a folder named %s\n",
                               shell_append_word(&path, rule->path), p->rule_group, p->rule_group);
        text_append_format(&fix, "  To move it to %s/%s without its state, first run: ", group, rule->name);
        deployed_append_delete_command(&fix, p);
        if (!is_identical) text_append_cstr(&fix, "\n  If it is a different rule, rename the file");
        part_fail(rule, PART_DEFERRED, "this rule already runs as pipeline %s/%s\n%s", p->group, p->name, fix.data);
    }
}
