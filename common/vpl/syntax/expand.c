/* Expands declaration loops and imports.
 *
 * Each pass expands the imports and the loops that start in column 1. Loop bodies are unindented, so the next pass
 * finds nested loops. The lexer locates both constructs, which keeps strings and comments from being expanded. Its
 * diagnostics are discarded here because the text still contains placeholders. */
#include "common/vpl/syntax/expand.h"

#include <inttypes.h>

#include "common/vpl/syntax/lexer.h"

struct piece { /* A segment of a loop body: literal text, or a placeholder for the loop value. */
    struct text text;
    struct position at;
    bool is_placeholder;
};

struct loop {
    const struct token *header;
    const struct token *first; /* The first token of the loop body. */
    const struct token *last;
    struct text name;
    uint64_t from, count; /* The first value and the number of iterations. */
    LIST_OF(struct piece) pieces;
};

struct expansion {
    struct front *front;
    struct text_builder out;
    LIST_OF(struct source_mapping) source_map;
};

/* A quick test that avoids an extra lexer pass for programs without loops or imports. */
static bool may_need_expansion(struct text source)
{
    if (source.length > 0 && memmem(source.data, source.length, "import", 6) != NULL) return true;
    const char *at = source.data, *end = source.data + source.length;
    while (at != NULL && end - at > 4) {
        if (memcmp(at, "for", 3) == 0 && (at[3] == ' ' || at[3] == '\t')) return true;
        at = memchr(at, '\n', (size_t)(end - at));
        at = at == NULL ? NULL : at + 1;
    }
    return false;
}

static bool begins_line(const struct token *token)
{
    return token->starts_line && token->indent == 0;
}

/* Recognizes `for V in N..M:` followed by an indented body on a new line. Other forms are left to the parser. `tokens`
 * must end with TOKEN_END. */
static bool read_loop(const struct tokens *tokens, uint32_t at, struct loop *loop)
{
    const struct token *t = &tokens->items[at];
    if (tokens->count - at < 8 || !begins_line(t) || t[0].kind != TOKEN_NAME || !text_is(t[0].text, "for"))
        return false;
    bool is_range = t[4].kind == TOKEN_RANGE || t[4].kind == TOKEN_RANGE_INCLUSIVE;
    if (t[1].kind != TOKEN_NAME || t[2].kind != TOKEN_NAME || !text_is(t[2].text, "in") || t[3].kind != TOKEN_INT ||
        !is_range || t[5].kind != TOKEN_INT || t[6].kind != TOKEN_COLON || !t[7].starts_line || t[7].indent == 0)
        return false;
    uint64_t end = t[5].integer + (t[4].kind == TOKEN_RANGE_INCLUSIVE);
    *loop = (struct loop){.header = t,
                          .first = &t[7],
                          .last = &t[7],
                          .name = t[1].text,
                          .from = t[3].integer,
                          .count = end > t[3].integer ? end - t[3].integer : 0};
    while (!begins_line(loop->last + 1)) loop->last++;
    return true;
}

static bool is_placeholder(const struct lexer *lexer, struct text name)
{
    return (size_t)(lexer->end - lexer->at) >= name.length + 2 && lexer->at[0] == '{' &&
           lexer->at[name.length + 1] == '}' && memcmp(lexer->at + 1, name.data, name.length) == 0;
}

/* Splits the loop body at placeholders, line ends and source map entries, and removes its indentation. */
static void read_pieces(struct front *front, struct loop *loop)
{
    struct lexer lexer = lexer_at(front, loop->first->from, loop->first->at);
    const char *end = front->source.data + loop->last->to;
    while (lexer.at < end) {
        struct piece piece = {.text = text_slice(lexer.at, 0),
                              .at = lexer.position,
                              .is_placeholder = is_placeholder(&lexer, loop->name)};
        uint32_t mapping = lexer.next_mapping;
        bool is_line = false;
        if (piece.is_placeholder) lexer_skip(&lexer, loop->name.length + 2);
        while (!piece.is_placeholder && !is_line && lexer.at < end && lexer.next_mapping == mapping &&
               !is_placeholder(&lexer, loop->name)) {
            is_line = *lexer.at == '\n';
            lexer_advance(&lexer);
        }
        piece.text.length = (size_t)(lexer.at - piece.text.data);
        PUSH(front, &loop->pieces, piece);
        for (uint32_t i = 0;
             is_line && i < loop->first->indent && lexer.at < end && (*lexer.at == ' ' || *lexer.at == '\t'); i++)
            lexer_advance(&lexer);
    }
}

