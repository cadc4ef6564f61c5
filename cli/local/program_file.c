/* Loads a program and its imports, and compiles them. */
#include "cli/local/program_file.h"

#include <stdio.h>

#include "cli/core/input.h"
#include "common/base/base64.h"
#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/base/tzdata.h"
#include "common/vpl/syntax/secrets.h"

/* Adds a source file and takes ownership of the contents of `source`. */
static void add_file(struct program_file *file, const char *name, struct text_builder *source)
{
    size_t length = source->length;
    if (input_has_extension(name, ".vpl")) input_convert_lone_cr(source);
    file->files = mem_realloc_array(file->files, file->files_count + 1, sizeof *file->files);
    file->files[file->files_count++] =
        (struct vpl_file){.name = mem_strdup(name), .source = text_slice(text_builder_take(source), length)};
}

static const struct vpl_file *open_import(void *self, uint32_t from, struct text path, uint32_t *number,
                                          const char **why)
{
    struct program_file *file = self;
    OWNED(text_builder) source = {0};
    char *name = mem_strndup(path.data, path.length), *resolved = input_resolve_path(file->files[from].name, name);
    for (*number = 0; *number < file->files_count && !input_is_same_file(file->files[*number].name, resolved);)
        ++*number;
    map_put_cstr(&file->requested, resolved, file);
    text_builder_clear(&file->import_error);
    *why = "standard input cannot be imported";
    bool is_loaded = *number < file->files_count, is_stdin = strcmp(resolved, "-") == 0;
    int rc = is_loaded  ? 0
             : is_stdin ? ERR_UNSUPPORTED
                        : file_load(resolved, INPUT_BYTES_MAX, &source, &file->import_error);
    if (file->import_error.length > 0) *why = text_builder_cstr(&file->import_error);
    if (rc == 0 && !is_loaded) add_file(file, resolved, &source);
    if (rc == 0) map_put(&file->opened, path, (void *)(uintptr_t)file->files[*number].source.data);
    free(name);
    free(resolved);
    return rc == 0 ? &file->files[*number] : NULL;
}

static void mark_binary(void *self, struct text path, uint32_t number)
{
    struct program_file *file = self;
    OWNED(text_builder) encoded = {0};
    base64_append(&encoded, bytes_of(file->files[number].source.data, file->files[number].source.length));
    map_put(&file->opened, path, arena_strndup(&file->arena, text_builder_cstr(&encoded), encoded.length));
}

static void compile(struct program_file *out, const struct vpl_options *vpl, const struct pipeline_options *options)
{
    struct vpl_options with_files = *vpl;
    out->imports = (struct vpl_files){.self = out, .open = open_import, .mark_binary = mark_binary};
    with_files.zones = &tzdata;
    with_files.files = &out->imports;
    if (vpl_compile(&out->program, out->files[0].source, &with_files, &out->diagnostics) != 0) return;
    if (pipeline_create(&out->pipeline, out->program, options, &out->diagnostics) != 0)
        /* Creating the pipeline evaluates the globals, which can add diagnostics. */
        diag_list_finish(&out->diagnostics, LIMIT_VPL_DIAGNOSTICS_MAX);
}

void program_file_compile(struct program_file *out, const char *name, struct text source, const struct vpl_options *vpl,
                          const struct pipeline_options *options)
{
    struct text_builder copy = {0};
    text_append(&copy, source);
    *out = (struct program_file){0};
    add_file(out, name, &copy);
    compile(out, vpl, options);
}

bool program_file_load(struct program_file *out, const char *path, const struct vpl_options *vpl,
                       const struct pipeline_options *options)
{
    OWNED(text_builder) source = {0};
    *out = (struct program_file){0};
    if (input_read_bytes(path, INPUT_BYTES_MAX, &source) != 0) return false;
    add_file(out, path, &source);
    compile(out, vpl, options);
    return true;
}

void program_file_free(struct program_file *file)
{
    pipeline_free(file->pipeline);
    program_free(file->program);
    diag_list_free(&file->diagnostics);
    text_builder_free(&file->import_error);
    for (uint32_t i = 0; i < file->files_count; i++) {
        free((void *)(uintptr_t)file->files[i].name);
        free((void *)(uintptr_t)file->files[i].source.data);
    }
    map_free(&file->opened);
    map_free(&file->requested);
    arena_free(&file->arena);
    free(file->files);
    *file = (struct program_file){0};
}

void program_file_describe(struct text_builder *out, const struct program_file *file, const struct diag_list *list)
{
    OWNED(arena) arena = {0};
    if (list->count == 0) return;
    struct vpl_file *shown = arena_zalloc(&arena, file->files_count * sizeof *shown);
    for (uint32_t i = 0; i < file->files_count; i++) shown[i].name = file->files[i].name;
    for (const struct diag *diag = list->items; diag < list->items + list->count; diag++) {
        OWNED(text_builder) source = {0};
        if (shown[diag->file].source.data != NULL) continue;
        vpl_append_blanked(&source, text_without_mark(file->files[diag->file].source));
        shown[diag->file].source = arena_text(&arena, text_builder_view(&source));
    }
    vpl_diag_text(out, shown, list);
}

void program_file_print(const struct program_file *file)
{
    OWNED(text_builder) text = {0};
    program_file_describe(&text, file, &file->diagnostics);
    fputs(text_builder_cstr(&text), stderr);
}
