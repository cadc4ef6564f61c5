/* Masks connector secrets. This works on tokens, so it also handles programs that do not compile. */
#include "common/vpl/syntax/secrets.h"

#include "common/catalog/connector_params.h"
#include "common/base/limits.h"
#include "common/base/map.h"
#include "common/vpl/syntax/expand.h"
#include "common/vpl/syntax/lexer.h"

#define GLOBALS_DEPTH_MAX 8u /* Must match the depth to which check_constant() follows globals. */
#define NESTED_CONNECTORS_MAX 2u /* Limits commented-out connectors inside a declaration, to keep the scan linear. */

struct param { /* A connector parameter. */
    struct text type, name;
    bool is_secret; /* the whole value is masked */
};

struct declaration { /* The byte range of a connector declaration. */
    uint32_t from, to;
    bool is_literal; /* True if the declaration does not depend on a global or a loop. */
};

struct scan {
    struct front front;
    struct text source; /* The original text, including comment markers. */
    struct tokens tokens;
    struct tokens code; /* The tokens outside comments, if `tokens` includes comments. */
    const struct vpl_replacement *replacement; /* If NULL, secrets are masked. */
    struct text *masked; /* The masked value of each string token. Empty if the token needs no masking. */
    /* Maps each global used as a parameter value to its struct param. Secret parameters take priority. */
    struct map named;
    /* The same by the stem of the name, for names without and with a loop placeholder. `pw{i}` may stand for `pw1`. */
    struct map stems[2];
    LIST_OF(struct declaration) declarations;
    bool has_new_names; /* `named` changed since the last pass over the globals began */
    bool has_masked_secrets;
};

static bool is_kind(const struct scan *scan, uint32_t at, enum token_kind kind)
{
    return at < scan->tokens.count && scan->tokens.items[at].kind == kind;
}

/* Returns the source text of the name at token `at`, including loop placeholders as in `pw{i}`. Sets *end to the index
 * of the next token. */
static struct text name_at(const struct scan *scan, uint32_t at, uint32_t *end)
{
    const struct token *first = &scan->tokens.items[at], *next = first + 1;
    while (next->from == next[-1].to && (next->kind == TOKEN_BRACE_OPEN || next->kind == TOKEN_BRACE_CLOSE ||
                                         next->kind == TOKEN_NAME || next->kind == TOKEN_INT))
        next++;
    *end = at + (uint32_t)(next - first);
    return text_slice(scan->source.data + first->from, next[-1].to - first->from);
}

static bool has_placeholder(struct text name)
{
    return memchr(name.data, '{', name.length) != NULL;
}

/* Returns the name without its digits and loop placeholders. */
static struct text stem_of(struct scan *scan, struct text name)
{
    OWNED(text_builder) stem = {0};
    bool is_inside = false;
    for (const char *at = name.data; at < name.data + name.length; at++) {
        is_inside |= *at == '{';
        if (!is_inside && (*at < '0' || *at > '9')) text_append_char(&stem, *at);
        is_inside &= *at != '}';
    }
    return arena_text(&scan->front.arena, text_builder_view(&stem));
}

/* Returns the parameter that the global called `name` may supply, or NULL. */
static struct param *param_of_global(struct scan *scan, struct text name)
{
    struct param *param = map_get(&scan->named, name);
    if (param == NULL && (has_placeholder(name) || scan->stems[true].count > 0)) {
        struct text stem = stem_of(scan, name);
        param = map_get(&scan->stems[true], stem);
        if (param == NULL && has_placeholder(name)) param = map_get(&scan->stems[false], stem);
    }
    return param;
}

/* ---- Masking ---- */

static struct text masked_value(struct scan *scan, const struct param *param, struct text value)
{
    OWNED(text_builder) masked = {0};
    if (scan->replacement == NULL)
        connector_param_append_masked(&masked, param->type, param->name, value);
    else
        scan->replacement->append(scan->replacement->self, &masked, param->type, param->name, value);
    return arena_text(&scan->front.arena, text_builder_view(&masked));
}

