/* Parses stream declarations and named patterns. */
#include "common/vpl/syntax/parser.h"

static bool is_step_word(const struct token *token)
{
    return token->kind == TOKEN_NAME && (text_is(token->text, "where") || text_is(token->text, "as"));
}

static bool parse_where(struct parser *p, struct step *step)
{
    if (step->where != NULL) return parser_fail(p, "only one `where`", "combine the conditions with `and`");
    parser_consume(p);
    step->where = parse_step_predicate(p);
    return step->where != NULL;
}

static bool parse_as(struct parser *p, struct name *alias)
{
    if (alias->text.length > 0) return parser_fail(p, "only one alias", NULL);
    parser_consume(p);
    return parser_expect_name(p, alias, "an alias");
}

static bool parse_step_tail(struct parser *p, struct step *step)
{
    for (;;) {
        if (parser_is_word(p, "where")) {
            if (!parse_where(p, step)) return false;
        } else if (parser_is_word(p, "as")) {
            if (!parse_as(p, &step->alias)) return false;
        } else {
            return true;
        }
    }
}

static bool parse_count(struct parser *p, uint64_t *out)
{
    if (!parser_is(p, TOKEN_INT)) return parser_fail(p, "a number of events", "write `B{3}`, `B{2,5}` or `B{3,}`");
    *out = parser_consume(p)->integer;
    return true;
}

/* Parses the counts of a step: "{" INT [ "," [ INT ] ] "}" */
static bool parse_counts(struct parser *p, struct step *step)
{
    struct bracket bracket;
    uint64_t min = 0;
    if (!parser_open(p, TOKEN_BRACE_OPEN, &bracket) || !parse_count(p, &min)) return false;
    uint64_t max = min;
    bool is_range = parser_accept(p, TOKEN_COMMA), is_unbounded = is_range && parser_is(p, TOKEN_BRACE_CLOSE);
    if (is_range && !is_unbounded && !parse_count(p, &max)) return false;
    if (min > max || max > LIMIT_VPL_STEP_COUNT_MAX || (max == 0 && !is_unbounded))
        report(p->front, E062, bracket.at,
               front_format(p->front, "in `{n,m}`, m must be from 1 to %u and at least n", LIMIT_VPL_STEP_COUNT_MAX),
               "invalid number of events for this step");
    step->loop = min == 0 ? PROGRAM_LOOP_ANY : PROGRAM_LOOP_MANY;
    step->count_min = (uint32_t)min;
    step->count_max = is_unbounded ? 0 : (uint32_t)max;
    return parser_close(p, TOKEN_BRACE_CLOSE, &bracket);
}

/* Parses a step: [ "all" ] ID [ "+" | "*" | "?" | counts ] { "where" predicate | "as" ID } */
static bool parse_step(struct parser *p, struct step *step)
{
    const struct token *next = parser_peek_at(p, 1);
    if (parser_is_word(p, "all") && next->kind == TOKEN_NAME && !is_step_word(next)) {
        parser_consume(p);
        step->loop = PROGRAM_LOOP_MANY;
    }
    if (!parser_expect_name(p, &step->source, "a stream or an event type")) return false;
    if (parser_accept(p, TOKEN_PLUS))
        step->loop = PROGRAM_LOOP_MANY;
    else if (parser_accept(p, TOKEN_STAR))
        step->loop = PROGRAM_LOOP_ANY;
    else if (parser_accept(p, TOKEN_QUESTION))
        step->loop = PROGRAM_LOOP_MAYBE;
    else if (parser_is(p, TOKEN_BRACE_OPEN) && !parse_counts(p, step))
        return false;
    return parse_step_tail(p, step);
}

/* ---- Merge, join, sequence ---- */