static struct position end_of(struct front *front, const struct token *token)
{
    struct lexer lexer = lexer_at(front, token->from, token->at);
    while (lexer.at < front->source.data + token->to) lexer_advance(&lexer);
    return lexer.position;
}

static struct origin origin_of(const struct front *front, struct position at)
{
    return at.origin == 0 ? (struct origin){0} : front->origins.items[at.origin - 1];
}

static void add_mapping(struct expansion *x, struct position at)
{
    struct source_mapping mapping = {.from = (uint32_t)x->out.length, .at = at};
    PUSH(x->front, &x->source_map, mapping);
}

/* Copies a range of the source unchanged, together with its source map entries. */
static void copy_between(struct expansion *x, uint32_t from, uint32_t to, struct position at)
{
    const struct lexer lexer = lexer_at(x->front, from, at);
    uint32_t start = (uint32_t)x->out.length;
    add_mapping(x, lexer.position);
    for (uint32_t i = lexer.next_mapping; i < x->front->source_map.count && x->front->source_map.items[i].from < to;
         i++) {
        struct source_mapping mapping = x->front->source_map.items[i];
        mapping.from += start - from;
        PUSH(x->front, &x->source_map, mapping);
    }
    text_append(&x->out, text_slice(x->front->source.data + from, to - from));
}

static bool check_size(struct expansion *x, const struct token *latest)
{
    if (x->out.length <= LIMIT_VPL_EXPANDED_BYTES_MAX) return true;
    bool is_loop = text_is(latest->text, "for");
    report(x->front, is_loop ? E092 : E093, latest->at, NULL,
           "expanded %s make the program larger than the limit of %u KiB", is_loop ? "loops" : "imports",
           LIMIT_VPL_EXPANDED_BYTES_MAX >> 10);
    return false;
}

/* ---- Loops ---- */

static bool expand_loop(struct expansion *x, struct loop *loop)
{
    struct origin copy = origin_of(x->front, loop->header->at);
    if (copy.loops == LIMIT_VPL_LOOPS_NESTED_MAX) {
        report(x->front, E092, loop->header->at, NULL, "declaration loops are nested more than %u levels deep",
               LIMIT_VPL_LOOPS_NESTED_MAX);
        return false;
    }
    if (loop->count > LIMIT_VPL_LOOP_VALUES_MAX) {
        report(x->front, E092, loop->header->at, front_format(x->front, "the limit is %u", LIMIT_VPL_LOOP_VALUES_MAX),
               "declaration loop has too many iterations: %" PRIu64, loop->count);
        return false;
    }
    copy = (struct origin){.outer = loop->header->at.origin,
                           .file = copy.file,
                           .loops = copy.loops + 1,
                           .imports = copy.imports,
                           .name = loop->name};
    for (uint64_t value = loop->from; value - loop->from < loop->count; value++) {
        copy.value = value;
        PUSH(x->front, &x->front->origins, copy);
        for (uint32_t i = 0; i < loop->pieces.count; i++) {
            struct piece piece = loop->pieces.items[i];
            piece.at.origin = x->front->origins.count;
            add_mapping(x, piece.at);
            if (piece.is_placeholder)
                text_append_format(&x->out, "%" PRIu64, value);
            else
                text_append(&x->out, piece.text);
        }
        text_append_char(&x->out, '\n');
        if (!check_size(x, loop->header)) return false;
    }
    return true;
}

/* ---- Imports ---- */

/* Recognizes `import "path" [as NAME]` at the start of a line. Returns the index of its last token, or 0 if there is no
 * import. */
static uint32_t read_import(const struct tokens *tokens, uint32_t at)
{
    const struct token *t = &tokens->items[at];
    if (tokens->count - at < 3 || !t->starts_line || t->kind != TOKEN_NAME || !text_is(t->text, "import") ||
        t[1].kind != TOKEN_STRING)
        return 0;
    bool has_alias = t[2].kind == TOKEN_NAME && text_is(t[2].text, "as") && t[3].kind == TOKEN_NAME;
    return at + (has_alias ? 3 : 1);
}