/* Handles token `at` as a value of `param`. A string is masked if necessary. A name is recorded so that its global can
 * be masked later. */
static void mask_token(struct scan *scan, uint32_t at, struct param *param)
{
    struct text value = scan->tokens.items[at].text;
    if (is_kind(scan, at, TOKEN_NAME)) {
        struct text name = name_at(scan, at, &at);
        struct param *other = map_get(&scan->named, name);
        if (other == param || (other != NULL && other->is_secret)) return;
        map_put(&scan->named, name, param);
        struct text stem = stem_of(scan, name);
        other = map_get(&scan->stems[has_placeholder(name)], stem);
        if (other == NULL || !other->is_secret) map_put(&scan->stems[has_placeholder(name)], stem, param);
        scan->has_new_names = true;
    } else if (is_kind(scan, at, TOKEN_STRING) && !text_is(scan->masked[at], CONNECTOR_MASK)) {
        struct text masked = masked_value(scan, param, value);
        if (!text_equal(masked, value)) scan->masked[at] = masked;
        scan->has_masked_secrets |= connector_param_is_masked(value);
    }
}

static bool begins_global(const struct scan *scan, uint32_t at)
{
    struct text word = scan->tokens.items[at].text;
    if (!is_kind(scan, at + 1, TOKEN_NAME)) return false;
    return text_is(word, "let") || text_is(word, "const") || text_is(word, "var");
}

/* Masks the value of a `let NAME [: type] = value` at token `at` if a connector parameter refers to NAME. */
static void mask_global(struct scan *scan, uint32_t at)
{
    if (!begins_global(scan, at)) return;
    struct param *param = param_of_global(scan, name_at(scan, at + 1, &at));
    if (param == NULL) return;
    for (; at < scan->tokens.count && !is_kind(scan, at, TOKEN_IS) && !scan->tokens.items[at].starts_line; at++)
        if (begins_global(scan, at)) return;
    while (is_kind(scan, at, TOKEN_IS) || is_kind(scan, at, TOKEN_PAREN_OPEN)) at++;
    if (at < scan->tokens.count) mask_token(scan, at, param);
}

static bool begins_declaration(const struct scan *scan, uint32_t at)
{
    const struct token *token = &scan->tokens.items[at];
    return token->starts_line && token->indent == 0 && token->kind == TOKEN_NAME && is_kind(scan, at + 1, TOKEN_NAME);
}

static bool is_open(enum token_kind kind)
{
    return kind == TOKEN_PAREN_OPEN || kind == TOKEN_BRACKET_OPEN || kind == TOKEN_BRACE_OPEN;
}

static bool is_close(enum token_kind kind)
{
    return kind == TOKEN_PAREN_CLOSE || kind == TOKEN_BRACKET_CLOSE || kind == TOKEN_BRACE_CLOSE;
}

/* Returns the index of the token `kind` if `connector X = kind(` begins at token `at`, otherwise 0. */
static uint32_t connector_kind_at(const struct scan *scan, uint32_t at)
{
    if (!is_kind(scan, at + 1, TOKEN_NAME) || !text_is(scan->tokens.items[at].text, "connector")) return 0;
    (void)name_at(scan, at + 1, &at);
    if (!is_kind(scan, at, TOKEN_IS) || !is_kind(scan, at + 1, TOKEN_NAME)) return 0;
    return is_kind(scan, at + 2, TOKEN_PAREN_OPEN) ? at + 1 : 0;
}

/* Also recognizes a parameter whose colon is missing or mistyped. */
static bool begins_param(const struct scan *scan, uint32_t at)
{
    return is_kind(scan, at, TOKEN_NAME) && (is_kind(scan, at + 1, TOKEN_COLON) || is_kind(scan, at + 1, TOKEN_IS) ||
                                             is_kind(scan, at + 1, TOKEN_STRING));
}