/* Parses an optional `.word(expr)` suffix. */
static bool parse_branch_condition(struct parser *p, struct expr **out, const char *word)
{
    struct bracket bracket;
    if (!parser_is(p, TOKEN_DOT)) return true;
    parser_consume(p);
    if (!parser_accept_word(p, word)) return parser_fail(p, front_format(p->front, "`%s`", word), NULL);
    if (!parser_open(p, TOKEN_PAREN_OPEN, &bracket)) return false;
    *out = parse_expr(p);
    return *out != NULL && parser_close(p, TOKEN_PAREN_CLOSE, &bracket);
}

static bool parse_branch_source(struct parser *p, struct step *step, enum source_kind kind)
{
    if (parser_is_word(p, "stream") && parser_peek_at(p, 1)->kind == TOKEN_NAME) {
        parser_consume(p);
        if (!parser_expect_name(p, &step->alias, "a name") || !parser_expect(p, TOKEN_IS, NULL)) return false;
    }
    bool is_all = kind == SOURCE_JOIN && parser_peek_at(p, 1)->kind == TOKEN_NAME && parser_accept_word(p, "all");
    if (!parser_expect_name(p, &step->source, "a stream or an event type")) return false;
    if (is_all) step->loop = PROGRAM_LOOP_MANY;
    if (kind == SOURCE_JOIN && parser_accept(p, TOKEN_QUESTION))
        step->loop = is_all ? PROGRAM_LOOP_ANY : PROGRAM_LOOP_MAYBE;
    return parse_branch_condition(p, &step->where, kind == SOURCE_MERGE ? "where" : "on");
}

/* Parses an argument of sequence(): ID ":" step [ "." "within" "(" expr ")" ] */
static bool parse_sequence_item(struct parser *p, struct step *step)
{
    return parser_expect_name(p, &step->alias, "a name") && parser_expect(p, TOKEN_COLON, "write `name: Type`") &&
           parse_step(p, step) && parse_branch_condition(p, &step->within, "within");
}

static bool parse_branches(struct parser *p, struct stream_decl *stream)
{
    struct bracket bracket;
    parser_consume(p);
    if (!parser_open(p, TOKEN_PAREN_OPEN, &bracket)) return false;
    for (;;) {
        struct step step = {0};
        struct position at = parser_peek(p)->at;
        bool is_parsed = stream->source == SOURCE_SEQUENCE ? parse_sequence_item(p, &step)
                                                           : parse_branch_source(p, &step, stream->source);
        if (!is_parsed) return false;
        uint32_t limit = stream->source == SOURCE_SEQUENCE ? LIMIT_VPL_STEPS_MAX : LIMIT_VPL_ITEMS_MAX;
        if (!parser_check_limit(p, at, stream->branches.count, limit,
                                stream->source == SOURCE_SEQUENCE ? "steps in this sequence" : "items in this list"))
            return false;
        PUSH(p->front, &stream->branches, step);
        if (!parser_accept(p, TOKEN_COMMA)) return parser_close(p, TOKEN_PAREN_CLOSE, &bracket);
    }
}

/* ---- Sources ---- */

#define FROM_SIGNATURE "write `Event.from(connector, topic: \"...\")`"

static bool parse_from(struct parser *p, struct stream_decl *stream)
{
    struct bracket bracket;
    struct arg connector = {0};
    stream->source = SOURCE_FROM;
    if (!parser_expect_name(p, &stream->step.source, "an event type")) return false;
    parser_consume(p);
    stream->source_at = parser_consume(p)->at;
    struct name name;
    if (!parser_open(p, TOKEN_PAREN_OPEN, &bracket)) return false;
    if (!parser_is(p, TOKEN_NAME) || parser_peek_at(p, 1)->kind == TOKEN_COLON)
        return parser_fail(p, "a connector", FROM_SIGNATURE);
    (void)parser_expect_name(p, &name, "a connector");
    connector.value = parse_new_expr(p, EXPR_NAME, name.at);
    connector.value->name = name.text;
    PUSH(p->front, &stream->args, connector);
    if (parser_accept(p, TOKEN_COMMA) && !parse_params(p, &stream->args, TOKEN_PAREN_CLOSE)) return false;
    return parser_close(p, TOKEN_PAREN_CLOSE, &bracket);
}

