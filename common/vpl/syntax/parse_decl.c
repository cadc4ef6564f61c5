/* Parses statements, blocks and top-level declarations. */
#include "common/vpl/syntax/parser.h"

static struct stmt *parse_stmt(struct parser *p);

/* ==== statements and blocks =========================================================================================
 */

struct layout { /* Parser state that is saved on entry to a block and restored on exit. */
    uint32_t indent_min;
    uint32_t statement;
    uint32_t statement_indent;
};

static struct layout layout_save(const struct parser *p)
{
    return (struct layout){p->indent_min, p->statement, p->statement_indent};
}

static void layout_restore(struct parser *p, struct layout saved)
{
    p->indent_min = saved.indent_min;
    p->statement = saved.statement;
    p->statement_indent = saved.statement_indent;
}

static bool parse_block_stmt(struct parser *p, struct block *out, uint32_t indent)
{
    p->statement = p->at;
    p->statement_indent = indent;
    struct stmt *stmt = parse_stmt(p);
    if (stmt == NULL) return false;
    PUSH(p->front, out, stmt);
    return true;
}

/* Parses the statements of an indented block, which must all have the same indentation. */
static bool parse_lines(struct parser *p, struct block *out, uint32_t indent)
{
    p->indent_min = indent;
    for (;;) {
        const struct token *token = parser_peek_at(p, 0);
        if (token->kind == TOKEN_END || (token->starts_line && token->indent < indent)) return true;
        p->statement = p->at;
        if (!token->starts_line) return parser_fail(p, "the end of the line", NULL);
        if (token->indent > indent)
            return parser_fail(p, front_format(p->front, "a statement in column %u", indent + 1),
                               "all statements in a block must have the same indentation");
        if (!parse_block_stmt(p, out, indent)) return false;
    }
}

static bool parse_block(struct parser *p, struct block *out, const struct token *header)
{
    const struct token *first = parser_peek_at(p, 0);
    bool is_inside = first->indent > header->indent && first->indent >= p->indent_min;
    if (first->kind == TOKEN_END || (first->starts_line && !is_inside)) {
        report(p->front, E015, header->at, "add at least one statement after `:`", "`%.*s` block is empty",
               TEXT_ARGS(header->text));
        return false;
    }
    if (!parser_enter(p)) return false;
    struct layout saved = layout_save(p);
    bool is_parsed = first->starts_line ? parse_lines(p, out, first->indent) : parse_block_stmt(p, out, header->indent);
    layout_restore(p, saved);
    parser_leave(p);
    return is_parsed;
}

static struct stmt *new_stmt(struct parser *p, enum stmt_kind kind, const struct token *first)
{
    struct stmt *stmt = arena_zalloc(&p->front->arena, sizeof *stmt);
    stmt->kind = kind;
    stmt->at = first->at;
    return stmt;
}

static bool parse_let(struct parser *p, struct stmt *stmt, const struct token *first)
{
    stmt->is_var = text_is(first->text, "var");
    parser_consume(p);
    if (!parser_expect_name(p, &stmt->name, "a name")) return false;
    if (parser_accept(p, TOKEN_COLON) && (stmt->type = parse_type_expr(p)) == NULL) return false;
    return parser_expect(p, TOKEN_IS, NULL) && (stmt->expr = parse_expr(p)) != NULL;
}

static bool parse_assign(struct parser *p, struct stmt *stmt)
{
    if (!parser_expect_name(p, &stmt->name, "a name")) return false;
    parser_consume(p);
    return (stmt->expr = parse_expr(p)) != NULL;
}

static bool parse_branch(struct parser *p, struct stmt *stmt, struct expr *condition, const struct token *header)
{
    struct branch branch = {.condition = condition};
    if (!parser_expect(p, TOKEN_COLON, NULL) || !parse_block(p, &branch.block, header)) return false;
    PUSH(p->front, &stmt->branches, branch);
    return true;
}

