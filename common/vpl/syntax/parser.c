/* The core of the parser: token access, layout rules, nesting limits and error recovery. */
#include "common/vpl/syntax/parser.h"

#include "common/vpl/syntax/fingerprint.h"

static const struct token end_of_statement = {.kind = TOKEN_END};

static bool layout_ends(const struct parser *p, const struct token *token)
{
    if (p->brackets > 0 || !token->starts_line || p->at == p->statement) return false;
    if (p->is_line_bound || token->indent < p->indent_min) return true;
    bool may_begin = token->kind == TOKEN_MINUS || token->kind == TOKEN_PAREN_OPEN || token->kind == TOKEN_BRACKET_OPEN;
    return may_begin && token->indent == p->statement_indent;
}

const struct token *parser_peek_at(const struct parser *p, uint32_t offset)
{
    uint32_t last = p->tokens.count - 1;
    return &p->tokens.items[offset > last - p->at ? last : p->at + offset];
}

const struct token *parser_peek(const struct parser *p)
{
    const struct token *token = &p->tokens.items[p->at];
    return layout_ends(p, token) ? &end_of_statement : token;
}

bool parser_is(const struct parser *p, enum token_kind kind)
{
    return parser_peek(p)->kind == kind;
}

bool parser_is_word(const struct parser *p, const char *word)
{
    const struct token *token = parser_peek(p);
    return token->kind == TOKEN_NAME && text_is(token->text, word);
}

const struct token *parser_consume(struct parser *p)
{
    const struct token *token = &p->tokens.items[p->at];
    if (p->at < p->tokens.count - 1) p->at++;
    return token;
}

bool parser_accept(struct parser *p, enum token_kind kind)
{
    if (!parser_is(p, kind)) return false;
    parser_consume(p);
    return true;
}

bool parser_accept_word(struct parser *p, const char *word)
{
    if (!parser_is_word(p, word)) return false;
    parser_consume(p);
    return true;
}

/* True if a declaration starts here, in column 1. A declaration keyword followed by a name cannot occur in an
 * expression, so the test also works inside brackets. */
bool parser_begins_declaration(const struct parser *p)
{
    static const char *const words[] = {"connector", "event",   "type",    "let",    "const", "var",  "fn",
                                        "stream",    "pattern", "context", "config", "for",   "table"};
    const struct token *token = &p->tokens.items[p->at], *next = parser_peek_at(p, 1);
    if (token->kind != TOKEN_NAME || !token->starts_line || token->indent > 0) return false;
    if (next->kind == TOKEN_ASSIGN || (next->kind == TOKEN_STRING && text_is(token->text, "import"))) return true;
    if (next->kind == TOKEN_COLON && text_is(token->text, "config")) return p->bracket == NULL;
    for (uint32_t i = 0; i < ARRAY_COUNT(words) && next->kind == TOKEN_NAME; i++)
        if (text_is(token->text, words[i])) return true;
    return false;
}

/* Recognizes a time unit written as a separate word, as in `5 m` or `2 hours`. */
static bool is_unit(struct text word)
{
    static const char *const units[] = {"ms",      "s", "sec",  "second", "seconds", "m",   "min", "minute",
                                        "minutes", "h", "hour", "hours",  "d",       "day", "days"};
    for (uint32_t i = 0; i < ARRAY_COUNT(units); i++)
        if (text_is(word, units[i])) return true;
    return false;
}

static bool ends_inside_placeholder(const struct token *token)
{
    const char *text = token->text.data;
    for (size_t i = token->text.length; token->kind == TOKEN_STRING && i >= 2 && text[i - 1] != '}'; i--)
        if (text[i - 2] == '$' && text[i - 1] == '{') return true;
    return false;
}