/* Masks the parameters of a `connector X = kind(name: value, ...)` at token `at`. */
static void mask_connector(struct scan *scan, uint32_t at)
{
    const struct token *tokens = scan->tokens.items;
    uint32_t kind_at = connector_kind_at(scan, at);
    if (kind_at == 0) return;
    struct declaration declaration = {.from = tokens[at].from, .is_literal = begins_declaration(scan, at)};
    struct param *param = NULL;
    uint32_t depth = 1, nested = 0, name_end = 0;
    struct text type = tokens[kind_at].text;
    for (at = kind_at + 2; at < scan->tokens.count && depth > 0 && !begins_declaration(scan, at); at++) {
        if (connector_kind_at(scan, at) != 0 && ++nested > NESTED_CONNECTORS_MAX) break;
        depth += is_open(tokens[at].kind);
        depth -= is_close(tokens[at].kind);
        if (depth == 1 && begins_param(scan, at)) {
            param = arena_alloc(&scan->front.arena, sizeof *param);
            *param = (struct param){.type = type, .name = connector_param_canonical(type, tokens[at].text)};
            param->is_secret = connector_param_is_secret(type, param->name);
        } else if (param != NULL && at >= name_end) {
            if (is_kind(scan, at, TOKEN_NAME)) (void)name_at(scan, at, &name_end);
            mask_token(scan, at, param);
            declaration.is_literal &=
                tokens[at].kind != TOKEN_NAME || text_is(tokens[at].text, "true") || text_is(tokens[at].text, "false");
        }
        declaration.to = tokens[at].to;
    }
    if (depth == 0) PUSH(&scan->front, &scan->declarations, declaration);
}

/* ---- Reading ---- */

/* Turns a comment into code by replacing its markers with spaces. Unmatched quotes are also replaced, so that they do
 * not affect the strings after the comment. */
static void uncomment(char *at, const char *end)
{
    char *open = NULL;
    bool is_escaped = false;
    for (; at < end; at++) {
        if (*at == '#' || *at == '*' || *at == '\'') *at = ' ';
        if (*at == '"' && !is_escaped) open = open == NULL ? at : NULL;
        is_escaped = open != NULL && *at == '\\' && !is_escaped;
        bool is_line_end = *at == '\n' || at + 1 == end;
        for (; is_line_end && open != NULL && open <= at; open++)
            if (*open == '"') *open = ' ';
        if (is_line_end) open = NULL;
    }
}

/* Uncomments all comments in the gap between two tokens. */
static void uncomment_all(char *at, char *end)
{
    while (at < end) {
        size_t left = (size_t)(end - at), mark = *at == '#' ? 1 : 2;
        if ((*at != '#' && *at != '/') || left < mark) {
            at++;
            continue;
        }
        char *close = memmem(at + mark, left - mark, mark == 1 ? "\n" : "*/", mark);
        close = close == NULL ? end : close + mark;
        uncomment(at, close);
        at = close;
    }
}

/* Tokenizes the source again with its comments treated as code. Byte offsets do not change. */
static void read_comments(struct scan *scan)
{
    char *opened = arena_strndup(&scan->front.arena, scan->source.data, scan->source.length);
    char *from = opened, *end = opened + scan->source.length;
    for (uint32_t i = 0; i < scan->tokens.count; i++) {
        const struct token *token = &scan->tokens.items[i];
        uncomment_all(from, token->kind == TOKEN_END ? end : opened + token->from);
        from = opened + token->to;
    }
    scan->front.source.data = opened;
    scan->code = scan->tokens;
    scan->tokens = lexer_run(&scan->front);
}

static void scan_free(struct scan *scan)
{
    map_free(&scan->named);
    map_free(&scan->stems[false]);
    map_free(&scan->stems[true]);
    arena_free(&scan->front.arena);
}