/* Accepts an `elif` or `else` unless it is indented less than the `if` at `first`. */
static const struct token *accept_branch(struct parser *p, const char *word, const struct token *first)
{
    const struct token *token = parser_peek(p);
    if (!parser_is_word(p, word) || (token->starts_line && token->indent < first->indent)) return NULL;
    return parser_consume(p);
}

static bool parse_if_branches(struct parser *p, struct stmt *stmt, struct expr *condition, const struct token *first)
{
    if (!parse_branch(p, stmt, condition, first)) return false;
    for (const struct token *header; (header = accept_branch(p, "elif", first)) != NULL;) {
        condition = parse_expr(p);
        if (condition == NULL || !parse_branch(p, stmt, condition, header)) return false;
    }
    const struct token *header = accept_branch(p, "else", first);
    return header == NULL || parse_branch(p, stmt, NULL, header);
}

/* Looks past the condition to distinguish the statement `if c: ...` from the expression `if c then a else b`. */
static bool parse_if_stmt(struct parser *p, struct stmt *stmt, const struct token *first)
{
    uint32_t scan = 1, open = 0;
    for (const struct token *token; (token = parser_peek_at(p, scan))->kind != TOKEN_END; scan++) {
        open += parser_opens(token->kind);
        open -= parser_closes(token->kind) && open > 0;
        if (open == 0 && (token->kind == TOKEN_COLON || (token->kind == TOKEN_NAME && text_is(token->text, "then"))))
            break;
    }
    if (parser_peek_at(p, scan)->kind == TOKEN_NAME) {
        stmt->kind = STMT_EXPR;
        return (stmt->expr = parse_expr(p)) != NULL;
    }
    parser_consume(p);
    struct expr *condition = parse_expr(p);
    return condition != NULL && parse_if_branches(p, stmt, condition, first);
}

static bool parse_loop(struct parser *p, struct stmt *stmt, const struct token *first)
{
    parser_consume(p);
    if (stmt->kind == STMT_FOR && (!parser_expect_name(p, &stmt->name, "a name") || !parser_accept_word(p, "in")))
        return stmt->name.text.length > 0 && parser_fail(p, "`in`", "write `for x in list:`");
    stmt->expr = parse_expr(p);
    if (stmt->expr == NULL || !parser_expect(p, TOKEN_COLON, NULL)) return false;
    p->loops++;
    bool is_parsed = parse_block(p, &stmt->block, first);
    p->loops--;
    return is_parsed;
}

static bool parse_return(struct parser *p, struct stmt *stmt)
{
    if (p->function == NULL) return parser_fail(p, "a declaration", "`return` is only allowed inside a function");
    parser_consume(p);
    bool was_bound = p->is_line_bound;
    p->is_line_bound = true;
    bool is_parsed = parser_is(p, TOKEN_END) || (stmt->expr = parse_expr(p)) != NULL;
    p->is_line_bound = was_bound;
    return is_parsed;
}

static bool parse_jump(struct parser *p)
{
    if (p->function == NULL)
        return parser_fail(p, "a declaration", "`break` and `continue` are only allowed in a loop inside a function");
    if (p->loops == 0) return parser_fail(p, "a statement", "`break` and `continue` are only allowed inside a loop");
    parser_consume(p);
    return true;
}

static bool parse_emit(struct parser *p, struct stmt *stmt)
{
    parser_consume(p);
    if (p->function != NULL) p->function->has_emit = true;
    return parser_expect_name(p, &stmt->name, "an event type") && parse_args(p, &stmt->items, true);
}

static bool parse_keyword(struct parser *p, struct stmt *stmt, const struct token *first)
{
    switch (stmt->kind) {
    case STMT_LET: return parse_let(p, stmt, first);
    case STMT_ASSIGN: return parse_assign(p, stmt);
    case STMT_IF: return parse_if_stmt(p, stmt, first);
    case STMT_WHILE:
    case STMT_FOR: return parse_loop(p, stmt, first);
    case STMT_RETURN: return parse_return(p, stmt);
    case STMT_BREAK:
    case STMT_CONTINUE: return parse_jump(p);
    case STMT_EMIT: return parse_emit(p, stmt);
    case STMT_EXPR: return (stmt->expr = parse_expr(p)) != NULL;
    }
    UNREACHABLE();
}

