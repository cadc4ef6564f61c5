/* Converts spec files to API request bodies, and maps diagnostics back to the files. */
#include "cli/client/spec_file.h"

#include <stdlib.h>

#include "cli/client/table_files.h"
#include "cli/core/input.h"
#include "cli/core/yaml.h"
#include "common/base/mem.h"

struct spec_item *spec_items_add(struct spec_items *items, bool is_connector, const char *name, const char *path)
{
    items->items = mem_realloc_array(items->items, items->count + 1, sizeof *items->items);
    size_t at = items->count++;
    if (is_connector) { /* Insert after the existing connectors and before the first group. */
        while (at > 0 && !items->items[at - 1].is_connector) {
            items->items[at] = items->items[at - 1];
            at--;
        }
    }
    items->items[at] =
        (struct spec_item){.is_connector = is_connector, .name = mem_strdup(name), .path = mem_strdup(path)};
    return &items->items[at];
}

static struct source_map *add_source(struct spec_item *item, const char *pipeline)
{
    item->sources.items = mem_realloc_array(item->sources.items, item->sources.count + 1, sizeof *item->sources.items);
    item->sources.items[item->sources.count] = (struct spec_source){.pipeline = mem_strdup(pipeline)};
    return &item->sources.items[item->sources.count++].map;
}

/* Writes the fields `source` and `files` for the program in `path`. `files` are those of a spec file, or NULL. */
static int put_program(struct json_writer *w, const char *path, const struct json *files, struct source_map *map)
{
    OWNED(text_builder) source = {0};
    int rc = input_check_regular(path);
    if (rc == 0) rc = imports_read(path, &source, map);
    if (rc != 0) return rc;
    json_field_text(w, "source", text_builder_view(&source));
    return table_files_write(w, text_builder_view(&source), path, files);
}

/* Writes a pipeline spec, replacing `source_file` with a `source` field that holds the file's contents. The file name
 * is relative to the spec file. */
static int put_pipeline(struct json_writer *w, const struct json *pipeline, struct spec_item *item)
{
    const char *path = item->path;
    const char *file = json_text_or(pipeline, "source_file", NULL);
    json_begin_object(w);
    for (const struct json *field = json_first(pipeline); field != NULL; field = json_next(field))
        if (strcmp(json_key(field), "source_file") != 0 && strcmp(json_key(field), "files") != 0)
            json_field_value(w, json_key(field), field);
    int rc = 0;
    if (file != NULL) {
        char *resolved = input_resolve_path(path, file);
        rc =
            put_program(w, resolved, json_get(pipeline, "files"), add_source(item, json_text_or(pipeline, "name", "")));
        if (rc != 0)
            fprintf(stderr, "perun: %s: cannot read the source_file of pipeline %s\n", path,
                    json_text_or(pipeline, "name", "?"));
        free(resolved);
    } else {
        rc = table_files_write(w, text_of(json_text_or(pipeline, "source", "")), path, json_get(pipeline, "files"));
    }
    json_end_object(w);
    return rc;
}

static int add_group(struct spec_items *items, const struct json *group, const char *path)
{
    OWNED(text_builder) body = {0};
    struct json_writer w = json_writer_of(&body);
    struct spec_item *item = spec_items_add(items, false, json_text_or(group, "name", ""), path);
    int rc = 0;
    json_begin_object(&w);
    for (const struct json *field = json_first(group); field != NULL && rc == 0; field = json_next(field)) {
        if (strcmp(json_key(field), "pipelines") != 0 || !json_is(field, JSON_ARRAY)) {
            json_field_value(&w, json_key(field), field);
            continue;
        }
        json_field_array(&w, "pipelines");
        for (const struct json *p = json_first(field); p != NULL && rc == 0; p = json_next(p)) {
            if (json_is(p, JSON_OBJECT))
                rc = put_pipeline(&w, p, item);
            else
                json_put_value(&w, p);
        }
        json_end_array(&w);
    }
    json_end_object(&w);
    if (rc == 0) rc = json_parse_trusted(&item->spec, text_builder_view(&body));
    item->body = text_builder_take(&body);
    return rc;
}

static void add_connector(struct spec_items *items, const struct json *connector, const char *path)
{
    struct text_builder body = {0};
    struct json_writer w = json_writer_of(&body);
    json_put_value(&w, connector);
    spec_items_add(items, true, json_text_or(connector, "name", ""), path)->body = text_builder_take(&body);
}

#define EXPECTED_FORMAT \
    "expected a group, {\"name\":\"g\",\"pipelines\":[]}, or lists of connectors and groups, " \
    "{\"connectors\":[],\"groups\":[]}"

