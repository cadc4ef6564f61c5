/* Finds the pipeline that runs a rule file. */
#include "cli/client/deployed.h"

#include "cli/core/input.h"
#include "common/base/mem.h"
#include "common/vpl/syntax/lexer.h"
#include "common/vpl/syntax/secrets.h"

static const char *copy(struct deployed *deployed, const char *string)
{
    return arena_text(&deployed->arena, text_of(string)).data;
}

static void add_group(void *arg, const struct json *group)
{
    struct deployed *deployed = arg;
    const struct json *sources = json_get(group, "sources");
    const char *name = copy(deployed, json_text_or(group, "name", ""));
    uint32_t count = json_count(sources);
    deployed->items = mem_realloc_array(deployed->items, deployed->count + count + 1, sizeof *deployed->items);
    for (const struct json *source = json_first(sources); source != NULL; source = json_next(source))
        deployed->items[deployed->count++] =
            (struct deployed_pipeline){name, copy(deployed, json_key(source)),
                                       copy(deployed, json_text_or(sources, json_key(source), "")), count == 1};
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

/* Returns the first pipeline with this group and name, or NULL. A NULL argument matches anything. */
static const struct deployed_pipeline *find(const struct deployed *deployed, const char *group, const char *name)
{
    for (const struct deployed_pipeline *p = deployed->items; p != NULL && p < deployed->items + deployed->count; p++)
        if ((group == NULL || strcmp(p->group, group) == 0) && (name == NULL || strcmp(p->name, name) == 0)) return p;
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

static bool find_group(const struct neighbourhood *n, struct spec_rule *rule, const char *folder_name,
                       struct text_builder *group)
{
    const struct deployed_pipeline *own = n->listed, *in_namesake = find(n->deployed, rule->name, NULL),
                                   *elsewhere = find(n->deployed, NULL, rule->name);
    if (own == NULL) own = find(n->deployed, folder_name, rule->name);
    if (own == NULL) own = find(n->deployed, rule->name, rule->name);
    if (own == NULL && !n->is_folder_deployed && in_namesake != NULL && in_namesake->is_alone) own = in_namesake;
    if (own != NULL) {
        text_append_cstr(group, own->group);
        mem_replace(&rule->name, own->name);
    } else if (n->importer != NULL) {
        fprintf(stderr, "perun: %s: %s imports this file; apply that file or the folder instead\n", rule->path,
                n->importer);
    } else if (n->is_folder_deployed) {
        text_append_cstr(group, folder_name);
    } else if (in_namesake != NULL) {
        fprintf(stderr,
                "perun: %s: group %s has several pipelines, and none is named after this file; "
                "pass --group %s to add it, or another group name\n",
                rule->path, rule->name, rule->name);
    } else if (elsewhere != NULL) {
        fprintf(stderr,
                "perun: %s: group %s already has a pipeline %s; pass --group %s to update it, "
                "or another group name if this is a different rule\n",
                rule->path, elsewhere->group, rule->name, elsewhere->group);
    } else {
        text_append_cstr(group, rule->name);
    }
    return group->length > 0;
}

bool deployed_find_group(const struct deployed *deployed, struct spec_rule *rule, const char *const *siblings,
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

/* ---- Duplicates ---- */

/* Appends a program's connector declarations, and the connector and topic of each source and sink. Most edits of a rule
 * leave these unchanged. */
static void append_endpoints(struct text_builder *out, const char *source)
{
    struct front front = {.source = text_of(source), .options = &(struct vpl_options){0}};
    struct tokens tokens = lexer_run(&front);
    for (const struct token *t = tokens.items; t->kind != TOKEN_END; t++) {
        bool is_declaration = t->starts_line && text_is(t->text, "connector");
        bool is_clause = t[1].kind == TOKEN_PAREN_OPEN && (text_is(t->text, "from") || text_is(t->text, "to"));
        if (!is_declaration && !is_clause) continue;
        for (const struct token *part = t; part->kind != TOKEN_END && part->kind != TOKEN_PAREN_CLOSE; part++) {
            text_append_format(out, "%.*s\n", TEXT_ARGS(part->text));
            if (is_clause && part->kind == TOKEN_STRING) break;
        }
    }
    arena_free(&front.arena);
}

static bool have_same_endpoints(const char *a, const char *b)
{
    OWNED(text_builder) first = {0}, second = {0};
    append_endpoints(&first, a);
    append_endpoints(&second, b);
    return first.length > 0 && text_equal(text_builder_view(&first), text_builder_view(&second));
}

/* True if `p`, a pipeline of another group, is probably an earlier version of the rule. */
static bool is_earlier_version(const struct deployed_pipeline *p, const struct spec_rule *rule, const char *source)
{
    if (strcmp(p->name, rule->name) != 0) return false;
    char *folder_name = input_folder_name(rule->path);
    bool has_default_group = strcmp(p->group, folder_name) == 0 || (p->is_alone && strcmp(p->group, p->name) == 0);
    free(folder_name);
    return has_default_group || have_same_endpoints(p->source, source);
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

void deployed_print_delete_command(const struct deployed_pipeline *pipeline)
{
    if (pipeline->is_alone)
        fprintf(stderr, "first run: perun delete group %s\n", pipeline->group);
    else
        fprintf(stderr, "first run: perun delete pipeline %s/%s\n", pipeline->group, pipeline->name);
}

static void print_duplicate(const struct spec_item *item, const struct spec_rule *rule,
                            const struct deployed_pipeline *p, bool is_identical)
{
    fprintf(stderr, "perun: %s: this rule already runs as pipeline %s/%s\n", rule->path, p->group, p->name);
    if (strcmp(p->name, rule->name) == 0)
        fprintf(stderr, "  To update it there, run: perun apply %s --group %s\n", rule->path, p->group);
    if (item->is_folder && strcmp(p->group, item->name) != 0 && strcmp(p->name, rule->name) == 0)
        fprintf(stderr, "  To keep updating it with its folder, put the file in a folder named %s\n", p->group);
    fprintf(stderr, "  To move it to %s/%s without its state, ", item->name, rule->name);
    if (item->is_folder && strcmp(p->group, item->name) == 0)
        fprintf(stderr, "pass --prune\n");
    else
        deployed_print_delete_command(p);
    if (!is_identical) fprintf(stderr, "  If it is a different rule, rename the file\n");
}

static bool is_duplicate(const struct deployed *deployed, const struct spec_item *item, const struct spec_rule *rule,
                         bool prunes)
{
    OWNED(text_builder) masked = {0};
    vpl_append_masked(&masked, text_of(json_text_or(rule->program, "source", "")));
    for (size_t i = 0; i < deployed->count; i++) {
        const struct deployed_pipeline *p = &deployed->items[i];
        bool is_neighbour = strcmp(p->group, item->name) == 0,
             is_identical = text_is(text_builder_view(&masked), p->source);
        if (is_neighbour && (prunes || spec_item_defines(item, p->name))) continue;
        if (!is_identical && !is_earlier_version(p, rule, text_builder_cstr(&masked))) continue;
        print_duplicate(item, rule, p, is_identical);
        return true;
    }
    return false;
}

bool deployed_has_duplicate(const struct deployed *deployed, const struct spec_item *item, bool prunes)
{
    bool has_duplicate = false;
    for (size_t i = 0; i < item->rules.count; i++) {
        const struct spec_rule *rule = &item->rules.items[i];
        if (rule->program != NULL && find(deployed, item->name, rule->name) == NULL)
            has_duplicate |= is_duplicate(deployed, item, rule, prunes);
    }
    return has_duplicate;
}
