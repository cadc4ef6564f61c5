/* Converts spec files to API request bodies, and maps diagnostics back to the files. */
#include "cli/client/spec_file.h"

#include <dirent.h>
#include <errno.h>
#include <stdlib.h>
#include <sys/stat.h>

#include "cli/client/table_files.h"
#include "cli/core/input.h"
#include "cli/core/yaml.h"
#include "common/base/mem.h"
#include "common/wire/program_spec.h"

static struct spec_item *add_item(struct spec_items *items, bool is_connector, const struct json *object, char *body,
                                  const char *path)
{
    items->items = mem_realloc_array(items->items, items->count + 1, sizeof *items->items);
    size_t at = items->count++;
    if (is_connector) { /* Insert after the existing connectors and before the first group. */
        while (at > 0 && !items->items[at - 1].is_connector) {
            items->items[at] = items->items[at - 1];
            at--;
        }
    }
    items->items[at] = (struct spec_item){.is_connector = is_connector,
                                          .name = mem_strdup(json_text_or(object, "name", "")),
                                          .body = body,
                                          .path = mem_strdup(path)};
    return &items->items[at];
}

static struct source_map *add_source(struct spec_item *item, const char *pipeline)
{
    item->sources.items = mem_realloc_array(item->sources.items, item->sources.count + 1, sizeof *item->sources.items);
    item->sources.items[item->sources.count] = (struct spec_source){.pipeline = mem_strdup(pipeline)};
    return &item->sources.items[item->sources.count++].map;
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
        OWNED(text_builder) source = {0};
        rc = input_check_regular(resolved);
        if (rc == 0) rc = imports_read(resolved, &source, add_source(item, json_text_or(pipeline, "name", "")));
        if (rc != 0 && strcmp(resolved, path) != 0)
            fprintf(stderr, "perun: %s: cannot read the source_file of pipeline %s\n", path,
                    json_text_or(pipeline, "name", "?"));
        if (rc == 0) json_field_text(w, "source", text_builder_view(&source));
        if (rc == 0) rc = table_files_write(w, text_builder_view(&source), resolved, json_get(pipeline, "files"));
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
    struct spec_item *item = add_item(items, false, group, NULL, path);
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
    item->body = text_builder_take(&body);
    return rc;
}