static bool is_list(const struct json *value)
{
    return value == NULL || json_is(value, JSON_ARRAY);
}

static int add_root(struct spec_items *items, const struct json *root, const char *path)
{
    const struct json *connectors = json_get(root, "connectors"), *groups = json_get(root, "groups");
    bool is_group = json_get(root, "name") != NULL || json_get(root, "pipelines") != NULL;
    if (connectors == NULL && groups == NULL && is_group) return add_group(items, root, path);
    if ((connectors == NULL && groups == NULL) || !is_list(connectors) || !is_list(groups)) {
        fprintf(stderr, "perun: %s: " EXPECTED_FORMAT "\n", path);
        return ERR_TYPE;
    }
    for (const struct json *c = json_first(connectors); c != NULL; c = json_next(c)) add_connector(items, c, path);
    int rc = 0;
    for (const struct json *g = json_first(groups); g != NULL && rc == 0; g = json_next(g))
        rc = add_group(items, g, path);
    return rc;
}

struct file {
    struct spec_items *items;
    const char *path;
};

static int add_document(void *arg, const struct json *root)
{
    const struct file *file = arg;
    if (json_is(root, JSON_OBJECT)) return add_root(file->items, root, file->path);
    fprintf(stderr, "perun: %s:1:1: " EXPECTED_FORMAT "\n", file->path);
    return ERR_TYPE;
}

int spec_file_read(struct spec_items *items, const char *path)
{
    OWNED(text_builder) source = {0};
    struct json_error why = {0};
    struct file file = {items, path};
    int rc = input_read(path, INPUT_BYTES_MAX, &source);
    if (rc != 0) return rc;
    rc = documents_each(text_builder_view(&source), add_document, &file, &why);
    if (why.message != NULL) fprintf(stderr, "perun: %s:%u:%u: %s\n", path, why.line, why.column, why.message);
    return rc;
}

bool spec_file_has_suffix(const char *path)
{
    const char *end = strrchr(path, '.');
    return end != NULL && (strcmp(end, ".json") == 0 || strcmp(end, ".yaml") == 0 || strcmp(end, ".yml") == 0);
}

struct use_search {
    const char *path, *program;
    void (*visit)(void *arg, const char *group, const char *pipeline);
    void *arg;
};

/* Searches a group, or a document with a list of groups. */
static int search_uses(void *arg, const struct json *object)
{
    const struct use_search *search = arg;
    for (const struct json *g = json_first(json_get(object, "groups")); g != NULL; g = json_next(g))
        (void)search_uses(arg, g);
    for (const struct json *p = json_first(json_get(object, "pipelines")); p != NULL; p = json_next(p)) {
        char *resolved = input_resolve_path(search->path, json_text_or(p, "source_file", ""));
        if (input_is_same_file(resolved, search->program))
            search->visit(search->arg, json_text_or(object, "name", ""), json_text_or(p, "name", ""));
        free(resolved);
    }
    return 0;
}

void spec_file_each_use(const char *path, const char *program,
                        void (*visit)(void *arg, const char *group, const char *pipeline), void *arg)
{
    OWNED(text_builder) source = {0}, why = {0};
    struct use_search search = {path, program, visit, arg};
    int rc = file_load(path, INPUT_BYTES_MAX, &source, &why);
    if (rc == 0) rc = documents_each(text_builder_view(&source), search_uses, &search, &(struct json_error){0});
    (void)rc;
}

/* ---- Rules ---- */

char *spec_rule_name(const char *path)
{
    const char *slash = strrchr(path, '/'), *file = slash == NULL ? path : slash + 1;
    return mem_strndup(file, strlen(file) - strlen(".vpl"));
}

void spec_rule_read(struct spec_rule *out, const char *path)
{
    OWNED(text_builder) program = {0};
    struct json_writer w = json_writer_of(&program);
    struct json_error why = {0};
    *out = (struct spec_rule){.name = spec_rule_name(path), .path = mem_strdup(path)};
    json_begin_object(&w);
    if (put_program(&w, path, NULL, &out->map) != 0) return;
    json_end_object(&w);
    if (json_parse(&out->program, text_builder_view(&program), &why) != 0)
        fprintf(stderr, "perun: %s: the program must be UTF-8 text: %s\n", path, why.message);
}

void spec_rule_fail(struct spec_rule *rule)
{
    json_free(rule->program);
    rule->program = NULL;
}

void spec_rule_free(struct spec_rule *rule)
{
    json_free(rule->program);
    source_map_free(&rule->map);
    free(rule->name);
    free(rule->path);
}

/* ---- Items ---- */

