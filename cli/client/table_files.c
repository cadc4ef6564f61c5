/* Finds a program's table and schema files by compiling it. The coordinator reports all other errors. */
#include "cli/client/table_files.h"

#include <stdio.h>

#include "cli/local/program_file.h"

static int print_file_errors(const struct program_file *file)
{
    OWNED(text_builder) text = {0};
    for (uint32_t i = 0; i < file->diagnostics.count; i++)
        if (strcmp(file->diagnostics.items[i].code, "E095") == 0)
            program_file_describe(&text, file, &(struct diag_list){.items = &file->diagnostics.items[i], .count = 1});
    fputs(text_builder_cstr(&text), stderr);
    return text.length == 0 ? 0 : ERR_INVALID;
}

struct file_bundle table_files_of(const struct json *files, struct arena *arena)
{
    struct named_text *items = arena_alloc(arena, (json_count(files) + 1) * sizeof *items);
    uint32_t count = 0;
    for (const struct json *file = json_first(files); file != NULL; file = json_next(file))
        items[count++] = (struct named_text){json_key(file), json_text_or(files, json_key(file), "")};
    return (struct file_bundle){.items = items, .items_count = count};
}

int table_files_write(struct json_writer *w, struct text source, const char *path, const struct json *given)
{
    OWNED(arena) arena = {0};
    OWNED(program_file) file = {0};
    bool has_files = source.length > 0 && (memmem(source.data, source.length, "table", 5) != NULL ||
                                           memmem(source.data, source.length, "schema", 6) != NULL);
    if (!has_files || (given != NULL && !json_is(given, JSON_OBJECT))) {
        if (given != NULL) json_field_value(w, "files", given);
        return 0;
    }
    program_file_compile(&file, path, source,
                         &(struct vpl_options){.mode = VPL_DEPLOY, .bundle = table_files_of(given, &arena)},
                         &(struct pipeline_options){0});
    int rc = print_file_errors(&file);
    if (rc != 0 || json_count(given) + file.opened.count == 0) return rc;
    json_field_object(w, "files");
    for (const struct json *entry = json_first(given); entry != NULL; entry = json_next(entry))
        json_field_value(w, json_key(entry), entry);
    MAP_EACH (entry, &file.opened)
        json_field_cstr(w, arena_strndup(&arena, entry->key, entry->key_length), entry->value);
    json_end_object(w);
    return 0;
}