static bool contains(struct text source, const char *part)
{
    return source.length > 0 && memmem(source.data, source.length, part, strlen(part)) != NULL;
}

static const struct vpl_options check_options = {.mode = VPL_CHECK};

/* Finds the secrets in `source`. A program without connectors is not tokenized. `replacement` may be NULL. */
static void scan_read(struct scan *scan, struct text source, bool with_comments,
                      const struct vpl_replacement *replacement)
{
    *scan = (struct scan){
        .front = {.source = source, .options = &check_options}, .source = source, .replacement = replacement};
    if (!contains(source, "connector")) return;
    scan->tokens = lexer_run(&scan->front);
    if (with_comments) read_comments(scan);
    scan->masked = arena_zalloc(&scan->front.arena, scan->tokens.count * sizeof *scan->masked);
    for (uint32_t i = 0; i < scan->tokens.count; i++) mask_connector(scan, i);
    if (replacement != NULL && replacement->keeps_globals) return;
    for (uint32_t depth = 0; depth < GLOBALS_DEPTH_MAX && scan->has_new_names; depth++) {
        scan->has_new_names = false;
        for (uint32_t i = 0; i < scan->tokens.count; i++) mask_global(scan, i);
    }
}

/* ---- Writing ---- */

static void append_string(struct text_builder *out, struct text value)
{
    text_append_char(out, '"');
    for (size_t i = 0; i < value.length; i++) {
        if (value.data[i] == '"' || value.data[i] == '\\') text_append_char(out, '\\');
        text_append_char(out, value.data[i]);
    }
    text_append_char(out, '"');
}

/* Appends the scanned source with its masked values. */
static void append_scanned(struct text_builder *out, const struct scan *scan, bool use_dummies)
{
    struct text source = scan->source;
    size_t copied = 0;
    for (uint32_t i = 0; i < scan->tokens.count; i++) {
        if (scan->masked[i].length == 0) continue;
        text_append(out, text_slice(source.data + copied, scan->tokens.items[i].from - copied));
        size_t begin = out->length;
        append_string(out, scan->masked[i]);
        for (char *mask; use_dummies && (mask = memmem(out->data + begin, out->length - begin, CONNECTOR_MASK,
                                                       strlen(CONNECTOR_MASK))) != NULL;)
            memcpy(mask, CONNECTOR_DUMMY, sizeof CONNECTOR_DUMMY - 1);
        copied = scan->tokens.items[i].to;
    }
    text_append(out, text_slice(source.data + copied, source.length - copied));
}

static void keep_code(struct scan *scan)
{
    const struct token *code = scan->code.items;
    for (uint32_t i = 0; i < scan->tokens.count; i++) {
        while (code->kind != TOKEN_END && code->to <= scan->tokens.items[i].from) code++;
        if (code->kind != TOKEN_END && code->from < scan->tokens.items[i].to) scan->masked[i] = TEXT("");
    }
}

/* The first pass ignores comments, so that no comment can prevent an active secret from being masked. */
static void append_masked(struct text_builder *out, struct text source, const struct vpl_replacement *replacement)
{
    OWNED(text_builder) program = {0};
    OWNED(scan) code, comments = {0};
    bool may_have_comments = contains(source, "#") || contains(source, "/*");
    scan_read(&code, source, false, replacement);
    append_scanned(may_have_comments ? &program : out, &code, false);
    if (!may_have_comments) return;
    scan_read(&comments, text_builder_view(&program), true, NULL);
    if (replacement != NULL) keep_code(&comments);
    append_scanned(out, &comments, false);
}

void vpl_append_masked(struct text_builder *out, struct text source)
{
    append_masked(out, source, NULL);
}

static bool expands_to(struct text source, struct text expected)
{
    struct front front = {.source = source, .options = &check_options};
    bool is_equal = expand_source(&front) && text_equal(front.source, expected);
    arena_free(&front.arena);
    return is_equal;
}