struct spec_rule *spec_item_rule(const struct spec_item *item, const char *pipeline)
{
    for (size_t i = 0; i < item->rules.count; i++)
        if (text_is(text_of(pipeline), item->rules.items[i].name)) return &item->rules.items[i];
    return NULL;
}

bool spec_item_defines(const struct spec_item *item, const char *pipeline)
{
    return spec_item_rule(item, pipeline) != NULL || spec_find_pipeline(item->spec, text_of(pipeline)) != NULL;
}

bool spec_items_are_unique(const struct spec_items *items)
{
    struct map by_name[2] = {0}; /* Items by name. Index 0 holds groups, and index 1 holds connectors. */
    bool is_unique = true;
    for (size_t i = 0; i < items->count; i++) {
        struct spec_item *item = &items->items[i];
        const struct spec_item *other = map_put_cstr(&by_name[item->is_connector], item->name, item);
        if (other == NULL || item->name[0] == '\0') continue;
        fprintf(stderr, "perun: %s: %s %s is already defined in %s; rename one of them\n", item->path,
                item->is_connector ? "connector" : "group", item->name,
                strcmp(other->path, item->path) == 0 ? "this file" : other->path);
        is_unique = false;
    }
    map_free(&by_name[0]);
    map_free(&by_name[1]);
    return is_unique;
}

static const char *source_path(const struct spec_item *item, const char *pipeline, unsigned *line)
{
    const struct spec_rule *rule = spec_item_rule(item, pipeline);
    if (rule != NULL && rule->program != NULL) return source_map_locate(&rule->map, line);
    for (size_t i = 0; pipeline != NULL && i < item->sources.count; i++)
        if (strcmp(item->sources.items[i].pipeline, pipeline) == 0)
            return source_map_locate(&item->sources.items[i].map, line);
    return NULL;
}

void spec_item_print_diagnostics(const struct spec_item *item, const struct json *diagnostics, const char *pipeline)
{
    for (const struct json *d = json_first(diagnostics); d != NULL; d = json_next(d)) {
        const char *pipeline_name = json_text_or(d, "pipeline", pipeline);
        unsigned line = (unsigned)json_u64_or(d, "line", 0), column = (unsigned)json_u64_or(d, "column", 0);
        const char *path = source_path(item, pipeline_name, &line);
        bool is_error = strcmp(json_text_or(d, "severity", ""), "error") == 0;
        /* The warnings of a rule's neighbours do not concern the user's files. */
        if (path == NULL && !is_error && item->spec == NULL && item->rules.count > 0) continue;
        if (path != NULL)
            fprintf(stderr, "%s:%u:%u: ", path, line, column);
        else if (pipeline_name != NULL)
            fprintf(stderr, "%s: group %s, source of %s:%u:%u: ", item->path, item->name, pipeline_name, line, column);
        /* Omit the position, because it refers to the request body and not to the file. */
        else
            fprintf(stderr, "%s: group %s: ", item->path, item->name);
        client_print_diagnostic(stderr, d);
    }
}

void spec_item_warn_of_loss(const struct spec_item *item, const struct json *connector)
{
    if (strcmp(json_text_or(json_get(connector, "params"), "client", ""), "paho") != 0) return;
    fflush(stdout);
    fprintf(stderr,
            "%s: connector %s: warning W036: with `client: \"paho\"`, pipelines that read from this connector "
            "can lose events when a worker fails (use `client: \"native\"` with an mqtt:// or mqtts:// listener)\n",
            item->path, item->name);
}

void spec_item_print_error(const struct client *client, const struct spec_item *item,
                           const struct client_response *response)
{
    OWNED(text_builder) context = {0};
    text_append_format(&context, "%s: %s %s", item->path, item->is_connector ? "connector" : "group",
                       item->name[0] == '\0' ? "without a name" : item->name);
    client_print_error(client, response, text_builder_cstr(&context));
    spec_item_print_diagnostics(item, json_get(response->json, "diagnostics"),
                                json_text_or(response->json, "pipeline", NULL));
}

void spec_items_free(struct spec_items *items)
{
    for (size_t i = 0; i < items->count; i++) {
        free(items->items[i].name);
        free(items->items[i].body);
        free(items->items[i].path);
        for (size_t k = 0; k < items->items[i].sources.count; k++) {
            free(items->items[i].sources.items[k].pipeline);
            source_map_free(&items->items[i].sources.items[k].map);
        }
        free(items->items[i].sources.items);
        for (size_t k = 0; k < items->items[i].rules.count; k++) spec_rule_free(&items->items[i].rules.items[k]);
        free(items->items[i].rules.items);
        json_free(items->items[i].spec);
    }
    free(items->items);
    *items = (struct spec_items){0};
}