static bool is_from(const struct parser *p)
{
    const struct token *from = parser_peek_at(p, 2);
    return parser_is(p, TOKEN_NAME) && parser_peek_at(p, 1)->kind == TOKEN_DOT && from->kind == TOKEN_NAME &&
           text_is(from->text, "from") && parser_peek_at(p, 3)->kind == TOKEN_PAREN_OPEN;
}

static bool parse_source(struct parser *p, struct stream_decl *stream)
{
    static const struct {
        const char *word;
        enum source_kind kind;
    } words[] = {
        {"merge", SOURCE_MERGE}, {"join", SOURCE_JOIN}, {"sequence", SOURCE_SEQUENCE}, {"timer", SOURCE_TIMER}};
    stream->source_at = parser_peek(p)->at;
    if (is_from(p)) return parse_from(p, stream);
    if (parser_is_word(p, "from") && parser_peek_at(p, 1)->kind == TOKEN_PAREN_OPEN)
        return parser_fail(p, "an event type", FROM_SIGNATURE);
    for (uint32_t i = 0; i < ARRAY_COUNT(words); i++) {
        if (!parser_is_word(p, words[i].word) || parser_peek_at(p, 1)->kind != TOKEN_PAREN_OPEN) continue;
        stream->source = words[i].kind;
        if (stream->source != SOURCE_TIMER) return parse_branches(p, stream);
        parser_consume(p);
        return parse_args(p, &stream->args, false);
    }
    return parse_step(p, &stream->step);
}

/* ---- Operators ---- */

/* Parses the arguments of .lookup: "(" ID { "," NAME [ ":" expr ] } ")" */
static bool parse_table(struct parser *p, struct op *op)
{
    struct bracket bracket;
    op->step.is_table = true;
    if (!parser_open(p, TOKEN_PAREN_OPEN, &bracket) ||
        !parser_expect_name(p, &op->step.source, "a stream or an event type"))
        return false;
    if (parser_accept(p, TOKEN_COMMA) && !parse_more_args(p, &op->args, true)) return false;
    return parser_close(p, TOKEN_PAREN_CLOSE, &bracket);
}

/* Parses a field list: "(" [ "*" "," ] items ")" */
static bool parse_items(struct parser *p, struct op *op)
{
    struct bracket bracket;
    if (!parser_open(p, TOKEN_PAREN_OPEN, &bracket)) return false;
    op->copies_all_fields = op->info->id != OP_ID_AGGREGATE && parser_accept(p, TOKEN_STAR);
    bool has_more = !op->copies_all_fields || parser_accept(p, TOKEN_COMMA);
    return (!has_more || parse_more_args(p, &op->args, true)) && parser_close(p, TOKEN_PAREN_CLOSE, &bracket);
}

static bool parse_op_args(struct parser *p, struct op *op)
{
    struct bracket bracket;
    enum op_args args = op->info == NULL ? OP_ARGS_SKIP : op->info->args;
    if (!parser_is(p, TOKEN_PAREN_OPEN)) return parser_fail(p, "`(`", op->info == NULL ? NULL : op->info->signature);
    switch (args) {
    case OP_ARGS_EXPRS: return parse_args(p, &op->args, false);
    case OP_ARGS_ITEMS: return parse_items(p, op);
    case OP_ARGS_TABLE: return parse_table(p, op);
    case OP_ARGS_SKIP: return parser_skip_balanced(p);
    case OP_ARGS_STEP:
        return parser_open(p, TOKEN_PAREN_OPEN, &bracket) && parse_step(p, &op->step) &&
               parser_close(p, TOKEN_PAREN_CLOSE, &bracket);
    }
    UNREACHABLE();
}