void vpl_append_replaced(struct text_builder *out, struct text source, const struct vpl_replacement *replacement)
{
    OWNED(text_builder) masked = {0}, expanded = {0}, with_loops = {0};
    struct front front = {.source = source, .options = &check_options};
    vpl_append_masked(&masked, source);
    if (text_equal(text_builder_view(&masked), source)) {
        text_append(out, source);
        return;
    }
    append_masked(&expanded, expand_source(&front) ? front.source : source, replacement);
    arena_free(&front.arena);
    bool is_too_large = expanded.length > LIMIT_VPL_SOURCE_BYTES_MAX;
    if (is_too_large) append_masked(&with_loops, source, replacement);
    bool keeps_loops = is_too_large && expands_to(text_builder_view(&with_loops), text_builder_view(&expanded));
    text_append(out, text_builder_view(keeps_loops ? &with_loops : &expanded));
}

void vpl_append_blanked(struct text_builder *out, struct text source)
{
    OWNED(scan) scan;
    size_t at = 0;
    scan_read(&scan, source, false, NULL);
    for (uint32_t i = 0; i < scan.tokens.count; i++) {
        const struct token *token = &scan.tokens.items[i];
        struct text masked = scan.masked[i];
        if (masked.length == 0) continue;
        size_t from = token->from + 1, to = token->to - (source.data[token->to - 1] == source.data[token->from]);
        for (size_t k = 0; k < masked.length && from < to && source.data[from] == masked.data[k]; k++) from++;
        text_append(out, text_slice(source.data + at, from - at));
        for (at = from; at < to; at++)
            if ((source.data[at] & 0xc0) != 0x80) text_append_char(out, source.data[at] == '\n' ? '\n' : '*');
    }
    text_append(out, text_slice(source.data + at, source.length - at));
}

static struct text declaration_text(const struct scan *scan, uint32_t at)
{
    const struct declaration *declaration = &scan->declarations.items[at];
    return text_slice(scan->source.data + declaration->from, declaration->to - declaration->from);
}

void vpl_append_restored(struct text_builder *out, struct text source, struct text stored)
{
    OWNED(text_builder) masked = {0};
    OWNED(scan) scan, before, before_masked;
    size_t copied = 0;
    vpl_append_masked(&masked, stored);
    if (text_equal(source, text_builder_view(&masked))) source = stored;
    scan_read(&scan, source, false, NULL);
    scan_read(&before, stored, false, NULL);
    scan_read(&before_masked, text_builder_view(&masked), false, NULL);
    /* The stored and masked declarations correspond one to one in a well-formed program. If their counts differ,
     * restore nothing. */
    uint32_t count = before.declarations.count == before_masked.declarations.count ? before.declarations.count : 0;
    for (uint32_t i = 0; i < scan.declarations.count; i++) {
        const struct declaration *declaration = &scan.declarations.items[i];
        uint32_t same = 0;
        while (same < count && !text_equal(declaration_text(&before_masked, same), declaration_text(&scan, i))) same++;
        if (!declaration->is_literal || same == count) continue;
        text_append(out, text_slice(source.data + copied, declaration->from - copied));
        text_append(out, declaration_text(&before, same));
        copied = declaration->to;
    }
    text_append(out, text_slice(source.data + copied, source.length - copied));
}

void vpl_append_dummy_secrets(struct text_builder *out, struct text source, struct text stored)
{
    OWNED(text_builder) dummies = {0};
    OWNED(scan) scan;
    scan_read(&scan, stored, false, NULL);
    append_scanned(&dummies, &scan, true);
    vpl_append_restored(out, source, text_builder_view(&dummies));
}

bool vpl_has_masked_secrets(struct text source)
{
    OWNED(scan) scan;
    scan_read(&scan, source, false, NULL);
    return scan.has_masked_secrets;
}