/* True if the keyword is followed by a variable name. A name on the same line always counts. A name on the next line
 * counts only if `follower` or `word` comes after it, as in `let x =` and `for x in`. */
static bool has_name(const struct parser *p, enum token_kind follower, const char *word)
{
    const struct token *next = parser_peek_at(p, 1), *third = parser_peek_at(p, 2);
    if (next->kind != TOKEN_NAME) return false;
    return !next->starts_line || third->kind == follower ||
           (word != NULL && third->kind == TOKEN_NAME && text_is(third->text, word));
}

/* Classifies the next statement. Keywords are contextual, because words such as `emit` and `while` can also be field
 * names. */
static enum stmt_kind stmt_kind_of(const struct parser *p)
{
    const struct token *first = parser_peek(p), *next = parser_peek_at(p, 1);
    if (first->kind != TOKEN_NAME) return STMT_EXPR;
    if (next->kind == TOKEN_ASSIGN) return STMT_ASSIGN;
    if (text_is(first->text, "if")) return STMT_IF;
    if (text_is(first->text, "return")) return STMT_RETURN;
    if (text_is(first->text, "break")) return STMT_BREAK;
    if (text_is(first->text, "continue")) return STMT_CONTINUE;
    if (text_is(first->text, "while") && parser_begins_operand(next->kind)) return STMT_WHILE;
    if (next->kind != TOKEN_NAME) return STMT_EXPR;
    bool is_let = text_is(first->text, "let") || text_is(first->text, "const") || text_is(first->text, "var");
    if (is_let && has_name(p, TOKEN_IS, NULL)) return STMT_LET;
    if (text_is(first->text, "for") && has_name(p, TOKEN_COLON, "in")) return STMT_FOR;
    if (text_is(first->text, "emit") && parser_peek_at(p, 2)->kind == TOKEN_PAREN_OPEN) return STMT_EMIT;
    return STMT_EXPR;
}

static struct stmt *parse_stmt(struct parser *p)
{
    const struct token *first = parser_peek(p);
    struct stmt *stmt = new_stmt(p, stmt_kind_of(p), first);
    return parse_keyword(p, stmt, first) ? stmt : NULL;
}

/* ==== declarations ==================================================================================================
 */

/* Type annotations. Only the checker uses them, so element types are parsed but not stored. */

/* Consumes a closing `>`. Splits the `>>` token at the end of a type such as `Stream<Stream<int>>`. */
static bool close_angle(struct parser *p)
{
    struct token *token = &p->tokens.items[p->at];
    if (!parser_is(p, TOKEN_SHIFT_RIGHT)) return parser_expect(p, TOKEN_GREATER, NULL);
    token->kind = TOKEN_GREATER;
    token->at.column++;
    token->text = TEXT(">");
    return true;
}

static bool parse_stream_type(struct parser *p)
{
    parser_consume(p);
    return parse_type_expr(p) != NULL && close_angle(p);
}

static bool parse_bracketed(struct parser *p, enum token_kind open, enum token_kind close, enum token_kind separator,
                            uint32_t min, uint32_t max)
{
    struct bracket bracket;
    if (!parser_open(p, open, &bracket)) return false;
    for (uint32_t i = 0; i < max; i++) {
        if (parse_type_expr(p) == NULL) return false;
        if (i + 1 < max && !parser_is(p, separator) && i + 1 >= min) break;
        if (i + 1 < max && !parser_expect(p, separator, NULL)) return false;
    }
    return parser_close(p, close, &bracket);
}