static bool report_import_error(struct expansion *x, const struct token *import, const char *why)
{
    report(x->front, E093, import->at, NULL, "cannot import `%.*s`: %s", TEXT_ARGS(import[1].text), why);
    return false;
}

static bool is_imported(const struct front *front, uint32_t number)
{
    bool is_found = number == 0;
    for (uint32_t i = 0; i < front->imported.count && !is_found; i++) is_found = front->imported.items[i] == number;
    return is_found;
}

static bool expand_import(struct expansion *x, const struct token *import)
{
    const struct vpl_files *files = x->front->options->files;
    struct origin origin = origin_of(x->front, import->at);
    const char *why = NULL;
    uint32_t number = 0;
    if (origin.imports == LIMIT_VPL_IMPORTS_NESTED_MAX)
        return report_import_error(
            x, import,
            front_format(x->front, "imports are nested more than %u levels deep", LIMIT_VPL_IMPORTS_NESTED_MAX));
    const struct vpl_file *file = files->open(files->self, origin.file, import[1].text, &number, &why);
    if (file == NULL) return report_import_error(x, import, why);
    if (is_imported(x->front, number)) return true;
    if (file->source.length > LIMIT_VPL_SOURCE_BYTES_MAX)
        return report_import_error(
            x, import, front_format(x->front, "the file is larger than %u KiB", LIMIT_VPL_SOURCE_BYTES_MAX >> 10));
    struct text source = file->source;
    uint32_t line = (uint32_t)text_accept_file(&source);
    if (line != 0) return report_import_error(x, import, front_format(x->front, "line %u: " TEXT_ENCODING_ERROR, line));
    PUSH(x->front, &x->front->imported, number);
    origin = (struct origin){.outer = import->at.origin,
                             .file = number,
                             .loops = origin.loops,
                             .imports = origin.imports + 1,
                             .name = text_of(front_format(x->front, "%s", file->name)),
                             .is_file = true};
    PUSH(x->front, &x->front->origins, origin);
    add_mapping(x, (struct position){.line = 1, .column = 1, .origin = x->front->origins.count});
    text_append(&x->out, source);
    text_append_char(&x->out, '\n');
    return check_size(x, import);
}

/* ---- Expansion passes ---- */

/* Runs one pass, which expands the outermost loops and imports. */
static bool expand_once(struct expansion *x, const struct tokens *tokens, bool *has_expanded)
{
    bool has_files = x->front->options->files != NULL && x->front->options->mode != VPL_DEPLOY, ok = true;
    uint32_t done = (uint32_t)(x->front->source.length - text_without_mark(x->front->source).length);
    struct position at = {.line = 1, .column = 1};
    const struct token *latest = NULL;
    for (uint32_t i = 0; i < tokens->count; i++) {
        const struct token *first = &tokens->items[i];
        struct loop loop;
        uint32_t import_end = has_files ? read_import(tokens, i) : 0;
        if (import_end == 0 && !read_loop(tokens, i, &loop)) continue;
        latest = first;
        copy_between(x, done, first->from, at);
        if (import_end > 0) {
            ok &= expand_import(x, first);
            i = import_end;
        } else {
            read_pieces(x->front, &loop);
            if (!expand_loop(x, &loop)) return false;
            i = (uint32_t)(loop.last - tokens->items);
        }
        done = tokens->items[i].to;
        at = end_of(x->front, &tokens->items[i]);
    }
    copy_between(x, done, (uint32_t)x->front->source.length, at);
    *has_expanded = latest != NULL;
    return ok && (latest == NULL || check_size(x, latest));
}

bool expand_source(struct front *front)
{
    bool has_expanded = true, ok = true;
    while (ok && has_expanded && may_need_expansion(front->source)) {
        struct front quiet = *front;
        quiet.arena = (struct arena){.block_bytes = front->arena.block_bytes};
        struct tokens tokens = lexer_run(&quiet);
        struct expansion x = {.front = front};
        ok = expand_once(&x, &tokens, &has_expanded);
        if (ok && has_expanded) {
            front->source = arena_text(&front->arena, text_builder_view(&x.out));
            front->source_map.items = x.source_map.items;
            front->source_map.count = x.source_map.count;
        }
        text_builder_free(&x.out);
        arena_free(&quiet.arena);
    }
    return ok;
}
