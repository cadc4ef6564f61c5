/* Walks a site's folder, and follows the references in its programs and spec files. */
#include "cli/site/site_files.h"

#include <fts.h>
#include <stdlib.h>
#include <sys/stat.h>

#include "cli/client/spec_file.h"
#include "cli/core/input.h"
#include "cli/core/variables.h"
#include "cli/core/yaml.h"
#include "cli/local/program_file.h"
#include "common/catalog/connector_params.h"

struct origin { /* The file that contains a reference. */
    struct site_files *files;
    const char *path;
};

static void add_path(struct site_files *files, const char *path)
{
    map_put_cstr(&files->paths, path, files);
}

static void add_data(struct site_files *files, const char *path)
{
    add_path(files, path);
    (void)input_set_add(&files->existing, path);
}

/* Returns true at the first visit of a name in a folder. A program that is linked into two folders is visited twice,
 * because its relative paths then refer to different files. */
static bool add_file(struct site_files *files, const char *path)
{
    OWNED(text_builder) key = {0};
    struct stat status = {0};
    const char *slash = strrchr(path, '/');
    char *folder = input_folder_of(path);
    bool has_folder = stat(folder, &status) == 0;
    free(folder);
    add_data(files, path);
    text_append(&key, text_slice((char *)(uint64_t[]){status.st_dev, status.st_ino}, 2 * sizeof(uint64_t)));
    text_append_cstr(&key, slash == NULL ? path : slash + 1);
    return has_folder && map_put(&files->visited, text_builder_view(&key), files) == NULL;
}

/* Returns false if the file was visited before or cannot be read. */
static bool read_new_file(struct site_files *files, const char *path, struct text_builder *out)
{
    OWNED(text_builder) ignored = {0};
    if (!add_file(files, path)) return false;
    int rc = file_load(path, INPUT_BYTES_MAX, out, &ignored);
    files->is_incomplete |= rc == ERR_IO;
    return rc == 0;
}

/* ---- Programs ---- */

static void add_program(struct site_files *files, const char *path)
{
    OWNED(text_builder) source = {0};
    if (read_new_file(files, path, &source))
        site_files_add_source(files, text_slice(text_builder_cstr(&source), source.length), path);
}

static void on_reference(void *files, enum reference kind, const char *path)
{
    switch (kind) {
    case REFERENCE_IMPORT: add_program(files, path); return;
    case REFERENCE_DATA: add_data(files, path); return;
    case REFERENCE_CREDENTIAL: add_path(files, path); return;
    }
}

void site_files_add_source(struct site_files *files, struct text source, const char *path)
{
    OWNED(program_file) file = {0};
    bool has_computed_paths = imports_each_reference(source, path, on_reference, files);
    if (!has_computed_paths || !files->lists_paths) return;
    program_file_compile(&file, path, source, &(struct vpl_options){.mode = VPL_DEPLOY}, &(struct pipeline_options){0});
    MAP_EACH (entry, &file.requested) add_path(files, entry->key);
}

/* ---- Spec files ---- */

/* Searches a document, a list, a group, a pipeline or a connector. */
static int add_fields(void *arg, const struct json *parent)
{
    const struct origin *spec = arg;
    struct text value;
    for (const struct json *field = json_first(parent); field != NULL; field = json_next(field)) {
        struct text key = json_is(parent, JSON_OBJECT) ? text_of(json_key(field)) : TEXT("");
        if (json_as_text(field, &value) != 0) {
            (void)add_fields(arg, field);
        } else if (text_is(key, "source_file")) {
            char *path = input_resolve_path(spec->path, value.data);
            add_program(spec->files, path);
            free(path);
        } else if (text_is(key, "source")) {
            site_files_add_source(spec->files, value, spec->path);
        } else if (connector_param_is_file(key)) {
            add_path(spec->files, value.data);
        }
    }
    return 0;
}

static void add_spec(struct site_files *files, const char *path)
{
    OWNED(text_builder) source = {0}, ignored = {0};
    struct origin origin = {files, path};
    if (!read_new_file(files, path, &source)) return;
    if (!files->lists_paths && !documents_may_contain(&source, "source_file")) return;
    int rc = variables_each_document(text_builder_view(&source), path, add_fields, &origin, &ignored);
    files->is_incomplete |= rc != 0;
    /* An unset variable does not hide the other references. */
    if (rc == ERR_REFUSED)
        rc = documents_each(text_builder_view(&source), add_fields, &origin, &(struct json_error){0});
    (void)rc;
}

/* ---- Folders ---- */

void site_files_add(struct site_files *files, const char *path)
{
    FTS *tree = fts_open((char *[]){(char *)(uintptr_t)path, NULL}, FTS_PHYSICAL | FTS_COMFOLLOW | FTS_NOCHDIR, NULL);
    files->is_incomplete |= tree == NULL;
    if (tree == NULL) return;
    for (FTSENT *entry; (entry = fts_read(tree)) != NULL;) {
        bool is_root = entry->fts_level == FTS_ROOTLEVEL;
        if (!is_root && entry->fts_name[0] == '.')
            (void)fts_set(tree, entry, FTS_SKIP);
        else if (entry->fts_info == FTS_DNR || entry->fts_info == FTS_ERR)
            files->is_incomplete = true;
        else if (entry->fts_info == FTS_D || entry->fts_info == FTS_DP)
            add_path(files, entry->fts_path);
        else if (spec_file_has_suffix(entry->fts_path))
            add_spec(files, entry->fts_path);
        else if (is_root || input_has_extension(entry->fts_path, ".vpl"))
            add_program(files, entry->fts_path);
    }
    (void)fts_close(tree);
}

void site_files_free(struct site_files *files)
{
    map_free(&files->existing);
    map_free(&files->paths);
    map_free(&files->visited);
}
