/* Converts spec files to API request bodies, and maps diagnostics back to the files. */
#include "cli/client/spec_file.h"

#include <stdlib.h>

#include "cli/client/table_files.h"
#include "cli/client/warnings.h"
#include "cli/core/input.h"
#include "cli/core/variables.h"
#include "cli/core/yaml.h"
#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/model/shared_files.h"

static struct spec_item *insert_item(struct spec_items *items, struct spec_item item)
{
    items->items = mem_realloc_array(items->items, items->count + 1, sizeof *items->items);
    size_t at = items->count++;
    /* A connector is inserted after the existing connectors and before the first group. */
    for (; item.is_connector && at > 0 && !items->items[at - 1].is_connector; at--)
        items->items[at] = items->items[at - 1];
    items->items[at] = item;
    return &items->items[at];
}

struct spec_item *spec_items_add(struct spec_items *items, bool is_connector, const char *name, const char *path)
{
    return insert_item(
        items, (struct spec_item){.is_connector = is_connector, .name = mem_strdup(name), .path = mem_strdup(path)});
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
static int put_pipeline(struct json_writer *w, const struct json *pipeline, const char *spec_path, struct part *part)
{
    const char *file = json_text_or(pipeline, "source_file", NULL);
    const struct json *files = json_get(pipeline, "files");
    int rc;
    json_begin_object(w);
    for (const struct json *field = json_first(pipeline); field != NULL; field = json_next(field))
        if (strcmp(json_key(field), "source_file") != 0 && strcmp(json_key(field), "files") != 0)
            json_field_value(w, json_key(field), field);
    if (file != NULL) {
        free(part->path);
        part->path = input_resolve_path(spec_path, file);
        rc = put_program(w, part->path, files, &part->map);
        if (rc != 0) fprintf(stderr, "perun: %s: cannot read the source_file of pipeline %s\n", spec_path, part->name);
    } else {
        rc = table_files_write(w, text_of(json_text_or(pipeline, "source", "")), spec_path, files);
    }
    json_end_object(w);
    return rc;
}

/* Adds the part of a listed pipeline, and writes its spec. */
static int add_pipeline(struct json_writer *w, const struct json *pipeline, struct spec_item *item)
{
    OWNED(text_builder) spec = {0};
    OWNED(capture) capture = {0};
    struct json_writer inner = json_writer_of(&spec);
    const char *name = json_text_or(pipeline, "name", "");
    int rc = 0;
    if (item->is_merged && spec_item_defines(item, name)) {
        fprintf(stderr, "perun: %s: group %s has two pipelines named '%s'\n", item->path, item->name, name);
        return ERR_EXISTS;
    }
    struct part *part = parts_add(&item->parts, PART_LISTED, name, item->path);
    capture_begin(&capture, NULL);
    if (json_is(pipeline, JSON_OBJECT))
        rc = put_pipeline(&inner, pipeline, item->path, part);
    else
        json_put_value(&inner, pipeline);
    const char *error = capture_end_and_print(&capture);
    json_put_raw(w, text_builder_view(&spec));
    if (rc == 0) return json_parse_trusted(&part->content, text_builder_view(&spec));
    part_settle(part, PART_REJECTED, error);
    return item->is_merged ? 0 : rc;
}

/* The content of the settings has only the names of the pipelines, which are parts of their own. */
static int add_group(struct spec_items *items, const struct json *group, const char *path, bool is_merged)
{
    OWNED(text_builder) body = {0}, settings = {0};
    struct json_writer w = json_writer_of(&body), s = json_writer_of(&settings);
    struct spec_item *item = spec_items_add(items, false, json_text_or(group, "name", ""), path);
    int rc = 0;
    item->is_merged = is_merged && item->name[0] != '\0' && json_count(json_get(group, "pipelines")) > 0 &&
                      json_is(json_get(group, "pipelines"), JSON_ARRAY);
    (void)parts_add(&item->parts, PART_SETTINGS, item->name, path);
    json_begin_object(&w);
    json_begin_array(&s);
    for (const struct json *field = json_first(group); field != NULL && rc == 0; field = json_next(field)) {
        json_put_cstr(&s, json_key(field));
        if (strcmp(json_key(field), "pipelines") != 0 || !json_is(field, JSON_ARRAY)) {
            json_field_value(&w, json_key(field), field);
            json_put_value(&s, field);
            continue;
        }
        json_field_array(&w, "pipelines");
        for (const struct json *p = json_first(field); p != NULL && rc == 0; p = json_next(p)) {
            json_put_cstr(&s, json_text_or(p, "name", ""));
            rc = add_pipeline(&w, p, item);
        }
        json_end_array(&w);
    }
    json_end_object(&w);
    json_end_array(&s);
    if (rc == 0) rc = json_parse_trusted(&item->spec, text_builder_view(&body));
    if (rc == 0) rc = json_parse_trusted(&item->parts.items[0].content, text_builder_view(&settings));
    item->body = text_builder_take(&body);
    return rc;
}

/* Adds a group whose spec may have the shared form, as in an export. */
static int add_any_group(struct spec_items *items, const struct json *group, const char *path, bool is_merged)
{
    OWNED(text_builder) request = {0}, why = {0}, plain = {0};
    struct json *expanded = NULL;
    if (json_get(group, "shared_files") == NULL) return add_group(items, group, path, is_merged);
    if (shared_files_fit(&request, group, &why).loaded_bytes > LIMIT_GROUP_LOADED_BYTES_MAX) {
        fprintf(stderr, "perun: %s: %s\n", path, why.data);
        return ERR_TOO_BIG;
    }
    shared_files_write_plain(&(struct json_writer){.out = &plain}, group);
    int rc = json_parse_trusted(&expanded, text_builder_view(&plain));
    if (rc == 0) rc = add_group(items, expanded, path, is_merged);
    json_free(expanded);
    return rc;
}

static int add_connector(struct spec_items *items, const struct json *connector, const char *path)
{
    struct text_builder body = {0};
    struct json_writer w = json_writer_of(&body);
    struct spec_item *item = spec_items_add(items, true, json_text_or(connector, "name", ""), path);
    json_put_value(&w, connector);
    item->body = text_builder_take(&body);
    return json_parse(&parts_add(&item->parts, PART_CONNECTOR, item->name, path)->content, text_of(item->body),
                      &(struct json_error){0});
}

#define EXPECTED_FORMAT \
    "expected a group, {\"name\":\"g\",\"pipelines\":[]}, or lists of connectors and groups, " \
    "{\"connectors\":[],\"groups\":[]}"

static bool is_list(const struct json *value)
{
    return value == NULL || json_is(value, JSON_ARRAY);
}

struct file {
    struct spec_items items;
    const char *path;
    bool is_merged;
};

static int add_document(void *arg, const struct json *root)
{
    struct file *file = arg;
    const struct json *connectors = json_get(root, "connectors"), *groups = json_get(root, "groups");
    bool is_group = json_get(root, "name") != NULL || json_get(root, "pipelines") != NULL;
    if (connectors == NULL && groups == NULL && is_group)
        return add_any_group(&file->items, root, file->path, file->is_merged);
    if ((connectors == NULL && groups == NULL) || !is_list(connectors) || !is_list(groups)) {
        fprintf(stderr, "perun: %s%s: " EXPECTED_FORMAT "\n", file->path, json_is(root, JSON_OBJECT) ? "" : ":1:1");
        return ERR_TYPE;
    }
    int rc = 0;
    for (const struct json *c = json_first(connectors); c != NULL && rc == 0; c = json_next(c))
        rc = add_connector(&file->items, c, file->path);
    for (const struct json *g = json_first(groups); g != NULL && rc == 0; g = json_next(g))
        rc = add_any_group(&file->items, g, file->path, file->is_merged);
    return rc;
}

int spec_file_read(struct spec_items *items, const char *path, bool is_merged)
{
    OWNED(text_builder) source = {0}, why = {0};
    struct file file = {.path = path, .is_merged = is_merged};
    int rc = input_read_bytes(path, INPUT_BYTES_MAX, &source);
    if (rc == 0) rc = variables_each_document(text_builder_view(&source), path, add_document, &file, &why);
    if (why.length > 0) fprintf(stderr, "perun: %s\n", why.data);
    for (size_t i = 0; i < file.items.count && rc == 0; i++) (void)insert_item(items, file.items.items[i]);
    if (rc == 0) file.items.count = 0;
    spec_items_free(&file.items);
    return rc;
}

bool spec_file_has_suffix(const char *path)
{
    return input_has_extension(path, ".json") || input_has_extension(path, ".yaml") ||
           input_has_extension(path, ".yml");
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

void spec_rule_read(struct part *out, const char *path)
{
    OWNED(text_builder) program = {0};
    OWNED(capture) capture = {0};
    struct json_writer w = json_writer_of(&program);
    struct json_error why = {0};
    *out = (struct part){.kind = PART_RULE, .name = spec_rule_name(path), .path = mem_strdup(path)};
    capture_begin(&capture, NULL);
    json_begin_object(&w);
    int rc = put_program(&w, path, NULL, &out->map);
    json_end_object(&w);
    const char *error = capture_end_and_print(&capture);
    if (rc != 0)
        part_settle(out, PART_REJECTED, error);
    else if (json_parse(&out->content, text_builder_view(&program), &why) != 0)
        part_fail(out, PART_REJECTED, "the program must be UTF-8 text: %s", why.message);
}

/* ---- Items ---- */

struct spec_item *spec_items_find_group(const struct spec_items *items, const char *name)
{
    for (size_t i = 0; i < items->count; i++)
        if (!items->items[i].is_connector && strcmp(items->items[i].name, name) == 0) return &items->items[i];
    return NULL;
}

bool spec_item_defines(const struct spec_item *item, const char *pipeline)
{
    const struct part *part = parts_find_pipeline(&item->parts, text_of(pipeline));
    return part != NULL && part_is_program(part);
}

bool spec_items_reject_namesakes(const struct spec_items *items)
{
    struct map by_name[2] = {0}; /* Items by name. Index 0 holds groups, and index 1 holds connectors. */
    bool is_unique = true;
    for (size_t i = 0; i < items->count; i++) {
        OWNED(text_builder) error = {0};
        struct spec_item *item = &items->items[i];
        const struct spec_item *other = map_put_cstr(&by_name[item->is_connector], item->name, item);
        if (other == NULL || item->name[0] == '\0') continue;
        text_append_format(&error, "%s: %s %s is already defined in %s; rename one of them", item->path,
                           item->is_connector ? "connector" : "group", item->name,
                           strcmp(other->path, item->path) == 0 ? "this file" : other->path);
        fprintf(stderr, "perun: %s\n", error.data);
        parts_settle(&item->parts, PART_REJECTED, error.data);
        parts_settle(&other->parts, PART_REJECTED, error.data);
        is_unique = false;
    }
    map_free(&by_name[0]);
    map_free(&by_name[1]);
    return is_unique;
}

bool spec_items_have_failed(const struct spec_items *items)
{
    bool has_failed = items->failed_files.count > 0;
    for (size_t i = 0; i < items->count; i++) has_failed |= parts_have_failed(&items->items[i].parts);
    return has_failed;
}

/* Returns NULL unless the cluster has compiled the program of a .vpl file. */
static const char *source_path(const struct spec_item *item, const char *pipeline, unsigned *line)
{
    const struct part *part = pipeline == NULL ? NULL : parts_find_pipeline(&item->parts, text_of(pipeline));
    if (part == NULL || part->map.count == 0) return NULL;
    bool is_sent = part_is_included(part) || part->status == PART_STORED || part->is_deployed;
    return is_sent ? source_map_locate(&part->map, line) : NULL;
}

/* Distinguishes equal warnings in one program without using their lines. */
static unsigned count_earlier_copies(const struct json *diagnostics, const struct json *d)
{
    unsigned count = 0;
    for (const struct json *other = json_first(diagnostics); other != d; other = json_next(other))
        count += strcmp(json_text_or(other, "message", ""), json_text_or(d, "message", "")) == 0 &&
                 strcmp(json_text_or(other, "pipeline", ""), json_text_or(d, "pipeline", "")) == 0;
    return count;
}

/* True for a note that is about a broker, so that every rule of that broker gets the same one. */
static bool is_repeated_broker_note(const struct json *d)
{
    const char *message = json_text_or(d, "message", "");
    return text_starts_with(text_of(message), "exactly-once delivery is not verified") &&
           !warnings_is_new("%s", message);
}

void spec_item_print_diagnostics(const struct spec_item *item, const struct json *diagnostics, const char *pipeline)
{
    for (const struct json *d = json_first(diagnostics); d != NULL; d = json_next(d)) {
        const char *pipeline_name = json_text_or(d, "pipeline", pipeline);
        unsigned line = (unsigned)json_u64_or(d, "line", 0), column = (unsigned)json_u64_or(d, "column", 0);
        const char *path = source_path(item, pipeline_name, &line);
        bool is_error = strcmp(json_text_or(d, "severity", ""), "error") == 0;
        /* The warnings of a rule's neighbours do not concern the user's files. */
        if (path == NULL && !is_error && item->spec == NULL && item->has_rules) continue;
        if (is_repeated_broker_note(d)) continue;
        if (!is_error && !warnings_is_new("%s %s %s %u", path != NULL ? path : item->name,
                                          path != NULL || pipeline_name == NULL ? "" : pipeline_name,
                                          json_text_or(d, "message", ""), count_earlier_copies(diagnostics, d)))
            continue;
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
    if (!warnings_is_new("W036 %s", item->name)) return;
    fflush(stdout);
    fprintf(stderr,
            "%s: connector %s: warning W036: with `client: \"paho\"`, sources can lose events when a worker fails, and "
            "sinks can crash the worker (use `client: \"native\"` with an mqtt:// or mqtts:// listener)\n",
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
        parts_free(&items->items[i].parts);
        json_free(items->items[i].spec);
    }
    free(items->items);
    parts_free(&items->failed_files);
    *items = (struct spec_items){0};
}