/* Returns a hint if the unexpected token looks like the syntax of another language, or NULL. */
static const char *default_syntax_hint(const struct parser *p, const struct token *token)
{
    bool is_twice = p->at > 0 && token[-1].kind == token->kind,
         is_in_list = p->bracket != NULL && p->bracket->kind == TOKEN_PAREN_OPEN;
    if (p->at > 0 && ends_inside_placeholder(&token[-1])) return "inside `${...}`, write a quote as `\\\"`";
    switch (token->kind) {
    case TOKEN_IS: return p->bracket == NULL ? NULL : "use `==` to compare values, or `name: value` to name one";
    case TOKEN_AND: return is_twice ? "write `and`" : NULL;
    case TOKEN_PIPE: return is_twice ? "write `or`" : NULL;
    case TOKEN_ASSIGN: return "use `=` in a declaration; `:=` only assigns to an existing `var`";
    case TOKEN_GREATER: return p->at > 0 && token[-1].kind == TOKEN_LESS ? "write `!=`" : NULL;
    case TOKEN_SLASH:
    case TOKEN_MINUS: return parser_peek_at(p, 1)->kind == token->kind ? "comments start with `#`" : NULL;
    case TOKEN_QUESTION: return "write `if a then b else c`";
    case TOKEN_STAR:
        return is_in_list ? "use `.emit(*, x: 1)` to copy all fields, or `count()` to count all events" : NULL;
    case TOKEN_NAME:
        if (p->at > 0 && token[-1].kind == TOKEN_INT && is_unit(token->text))
            return "write a duration without a space, as in `5m`, using the unit ms, s, m, h or d";
        return is_in_list && text_is(token->text, "as") ? "write `name: value`"
                                                        : suggest_equivalent(FOREIGN_WORD, token->text);
    default: return NULL;
    }
}

bool parser_fail(struct parser *p, const char *expected, const char *hint)
{
    const struct token *token = &p->tokens.items[p->at];
    if (hint == NULL) hint = default_syntax_hint(p, token);
    if (p->bracket != NULL && (token->kind == TOKEN_END || parser_begins_declaration(p))) {
        /* In tokens.def, the number of a closing bracket follows that of its opening bracket. */
        const char *close = token_kind_text(p->bracket->kind + 1);
        report(p->front, E015, p->bracket->at, front_format(p->front, "add the matching %s", close), "unclosed %s",
               token_kind_text(p->bracket->kind));
    } else if (token->kind == TOKEN_END) {
        report(p->front, E013, token->at, hint, "expected %s, found the end of the file", expected);
    } else if (layout_ends(p, token)) {
        report(p->front, E013, token->at, hint, "expected %s, found the end of the statement", expected);
    } else if (token->kind == TOKEN_STRING) {
        report(p->front, E013, token->at, hint, "expected %s, found a string", expected);
    } else {
        int length = token->text.length > 60 ? 60 : (int)token->text.length;
        report(p->front, E013, token->at, hint, "expected %s, found `%.*s`", expected, length, token->text.data);
    }
    return false;
}

bool parser_expect(struct parser *p, enum token_kind kind, const char *hint)
{
    if (parser_accept(p, kind)) return true;
    return parser_fail(p, token_kind_text(kind), hint);
}

bool parser_expect_name(struct parser *p, struct name *out, const char *what)
{
    if (!parser_is(p, TOKEN_NAME)) return parser_fail(p, what, NULL);
    const struct token *token = parser_consume(p);
    *out = (struct name){.text = token->text, .at = token->at};
    return true;
}

bool parser_enter(struct parser *p)
{
    if (++p->depth <= LIMIT_VPL_NESTING_MAX) return true;
    report(p->front, E018, p->tokens.items[p->at].at, NULL, "code is nested more than %u levels deep",
           LIMIT_VPL_NESTING_MAX);
    return false;
}

void parser_leave(struct parser *p)
{
    p->depth--;
}

bool parser_open(struct parser *p, enum token_kind kind, struct bracket *bracket)
{
    *bracket = (struct bracket){.at = parser_peek(p)->at, .kind = kind, .was_step = p->is_step, .outer = p->bracket};
    if (!parser_is(p, kind)) return parser_fail(p, token_kind_text(kind), NULL);
    if (!parser_enter(p)) return false;
    parser_consume(p);
    p->brackets++;
    p->bracket = bracket;
    p->is_step = false;
    return true;
}

bool parser_close(struct parser *p, enum token_kind kind, const struct bracket *bracket)
{
    if (!parser_is(p, kind)) return parser_fail(p, front_format(p->front, "`,` or %s", token_kind_text(kind)), NULL);
    parser_consume(p);
    p->brackets--;
    p->bracket = bracket->outer;
    parser_leave(p);
    p->is_step = bracket->was_step;
    return true;
}

bool parser_opens(enum token_kind kind)
{
    return kind == TOKEN_PAREN_OPEN || kind == TOKEN_BRACKET_OPEN || kind == TOKEN_BRACE_OPEN;
}