static bool parse_call_op(struct parser *p, struct op *op)
{
    parser_consume(p);
    op->kind = OP_KIND_CALL;
    if (!parser_expect_name(p, &op->name, "an operator")) return false;
    op->info = operator_info_find(op->name.text);
    if (parser_accept_word(p, "as") && !parser_expect_name(p, &op->as, "an event type")) return false;
    return parse_op_args(p, op);
}

static bool parse_arrow_op(struct parser *p, struct op *op)
{
    op->kind = OP_KIND_ARROW;
    op->name.at = parser_consume(p)->at;
    const struct token *next = parser_peek_at(p, 1);
    op->step.is_negated = parser_is_word(p, "not") && next->kind == TOKEN_NAME;
    if (op->step.is_negated) parser_consume(p);
    return parse_step(p, &op->step);
}

/* Returns the span from `at` to the end of the last consumed token. */
static struct program_span span_from(const struct parser *p, struct position at)
{
    const struct token *last = &p->tokens.items[p->at - 1];
    struct program_span span = {at.line, at.column, last->at.line, last->at.column};
    for (const char *c = p->front->source.data + last->from; c < p->front->source.data + last->to; c++) {
        span.end_line += *c == '\n';
        span.end_column = *c == '\n' ? 1 : span.end_column + ((*c & 0xc0) != 0x80);
    }
    return span;
}

static bool parse_ops(struct parser *p, struct stream_decl *stream)
{
    for (;;) {
        struct op op = {.from = parser_peek(p)->from};
        struct position at = parser_peek(p)->at;
        if (parser_is(p, TOKEN_ARROW)) {
            if (!parse_arrow_op(p, &op)) return false;
        } else if (parser_is(p, TOKEN_DOT)) {
            if (!parse_call_op(p, &op)) return false;
        } else {
            return true;
        }
        if (!parser_check_limit(p, at, stream->ops.count, LIMIT_VPL_OPERATORS_MAX, "operators in this stream"))
            return false;
        op.span = span_from(p, at);
        op.to = p->tokens.items[p->at - 1].to;
        PUSH(p->front, &stream->ops, op);
    }
}

/* The name is declared even after a syntax error, so that uses of the stream cause no follow-up errors. */
bool parse_stream(struct parser *p)
{
    struct stream_decl *stream = arena_zalloc(&p->front->arena, sizeof *stream);
    stream->has_syntax_error = true;
    parser_consume(p);
    if (!parser_expect_name(p, &stream->name, "a stream name")) return false;
    PUSH(p->front, &p->ast->streams, stream);
    if (parser_accept(p, TOKEN_COLON) && parse_type_expr(p) == NULL) return false;
    if (!parser_expect(p, TOKEN_IS, "write `stream Name = Source.operator(...)`")) return false;
    struct position at = parser_peek(p)->at;
    if (!parse_source(p, stream)) return false;
    stream->source_span = span_from(p, at);
    stream->source_to = p->tokens.items[p->at - 1].to;
    if (!parse_ops(p, stream)) return false;
    stream->has_syntax_error = false;
    return true;
}

/* ---- Named patterns ---- */
static struct pattern *parse_pattern_or(struct parser *p);

static struct pattern *new_pattern(struct parser *p, enum pattern_kind kind)
{
    struct pattern *pattern = arena_zalloc(&p->front->arena, sizeof *pattern);
    pattern->kind = kind;
    pattern->at = parser_peek(p)->at;
    return pattern;
}

/* Appends the next step to a sequence. */
static bool parse_seq_item(struct parser *p, struct pattern *seq)
{
    struct step step = {0};
    struct position at = parser_peek(p)->at;
    step.is_negated =
        (parser_is_word(p, "NOT") || parser_is_word(p, "not")) && parser_peek_at(p, 1)->kind == TOKEN_NAME;
    if (step.is_negated) parser_consume(p);
    if (step.is_negated && seq->steps.count == 0)
        report(p->front, E025, at, "add a step before it", "a sequence cannot start with `NOT`");
    if (!parse_step(p, &step)) return false;
    if (!parser_check_limit(p, at, seq->steps.count, LIMIT_VPL_STEPS_MAX, "steps in this sequence")) return false;
    PUSH(p->front, &seq->steps, step);
    return true;
}