static void add_connector(struct spec_items *items, const struct json *connector, const char *path)
{
    struct text_builder body = {0};
    struct json_writer w = json_writer_of(&body);
    json_put_value(&w, connector);
    (void)add_item(items, true, connector, text_builder_take(&body), path);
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

static int read_file(struct spec_items *items, const char *path)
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

static int read_program(struct spec_items *items, const char *path)
{
    OWNED(text_builder) spec = {0};
    struct json_writer w = json_writer_of(&spec);
    const char *slash = strrchr(path, '/'), *file = slash == NULL ? path : slash + 1;
    struct text name = text_slice(file, strlen(file) - strlen(".vpl"));
    json_begin_object(&w);
    json_field_text(&w, "name", name);
    json_field_array(&w, "pipelines");
    json_begin_object(&w);
    json_field_text(&w, "name", name);
    json_field_cstr(&w, "source_file", file);
    json_end_object(&w);
    json_end_array(&w);
    json_end_object(&w);
    int rc =
        documents_each(text_builder_view(&spec), add_document, &(struct file){items, path}, &(struct json_error){0});
    if (rc == 0) items->items[items->count - 1].is_program = true;
    return rc;
}

int spec_item_keep_settings(struct spec_item *item, struct client *client)
{
    OWNED(client_response) group = {0}, version = {0};
    OWNED(text_builder) body = {0};
    struct json *wanted = NULL;
    int exit_code = client_get_group(client, item->name, &group, &version);
    if (exit_code != EXIT_OK || version.status != 200) return exit_code;
    if (json_parse(&wanted, text_of(item->body), &(struct json_error){0}) != 0)
        return EXIT_OK; /* The API rejects it. */
    const struct json *pipeline = json_first(json_get(wanted, "pipelines")), *stored = json_get(version.json, "spec");
    int rc = program_spec_write(&body, &(struct program_spec){.name = item->name,
                                                              .source = text_of(json_text_or(pipeline, "source", "")),
                                                              .stored = stored,
                                                              .replaces_files = true,
                                                              .files = json_get(pipeline, "files")});
    json_free(wanted);
    if (rc != 0) {
        fprintf(stderr, "perun: %s: group %s " PROGRAM_SPEC_AMBIGUOUS "\n", item->path, item->name);
        return EXIT_FAILED;
    }
    mem_replace(&item->body, text_builder_cstr(&body));
    mem_replace(&item->sources.items[0].pipeline, json_text_or(json_first(json_get(stored, "pipelines")), "name", ""));
    return EXIT_OK;
}

static bool is_spec(const char *path)
{
    const char *end = strrchr(path, '.');
    return end != NULL && (strcmp(end, ".json") == 0 || strcmp(end, ".yaml") == 0 || strcmp(end, ".yml") == 0);
}

static int is_visible(const struct dirent *entry)
{
    return entry->d_name[0] != '.';
}

/* Reads the spec files in a directory and its subdirectories, and counts them in *files. */
static int read_directory(struct spec_items *items, const char *path, size_t *files)
{
    struct dirent **names;
    int count = scandir(path, &names, is_visible, alphasort), rc = 0;
    if (count < 0) fprintf(stderr, "perun: %s: %s\n", path, strerror(errno));
    for (int i = 0; i < count; i++) {
        OWNED(text_builder) full_path = {0};
        struct stat info;
        text_append_format(&full_path, "%s/%s", path, names[i]->d_name);
        const char *entry = text_builder_cstr(&full_path);
        /* Do not follow symbolic links, which could form a cycle. */
        bool is_directory = lstat(entry, &info) == 0 && S_ISDIR(info.st_mode);
        if (rc == 0 && is_directory)
            rc = read_directory(items, entry, files);
        else if (rc == 0 && is_spec(entry) && ++*files > 0)
            rc = read_file(items, entry);
        free(names[i]);
    }
    if (count >= 0) free(names);
    return count < 0 ? ERR_IO : rc;
}

int spec_file_read(struct spec_items *items, const char *path)
{
    struct stat info;
    size_t files = 0;
    if (text_ends_with(text_of(path), ".vpl")) return read_program(items, path);
    if (stat(path, &info) != 0 || !S_ISDIR(info.st_mode)) return read_file(items, path);
    int rc = read_directory(items, path, &files);
    if (rc == 0 && files == 0)
        fprintf(
            stderr,
            "perun: %s: the directory contains no .json, .yaml or .yml files; pass each .vpl file with its own -f\n",
            path);
    return rc == 0 && files == 0 ? ERR_NOT_FOUND : rc;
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
    for (size_t i = 0; pipeline != NULL && i < item->sources.count; i++)
        if (strcmp(item->sources.items[i].pipeline, pipeline) == 0)
            return source_map_locate(&item->sources.items[i].map, line);
    return NULL;
}

const struct json *spec_find_pipeline(const struct json *spec, struct text name)
{
    for (const struct json *pipeline = json_first(json_get(spec, "pipelines")); pipeline != NULL;
         pipeline = json_next(pipeline))
        if (text_is(name, json_text_or(pipeline, "name", ""))) return pipeline;
    return NULL;
}

void spec_item_print_diagnostics(const struct spec_item *item, const struct json *diagnostics, const char *pipeline)
{
    for (const struct json *d = json_first(diagnostics); d != NULL; d = json_next(d)) {
        const char *pipeline_name = json_text_or(d, "pipeline", pipeline);
        unsigned line = (unsigned)json_u64_or(d, "line", 0), column = (unsigned)json_u64_or(d, "column", 0);
        const char *path = source_path(item, pipeline_name, &line);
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
    }
    free(items->items);
    *items = (struct spec_items){0};
}