static bool parse_composite(struct parser *p, struct type_expr *type)
{
    switch (parser_peek(p)->kind) {
    case TOKEN_BRACKET_OPEN:
        type->kind = TYPE_EXPR_ARRAY;
        return parse_bracketed(p, TOKEN_BRACKET_OPEN, TOKEN_BRACKET_CLOSE, TOKEN_COMMA, 1, 1);
    case TOKEN_BRACE_OPEN:
        type->kind = TYPE_EXPR_MAP;
        return parse_bracketed(p, TOKEN_BRACE_OPEN, TOKEN_BRACE_CLOSE, TOKEN_COLON, 2, 2);
    case TOKEN_PAREN_OPEN:
        type->kind = TYPE_EXPR_TUPLE;
        return parse_bracketed(p, TOKEN_PAREN_OPEN, TOKEN_PAREN_CLOSE, TOKEN_COMMA, 2, UINT32_MAX);
    default: break;
    }
    if (!parser_expect_name(p, &type->name, "a type")) return false;
    if (!text_is(type->name.text, "Stream") || !parser_is(p, TOKEN_LESS)) return true;
    type->kind = TYPE_EXPR_STREAM;
    if (!parser_enter(p) || !parse_stream_type(p)) return false;
    parser_leave(p);
    return true;
}

struct type_expr *parse_type_expr(struct parser *p)
{
    struct type_expr *type = arena_zalloc(&p->front->arena, sizeof *type);
    type->kind = TYPE_EXPR_NAME;
    type->name.at = parser_peek(p)->at;
    if (!parse_composite(p, type)) return NULL;
    parser_accept(p, TOKEN_QUESTION);
    return type;
}

/* ---- Connectors, events, types, globals ---- */

static bool parse_connector(struct parser *p)
{
    struct connector_decl *connector = arena_zalloc(&p->front->arena, sizeof *connector);
    struct bracket bracket;
    connector->has_syntax_error = true;
    parser_consume(p);
    if (!parser_expect_name(p, &connector->name, "a connector name")) return false;
    PUSH(p->front, &p->ast->connectors, connector);
    if (!parser_expect(p, TOKEN_IS, "write `connector Name = mqtt(host: \"...\")`") ||
        !parser_expect_name(p, &connector->kind, "a connector type") || !parser_open(p, TOKEN_PAREN_OPEN, &bracket) ||
        !parse_params(p, &connector->params, TOKEN_PAREN_CLOSE) || !parser_close(p, TOKEN_PAREN_CLOSE, &bracket))
        return false;
    connector->has_syntax_error = false;
    return true;
}

static bool parse_table(struct parser *p)
{
    static const char usage[] = "write `table Name = csv(\"name.csv\")` or `table Name = json(\"name.json\")`";
    struct table_decl *table = arena_zalloc(&p->front->arena, sizeof *table);
    struct bracket bracket;
    table->has_error = true;
    parser_consume(p);
    if (!parser_expect_name(p, &table->name, "a table name")) return false;
    PUSH(p->front, &p->ast->tables, table);
    if (!parser_expect(p, TOKEN_IS, usage)) return false;
    table->is_csv = parser_accept_word(p, "csv");
    if (!table->is_csv && !parser_accept_word(p, "json")) return parser_fail(p, "`csv` or `json`", usage);
    if (!parser_open(p, TOKEN_PAREN_OPEN, &bracket)) return false;
    if (!parser_is(p, TOKEN_STRING)) return parser_fail(p, "a file name in quotes", usage);
    const struct token *path = parser_consume(p);
    table->path = (struct name){.text = path->text, .at = path->at};
    table->has_error = !parser_close(p, TOKEN_PAREN_CLOSE, &bracket);
    return !table->has_error;
}

static bool parse_field(struct parser *p, struct event_decl *event)
{
    struct field_decl field = {0};
    if (!parser_expect_name(p, &field.name, "a field name") || !parser_expect(p, TOKEN_COLON, "write `name: type`"))
        return false;
    field.type = parse_type_expr(p);
    if (field.type == NULL) return false;
    PUSH(p->front, &event->fields, field);
    parser_accept(p, TOKEN_COMMA);
    return true;
}

/* Parses the fields of an event declaration. An indented field list ends at the first line that is not indented more
 * than `event`. */
