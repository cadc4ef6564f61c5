/* Collects the programs, spec files, imports and data files under a path, and compares their versions. */
#include "cli/local/watch.h"

#include <fts.h>
#include <stdlib.h>

#include "cli/client/spec_file.h"
#include "cli/core/input.h"
#include "cli/core/yaml.h"

#define POLL_MS 300u

struct spec_search {
    const char *path;
    struct map *files;
};

static void add_program(struct map *files, const char *path)
{
    if (input_set_add(files, path)) imports_collect(path, files);
}

/* Adds the `source_file` of each pipeline in a group, or in a document with a list of groups. */
static int add_source_files(void *arg, const struct json *object)
{
    const struct spec_search *search = arg;
    for (const struct json *g = json_first(json_get(object, "groups")); g != NULL; g = json_next(g))
        (void)add_source_files(arg, g);
    for (const struct json *p = json_first(json_get(object, "pipelines")); p != NULL; p = json_next(p)) {
        if (json_get(p, "source_file") == NULL) continue;
        char *path = input_resolve_path(search->path, json_text_or(p, "source_file", ""));
        add_program(search->files, path);
        free(path);
    }
    return 0;
}

static void add_spec(struct map *files, const char *path)
{
    OWNED(text_builder) source = {0}, ignored = {0};
    if (input_set_add(files, path) && file_load(path, INPUT_BYTES_MAX, &source, &ignored) == 0 &&
        strstr(text_builder_cstr(&source), "source_file") != NULL)
        (void)!documents_each(text_builder_view(&source), add_source_files, &(struct spec_search){path, files},
                              &(struct json_error){0});
}

static uint64_t read_version(const char *path)
{
    OWNED(map) files = {0};
    FTS *tree = fts_open((char *[]){(char *)(uintptr_t)path, NULL}, FTS_PHYSICAL | FTS_COMFOLLOW | FTS_NOCHDIR, NULL);
    if (tree == NULL) return 0;
    for (FTSENT *entry; (entry = fts_read(tree)) != NULL;) {
        bool is_root = entry->fts_level == FTS_ROOTLEVEL;
        if (!is_root && entry->fts_name[0] == '.')
            (void)fts_set(tree, entry, FTS_SKIP);
        else if (entry->fts_info != FTS_F && entry->fts_info != FTS_SL)
            continue;
        else if (spec_file_has_suffix(entry->fts_path))
            add_spec(&files, entry->fts_path);
        else if (is_root || text_ends_with(text_of(entry->fts_path), ".vpl"))
            add_program(&files, entry->fts_path);
    }
    (void)fts_close(tree);
    return input_set_version(&files);
}

struct watch watch_start(const char *path)
{
    uint64_t version = read_version(path);
    return (struct watch){.path = path, .reported = version, .seen = version};
}

bool watch_has_changed(struct watch *watch, uint64_t now_ms)
{
    if (now_ms < watch->poll_at_ms) return false;
    uint64_t before = watch->seen;
    watch->poll_at_ms = now_ms + POLL_MS;
    watch->seen = read_version(watch->path);
    if (watch->seen != before || watch->seen == watch->reported) return false;
    watch->reported = watch->seen;
    return true;
}

bool watch_is_settled(const struct watch *watch)
{
    return watch->seen == watch->reported;
}
