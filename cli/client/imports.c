/* Combines a program and its imports into one text. */
#include "cli/client/imports.h"

#include <stdio.h>

#include "cli/core/input.h"
#include "common/base/mem.h"
#include "common/catalog/connector_params.h"
#include "common/json/value.h"
#include "common/vpl/syntax/lexer.h"

struct combiner {
    const char *main_path;
    struct text_builder *out;
    struct source_map *map;
};

static void begin_part(const struct combiner *c, const char *path, uint32_t file_line)
{
    uint32_t line = 1;
    for (size_t i = 0; i < c->out->length; i++) line += c->out->data[i] == '\n';
    c->map->parts = mem_realloc_array(c->map->parts, c->map->count + 1, sizeof *c->map->parts);
    c->map->parts[c->map->count++] = (struct source_part){line, file_line, mem_strdup(path)};
}

static bool is_word(const struct token *token, const char *word)
{
    return token->kind == TOKEN_NAME && text_is(token->text, word);
}

/* True if the string token names a data file. At least two tokens must precede it. */
static bool is_data_file(const struct token *string)
{
    if (string[-1].kind == TOKEN_COLON) return is_word(string - 2, "schema");
    return string[-1].kind == TOKEN_PAREN_OPEN && (is_word(string - 2, "csv") || is_word(string - 2, "json"));
}

static int append_file(const struct combiner *c, const char *path, const char *name);

static int append_import(const struct combiner *c, const char *name)
{
    char *path = input_resolve_path(c->main_path, name);
    bool is_new = true;
    for (size_t i = 0; i < c->map->count; i++) is_new &= !input_is_same_file(c->map->parts[i].path, path);
    int rc = is_new ? input_check_regular(path) : 0;
    if (is_new && rc == 0) rc = append_file(c, path, name);
    if (c->out->length > 0 && c->out->data[c->out->length - 1] != '\n') text_append_cstr(c->out, "\n");
    free(path);
    return rc;
}

/* `name` is the file's path relative to the main program, or "" for that program. The paths of data files are rewritten
 * to be relative to the main program too. */
static int append_file(const struct combiner *c, const char *path, const char *name)
{
    OWNED(text_builder) source = {0};
    int rc = input_read(path, INPUT_BYTES_MAX, &source);
    if (rc != 0) return rc;
    input_convert_lone_cr(&source);
    const char *text = text_builder_cstr(&source);
    struct front front = {.source = text_slice(text, source.length), .options = &(struct vpl_options){0}};
    struct tokens tokens = lexer_run(&front);
    size_t copied = 0;
    begin_part(c, path, 1);
    for (uint32_t i = 1; i < tokens.count && rc == 0; i++) {
        const struct token *t = &tokens.items[i], *last = t;
        bool is_import = is_word(t - 1, "import") && t[-1].at.column == 1;
        if (t->kind != TOKEN_STRING || !(is_import || (*name != '\0' && i >= 2 && is_data_file(t)))) continue;
        char *target = input_resolve_path(name, arena_strndup(&front.arena, t->text.data, t->text.length));
        text_append(c->out, text_slice(text + copied, (is_import ? t[-1].from : t->from) - copied));
        if (is_import) {
            if (is_word(t + 1, "as") && t[2].kind == TOKEN_NAME && !t[2].starts_line) last = t + 2;
            rc = append_import(c, target);
            begin_part(c, path, last->at.line);
        } else {
            json_append_text(c->out, text_of(target));
        }
        if (rc != 0) fprintf(stderr, "%s:%u:1: cannot import `%.*s`\n", path, t->at.line, TEXT_ARGS(t->text));
        copied = last->to;
        free(target);
    }
    text_append(c->out, text_slice(text + copied, source.length - copied));
    arena_free(&front.arena);
    return rc;
}

int imports_read(const char *path, struct text_builder *out, struct source_map *map)
{
    return append_file(&(struct combiner){path, out, map}, path, "");
}

bool imports_each_reference(struct text source, const char *path,
                            void (*visit)(void *arg, enum reference kind, const char *path), void *arg)
{
    struct front front = {.source = source, .options = &(struct vpl_options){0}};
    struct tokens tokens = lexer_run(&front);
    bool has_computed_paths = false;
    for (uint32_t i = 1; i < tokens.count; i++) {
        const struct token *t = &tokens.items[i];
        bool is_import = is_word(t - 1, "import"), is_file = is_import || (i >= 2 && is_data_file(t));
        bool is_credential = i >= 2 && t[-1].kind == TOKEN_COLON && connector_param_is_file(t[-2].text);
        if (!is_file && !is_credential) continue;
        const char *name = t->kind == TOKEN_STRING ? arena_strndup(&front.arena, t->text.data, t->text.length) : NULL;
        has_computed_paths |= name == NULL || strchr(name, '{') != NULL || t[1].kind == TOKEN_PLUS;
        if (name == NULL) continue;
        char *target = input_resolve_path(is_file ? path : "", name);
        if (!input_is_same_file(path, target))
            visit(arg, is_import ? REFERENCE_IMPORT : is_file ? REFERENCE_DATA : REFERENCE_CREDENTIAL, target);
        free(target);
    }
    arena_free(&front.arena);
    return has_computed_paths;
}

static void collect(void *set, enum reference kind, const char *path)
{
    if (kind != REFERENCE_CREDENTIAL && input_set_add(set, path) && kind == REFERENCE_IMPORT)
        imports_collect(path, set);
}

void imports_collect(const char *path, struct map *set)
{
    OWNED(text_builder) source = {0}, ignored = {0};
    if (file_load(path, INPUT_BYTES_MAX, &source, &ignored) == 0)
        (void)imports_each_reference(text_slice(text_builder_cstr(&source), source.length), path, collect, set);
}

const char *source_map_locate(const struct source_map *map, unsigned *line)
{
    const struct source_part *part = &map->parts[map->count - 1];
    while (part > map->parts && part->first_line > *line) part--;
    *line = *line + part->file_line - part->first_line;
    return part->path;
}

void source_map_free(struct source_map *map)
{
    for (size_t i = 0; i < map->count; i++) free(map->parts[i].path);
    free(map->parts);
    *map = (struct source_map){0};
}