static bool parse_fields(struct parser *p, struct event_decl *event, const struct token *header)
{
    const struct token *first = parser_peek_at(p, 0);
    uint32_t indent_min = p->indent_min;
    if (first->starts_line && first->indent > header->indent) p->indent_min = header->indent + 1;
    bool is_parsed = true;
    while (is_parsed && parser_is(p, TOKEN_NAME) && parser_peek_at(p, 1)->kind == TOKEN_COLON)
        is_parsed = parse_field(p, event);
    p->indent_min = indent_min;
    return is_parsed;
}

static bool parse_event(struct parser *p)
{
    struct event_decl *event = arena_zalloc(&p->front->arena, sizeof *event);
    event->has_syntax_error = true;
    const struct token *header = parser_consume(p);
    if (!parser_expect_name(p, &event->name, "an event type name")) return false;
    PUSH(p->front, &p->ast->events, event);
    if (parser_accept_word(p, "extends") && !parser_expect_name(p, &event->parent, "an event type")) return false;
    if (!parser_expect(p, TOKEN_COLON, "write `event Name: field: type`") || !parse_fields(p, event, header))
        return false;
    event->has_syntax_error = false;
    return true;
}

static bool parse_type(struct parser *p)
{
    struct type_decl *type = arena_zalloc(&p->front->arena, sizeof *type);
    parser_consume(p);
    if (!parser_expect_name(p, &type->name, "a type name")) return false;
    PUSH(p->front, &p->ast->types, type);
    return parser_expect(p, TOKEN_IS, NULL) && (type->type = parse_type_expr(p)) != NULL;
}

static bool parse_global(struct parser *p, bool is_assignment)
{
    struct global_decl *global = arena_zalloc(&p->front->arena, sizeof *global);
    global->is_assignment = is_assignment;
    global->is_var = parser_is_word(p, "var");
    if (!is_assignment) parser_consume(p);
    if (!parser_expect_name(p, &global->name, "a name")) return false;
    PUSH(p->front, &p->ast->globals, global);
    if (!is_assignment && parser_accept(p, TOKEN_COLON) && (global->type = parse_type_expr(p)) == NULL) return false;
    return parser_expect(p, is_assignment ? TOKEN_ASSIGN : TOKEN_IS, NULL) && (global->value = parse_expr(p)) != NULL;
}

/* ---- Functions ---- */

static bool parse_fn_param(struct parser *p, struct fn_decl *function)
{
    struct field_decl param = {0};
    struct position at = parser_peek(p)->at;
    if (!parser_expect_name(p, &param.name, "a parameter name")) return false;
    if (parser_accept(p, TOKEN_COLON) && (param.type = parse_type_expr(p)) == NULL) return false;
    if (!parser_check_limit(p, at, function->params.count, LIMIT_VPL_ITEMS_MAX, "parameters")) return false;
    PUSH(p->front, &function->params, param);
    return true;
}

static bool parse_fn_params(struct parser *p, struct fn_decl *function)
{
    struct bracket bracket;
    if (!parser_open(p, TOKEN_PAREN_OPEN, &bracket)) return false;
    function->params_from = p->tokens.items[p->at - 1].to;
    if (!parser_is(p, TOKEN_PAREN_CLOSE)) {
        do {
            if (!parse_fn_param(p, function)) return false;
        } while (parser_accept(p, TOKEN_COMMA));
    }
    return parser_close(p, TOKEN_PAREN_CLOSE, &bracket);
}

static bool parse_fn(struct parser *p)
{
    struct fn_decl *function = arena_zalloc(&p->front->arena, sizeof *function);
    function->has_syntax_error = true;
    const struct token *header = parser_consume(p);
    if (!parser_expect_name(p, &function->name, "a function name")) return false;
    PUSH(p->front, &p->ast->functions, function);
    if (!parse_fn_params(p, function)) return false;
    if (parser_accept(p, TOKEN_ARROW) && (function->result = parse_type_expr(p)) == NULL) return false;
    if (!parser_expect(p, TOKEN_COLON, "write `fn name(x): expression`")) return false;
    p->function = function;
    bool is_parsed = parse_block(p, &function->block, header);
    p->function = NULL;
    function->has_syntax_error = !is_parsed;
    return is_parsed;
}