static bool parse_seq(struct parser *p, struct pattern *seq)
{
    struct bracket bracket;
    parser_consume(p);
    if (!parser_open(p, TOKEN_PAREN_OPEN, &bracket)) return false;
    do {
        if (!parse_seq_item(p, seq)) return false;
    } while (parser_accept(p, TOKEN_COMMA));
    return parser_close(p, TOKEN_PAREN_CLOSE, &bracket);
}

static struct pattern *parse_pattern_operand(struct parser *p)
{
    struct pattern *seq = new_pattern(p, PATTERN_SEQ);
    if (parser_is_word(p, "NOT") && parser_peek_at(p, 1)->kind != TOKEN_COMMA && parser_accept_word(p, "NOT"))
        report(p->front, E025, seq->at, NULL, "`NOT` is not allowed outside a sequence");
    if (parser_is_word(p, "SEQ") && parser_peek_at(p, 1)->kind == TOKEN_PAREN_OPEN)
        return parse_seq(p, seq) ? seq : NULL;
    if (parser_is(p, TOKEN_PAREN_OPEN)) {
        struct bracket bracket;
        struct pattern *inner = parser_open(p, TOKEN_PAREN_OPEN, &bracket) ? parse_pattern_or(p) : NULL;
        return inner != NULL && parser_close(p, TOKEN_PAREN_CLOSE, &bracket) ? inner : NULL;
    }
    do {
        if (!parse_seq_item(p, seq)) return NULL;
    } while (parser_accept(p, TOKEN_ARROW));
    return seq;
}

/* Parses operands separated by `word` (AND or OR). A single operand is returned without a parent node. */
static struct pattern *parse_pattern_operands(struct parser *p, enum pattern_kind kind, const char *word,
                                              struct pattern *(*parse)(struct parser *p))
{
    struct pattern *joined = new_pattern(p, kind);
    do {
        struct pattern *operand = parse(p);
        if (operand == NULL) return NULL;
        PUSH(p->front, &joined->operands, operand);
    } while (parser_accept_word(p, word));
    return joined->operands.count == 1 ? joined->operands.items[0] : joined;
}

static struct pattern *parse_pattern_and(struct parser *p)
{
    return parse_pattern_operands(p, PATTERN_AND, "AND", parse_pattern_operand);
}

static struct pattern *parse_pattern_or(struct parser *p)
{
    return parse_pattern_operands(p, PATTERN_OR, "OR", parse_pattern_and);
}

static bool parse_key(struct parser *p, struct pattern_decl *pattern)
{
    struct name key;
    if (!parser_accept_word(p, "partition")) return true;
    if (!parser_accept_word(p, "by")) return parser_fail(p, "`by`", NULL);
    if (!parser_expect_name(p, &key, "a field")) return false;
    pattern->key = parse_new_expr(p, EXPR_NAME, key.at);
    pattern->key->name = key.text;
    return true;
}

bool parse_pattern(struct parser *p)
{
    struct pattern_decl *pattern = arena_zalloc(&p->front->arena, sizeof *pattern);
    parser_consume(p);
    if (!parser_expect_name(p, &pattern->name, "a pattern name")) return false;
    PUSH(p->front, &p->ast->patterns, pattern);
    if (!parser_expect(p, TOKEN_IS, "write `pattern Name = A -> B within 1m`")) return false;
    struct pattern *root = parse_pattern_or(p);
    if (root == NULL) return false;
    if (parser_accept_word(p, "within") && (pattern->within = parse_expr(p)) == NULL) return false;
    if (!parse_key(p, pattern)) return false;
    pattern->root = root;
    return true;
}