bool parser_closes(enum token_kind kind)
{
    return kind == TOKEN_PAREN_CLOSE || kind == TOKEN_BRACKET_CLOSE || kind == TOKEN_BRACE_CLOSE;
}

bool parser_begins_operand(enum token_kind kind)
{
    return (kind != TOKEN_END && kind <= TOKEN_STRING) || parser_opens(kind) || kind == TOKEN_MINUS ||
           kind == TOKEN_TILDE;
}

/* This function does not recurse, so the nesting limit does not apply. The brackets must still match. */
bool parser_skip_balanced(struct parser *p)
{
    const struct token *opened = parser_consume(p);
    LIST_OF(enum token_kind) stack = {0};
    PUSH(p->front, &stack, opened->kind);
    while (stack.count > 0) {
        enum token_kind kind = parser_peek_at(p, 0)->kind;
        if (kind == TOKEN_END || parser_begins_declaration(p)) {
            report(p->front, E015, opened->at, "add the matching closing bracket", "unclosed %s",
                   token_kind_text(opened->kind));
            return false;
        }
        if (parser_opens(kind)) {
            PUSH(p->front, &stack, kind);
        } else if (parser_closes(kind)) {
            if (stack.items[stack.count - 1] + 1 != kind)
                return parser_fail(p, token_kind_text(stack.items[stack.count - 1] + 1), NULL);
            stack.count--;
        }
        parser_consume(p);
    }
    return true;
}

bool parser_check_limit(struct parser *p, struct position at, uint32_t count, uint32_t limit, const char *what)
{
    if (count < limit) return true;
    report(p->front, E094, at, front_format(p->front, "the limit is %u", limit), "too many %s", what);
    return false;
}

void parser_not_supported(struct parser *p, struct position at, const char *what, const char *instead)
{
    report(p->front, E090, at, instead, "%s is not supported yet", what);
}

/* Skips to the next declaration in column 1 after the one that failed. */
static void recover(struct parser *p)
{
    p->bracket = NULL;
    if (p->at <= p->statement && p->at < p->tokens.count - 1) p->at = p->statement + 1;
    while (p->at < p->tokens.count - 1 && !parser_begins_declaration(p)) p->at++;
}

/* Records a parsed statement for fingerprinting. Connectors are left out because their settings do not affect stream
 * state. */
static void record_statement(const struct parser *p, const struct ast *before, struct statement_list *out)
{
    const struct ast *ast = p->ast;
    struct statement statement = {.tokens = &p->tokens.items[p->statement], .count = p->at - p->statement};
    if (ast->streams.count > before->streams.count) statement.stream = ast->streams.items[before->streams.count];
    if (ast->globals.count > before->globals.count) statement.global = ast->globals.items[before->globals.count];
    if (ast->connectors.count == before->connectors.count) PUSH(p->front, out, statement);
}

struct ast *parser_run(struct front *front, struct tokens tokens)
{
    struct parser p = {.front = front, .tokens = tokens, .ast = arena_zalloc(&front->arena, sizeof *p.ast)};
    struct statement_list statements = {0};
    while (p.tokens.items[p.at].kind != TOKEN_END) {
        p.statement = p.at;
        p.ast->statements_count++;
        const struct ast before = *p.ast;
        if (parse_top_level(&p)) {
            record_statement(&p, &before, &statements);
            continue;
        }
        recover(&p);
        p = (struct parser){.front = front, .ast = p.ast, .tokens = tokens, .at = p.at};
    }
    fingerprint_streams(front, &statements);
    for (uint32_t i = 0; i < tokens.count; i++)
        if (tokens.items[i].kind == TOKEN_STRING) p.ast->line_breaks += text_count_line_breaks(tokens.items[i].text);
    for (uint32_t i = 0; p.ast->tables.count > 0 && i < tokens.count; i++)
        if (tokens.items[i].kind == TOKEN_NAME && tokens.items[i + 1].kind != TOKEN_PAREN_OPEN)
            PUSH(front, &p.ast->names, tokens.items[i].text);
    return p.ast;
}

struct expr *parser_run_placeholder(struct front *front, struct ast *ast, struct tokens tokens)
{
    struct parser p = {.front = front, .ast = ast, .tokens = tokens, .brackets = 1};
    struct expr *expr = parse_expr(&p);
    return expr != NULL && parser_expect(&p, TOKEN_BRACE_CLOSE, "`${...}` must contain exactly one expression") ? expr
                                                                                                                : NULL;
}