/* ---- Rejected and ignored declarations ---- */

/* Reports an `import` that could not be expanded. The preprocessor has already replaced the valid ones. */
static bool parse_import(struct parser *p)
{
    struct name alias;
    const struct token *first = parser_consume(p);
    if (!parser_is(p, TOKEN_STRING)) return parser_fail(p, "a string", "write `import \"other.vpl\"`");
    struct text path = parser_consume(p)->text;
    if (p->front->options->mode == VPL_DEPLOY)
        report(p->front, E035, first->at, NULL, "`import` is not available in a deployed pipeline");
    else
        report(p->front, E093, first->at, "`import` must be at the start of a line", "cannot import `%.*s`",
               TEXT_ARGS(path));
    return !parser_accept_word(p, "as") || parser_expect_name(p, &alias, "a name");
}

static bool parse_context(struct parser *p)
{
    struct name name;
    report(p->front, W023, parser_consume(p)->at, "streams do not need a context, so remove the declaration",
           "`context` has no effect");
    return parser_expect_name(p, &name, "a name") && (!parser_is(p, TOKEN_PAREN_OPEN) || parser_skip_balanced(p));
}

static bool parse_config_lines(struct parser *p, const struct token *header)
{
    const struct token *first = parser_peek_at(p, 0);
    if (first->kind == TOKEN_END || (first->starts_line && first->indent <= header->indent)) {
        report(p->front, E015, header->at, "add at least one parameter after `:`", "`config` block is empty");
        return false;
    }
    p->indent_min = first->starts_line ? first->indent : p->indent_min;
    bool is_parsed = true;
    while (is_parsed && parser_is(p, TOKEN_NAME) && parser_peek_at(p, 1)->kind == TOKEN_COLON) {
        parser_consume(p);
        parser_consume(p);
        is_parsed = parse_constant(p) != NULL;
    }
    p->indent_min = 0;
    return is_parsed;
}

static bool parse_config(struct parser *p)
{
    struct name kind;
    struct arg_list params = {0};
    struct bracket bracket;
    const struct token *header = parser_consume(p);
    report(p->front, W023, header->at, NULL, "`config` has no effect");
    if (parser_accept(p, TOKEN_COLON)) return parse_config_lines(p, header);
    return parser_expect_name(p, &kind, "a name or `:`") && parser_open(p, TOKEN_BRACE_OPEN, &bracket) &&
           parse_params(p, &params, TOKEN_BRACE_CLOSE) && parser_close(p, TOKEN_BRACE_CLOSE, &bracket);
}

/* ---- Declaration loops ---- */

/* Detects a malformed declaration loop. The preprocessor has expanded the valid ones, so any remaining `for` over a
 * range in column 1 is an error. */
static bool is_bad_loop(const struct parser *p)
{
    if (!parser_is_word(p, "for") || parser_peek(p)->indent > 0 || parser_peek_at(p, 1)->kind != TOKEN_NAME)
        return false;
    uint32_t i = 2;
    for (; !parser_peek_at(p, i)->starts_line && parser_peek_at(p, i)->kind != TOKEN_COLON; i++)
        if (parser_peek_at(p, i)->kind == TOKEN_RANGE || parser_peek_at(p, i)->kind == TOKEN_RANGE_INCLUSIVE)
            return true;
    return false;
}

static bool skip_bad_loop(struct parser *p)
{
    report(p->front, E092, parser_consume(p)->at,
           "use integer bounds, as in `for i in 0..3:`, and indent the declarations on the following lines",
           "invalid declaration loop");
    while (parser_peek_at(p, 0)->kind != TOKEN_END &&
           !(parser_peek_at(p, 0)->starts_line && parser_peek_at(p, 0)->indent == 0))
        parser_consume(p);
    return true;
}

/* ---- The top level ---- */

static const struct {
    const char *word;
    bool (*parse)(struct parser *p);
} declarations[] = {
    {"connector", parse_connector}, {"event", parse_event},     {"type", parse_type},     {"fn", parse_fn},
    {"stream", parse_stream},       {"pattern", parse_pattern}, {"import", parse_import}, {"context", parse_context},
    {"config", parse_config},       {"table", parse_table},
};

static bool is_global_word(struct text word)
{
    return text_is(word, "let") || text_is(word, "const") || text_is(word, "var");
}

/* Detects and reports a stream declaration without the `stream` keyword, such as `X = ...` or `Reading.from(...)`. */
static bool reject_missing_stream_keyword(struct parser *p)
{
    const struct token *first = parser_peek(p), *next = parser_peek_at(p, 1);
    if (first->kind != TOKEN_NAME || next->starts_line) return false;
    bool is_chain = next->kind == TOKEN_DOT && parser_peek_at(p, 2)->kind == TOKEN_NAME &&
                    parser_peek_at(p, 3)->kind == TOKEN_PAREN_OPEN;
    if (next->kind != TOKEN_IS && !is_chain) return false;
    const char *named =
        front_format(p->front, "write `stream %.*s = ...` to declare a stream, or use `let` to declare a value",
                     TEXT_ARGS(first->text));
    parser_fail(p, "a declaration", is_chain ? "write `stream X = ...`" : named);
    return true;
}

/* Detects and reports a misspelled declaration keyword, such as `steam X = ...`, or an SQL query. */
static bool reject_misspelled_keyword(struct parser *p)
{
    const struct token *first = parser_peek(p), *next = parser_peek_at(p, 1);
    if (first->kind != TOKEN_NAME || next->kind != TOKEN_NAME || next->starts_line) return false;
    if (text_is(first->text, "SELECT") || text_is(first->text, "select"))
        return !parser_fail(p, "a declaration", "write `stream X = Event.where(condition).select(name, ...)`");
    struct suggest suggest = suggest_start(p->front, first->text);
    for (uint32_t i = 0; i < ARRAY_COUNT(declarations); i++) suggest_offer_standard(&suggest, declarations[i].word);
    if (suggest.nearest.best.length == 0) return false;
    parser_fail(p, "a declaration", suggest_hint(p->front, &suggest, NULL));
    return true;
}

static bool parse_top_stmt(struct parser *p)
{
    const struct token *first = parser_peek(p);
    /* Reject tokens left over from the previous declaration, such as `for 5m` in `E where x > 80 for 5m`. Programs that
     * a coordinator already accepted are exempt, so that they keep running. */
    if (!first->starts_line && !p->front->options->was_accepted)
        return parser_fail(p, "an operator or the end of the line",
                           first->kind == TOKEN_IS ? "use `==` to compare values" : NULL);
    if (reject_misspelled_keyword(p) || reject_missing_stream_keyword(p)) return false;
    bool is_comment =
        first->kind == TOKEN_MINUS && parser_peek_at(p, 1)->kind == TOKEN_MINUS && !p->front->options->was_accepted;
    if (is_comment || (first->kind != TOKEN_END && !parser_begins_operand(first->kind)))
        return parser_fail(p, "a declaration", NULL);
    if (parse_stmt(p) == NULL) return false;
    report(p->front, W022, first->at, NULL, "top-level statement has no effect");
    return true;
}

bool parse_top_level(struct parser *p)
{
    const struct token *first = parser_peek(p);
    if (first->kind == TOKEN_NAME && parser_peek_at(p, 1)->kind == TOKEN_ASSIGN) return parse_global(p, true);
    if (first->kind == TOKEN_NAME && is_global_word(first->text)) return parse_global(p, false);
    for (uint32_t i = 0; i < ARRAY_COUNT(declarations); i++)
        if (parser_is_word(p, declarations[i].word)) return declarations[i].parse(p);
    if (is_bad_loop(p)) return skip_bad_loop(p);
    return parse_top_stmt(p);
}
