/* Emits the terms of an alarm, which are the values that explain its conditions to a person.
 *
 * A term is an input, such as a field, a column, a global or a call of prev(), or it is an operand of a comparison.
 * Inner terms come first, and the outer ones read them with OP_HELD. */
#include "common/vpl/emit/emit.h"

#define COMPUTED_TEXT_BYTES_MAX 120u /* A longer operand is explained only by its inputs. */

struct terms {
    struct emitter *e;
    struct program_alarm_term items[PROGRAM_ALARM_TERMS_MAX];
    uint32_t count;
    uint32_t used; /* The terms of the current parameter, as a bit set. */
    bool has_secret_globals; /* A connector has a computed parameter, so a global could hold its password. */
};

/* ---- Collecting terms ---- */
static bool find_global(void *found, struct expr *expr)
{
    *(bool *)found |= (expr->kind == EXPR_NAME && expr->resolved == RESOLVED_GLOBAL) ||
                      (expr->kind == EXPR_CALL && expr->builtin == BUILTIN_COUNT);
    return true;
}

static bool has_computed_connector(const struct ast *ast)
{
    for (uint32_t c = 0; c < ast->connectors.count; c++)
        for (uint32_t i = 0; i < ast->connectors.items[c]->params.count; i++)
            if (ast->connectors.items[c]->params.items[i].value->kind != EXPR_LITERAL) return true;
    return false;
}

/* Returns the term with this text, or else a new one that has no code yet. Returns NULL if there are too many. Each
 * axis has its own literals. */
static struct program_alarm_term *find_or_add(struct terms *terms, struct text text, uint32_t literal_axis)
{
    uint32_t i = 0;
    while (i < terms->count && !(text_equal(terms->items[i].text, text) &&
                                 (!terms->items[i].is_literal || terms->items[i].axis == literal_axis)))
        i++;
    if (i == PROGRAM_ALARM_TERMS_MAX) return NULL;
    if (i == terms->count)
        terms->items[terms->count++] =
            (struct program_alarm_term){.text = text, .axis = i, .slot = PROGRAM_NONE, .held = PROGRAM_NONE};
    terms->used |= 1u << i;
    return &terms->items[i];
}

static struct program_alarm_term *add_expr(struct terms *terms, struct expr *expr, uint32_t literal_axis)
{
    struct program_alarm_term *term = find_or_add(terms, emit_source_text(terms->e, expr), literal_axis);
    if (term == NULL) return NULL;
    if (term->code.count == 0) {
        term->path = emit_path_of(terms->e, expr);
        term->code = emit_expr_code(terms->e, expr);
        term->is_constant = expr_is_constant(expr);
        term->may_be_secret = term->is_constant;
        if (terms->has_secret_globals) expr_visit(expr, find_global, &term->may_be_secret);
        term->is_literal = expr->kind == EXPR_LITERAL;
        term->is_given = expr->kind == EXPR_CALL && expr->is_given;
    }
    expr->held = (uint32_t)(term - terms->items) + 1;
    return term;
}

/* Adds the fields that a function reads from the event instead of its arguments. */
static void add_function_fields(struct terms *terms, const struct path_set *reads)
{
    struct emitter *e = terms->e;
    for (uint32_t path = 0; path < e->paths.count; path++) {
        OWNED(text_builder) name = {0};
        if (!path_set_has(reads, path)) continue;
        for (uint32_t i = 0; i < e->paths.items[path].segments_count; i++)
            text_append_format(&name, "%s%.*s", i == 0 ? "" : ".", TEXT_ARGS(e->paths.items[path].segments[i]));
        struct program_alarm_term *term = find_or_add(terms, emit_text(e, text_builder_view(&name)), PROGRAM_NONE);
        if (term == NULL || term->code.count > 0) continue;
        emit_begin(e);
        emit_op(e, OP_FIELD, path, 0, 1);
        term->code = emit_end(e);
        term->path = path;
    }
}

static bool is_input(const struct expr *expr)
{
    if (expr->kind == EXPR_CALL)
        return expr->builtin == BUILTIN_COUNT || builtin_has(expr->builtin, FN_EVENT | FN_METADATA | FN_HISTORY);
    /* Reading the row of `Table is null` would add a column to the table. */
    return expr->kind == EXPR_NAME || expr->kind == EXPR_ACCESS ||
           (expr->kind == EXPR_IS_NULL && is_looked_up(expr->operands.items[0]));
}

static bool is_threshold(const struct expr *expr)
{
    return expr->kind == EXPR_LITERAL && (expr->literal.kind == CONSTANT_INT || expr->literal.kind == CONSTANT_FLOAT ||
                                          expr->literal.kind == CONSTANT_DURATION);
}

/* Adds an operand whose inner terms have been added. Returns NULL if it is not worth showing. */
static struct program_alarm_term *add_operand(struct terms *terms, struct expr *operand, uint32_t literal_axis)
{
    if (operand->held > 0) return &terms->items[operand->held - 1];
    bool is_computed = operand->kind != EXPR_LITERAL && operand->to - operand->from <= COMPUTED_TEXT_BYTES_MAX;
    /* If an inner term is missing, the code could read prev() without its operator. */
    if (terms->count == PROGRAM_ALARM_TERMS_MAX || !(is_computed || is_threshold(operand))) return NULL;
    return add_expr(terms, operand, literal_axis);
}

static void add_comparison(struct terms *terms, struct expr *comparison)
{
    struct expr *const *operands = comparison->operands.items;
    bool is_membership = comparison->links.items[0].opcode >= OP_IN;
    uint32_t first = !is_membership && operands[0]->kind == EXPR_LITERAL;
    const struct program_alarm_term *subject = add_operand(terms, operands[first], PROGRAM_NONE);
    if (subject == NULL || is_membership) return;
    const struct program_alarm_term *limit = add_operand(terms, operands[!first], subject->axis);
    if (limit == NULL) return;
    for (uint32_t i = 0, from = limit->axis, to = subject->axis; i < terms->count; i++)
        if (terms->items[i].axis == from) terms->items[i].axis = to;
}

static bool collect(void *self, struct expr *expr)
{
    struct terms *terms = self;
    bool is_comparison =
        expr->kind == EXPR_CHAIN && expr->links.items[0].opcode >= OP_EQUAL && expr->links.items[0].opcode <= OP_NOT_IN;
    if (!is_comparison && !is_input(expr)) return true;
    bool is_call = expr->kind == EXPR_CALL;
    /* The name at the start of an access is not a value of its own. */
    bool has_inner =
        is_comparison ||
        (is_call ? !expr->is_given : expr->kind == EXPR_ACCESS && expr->operands.items[0]->kind != EXPR_NAME);
    for (uint32_t i = 0; has_inner && i < expr->operands.count; i++)
        expr_visit(expr->operands.items[i], collect, terms);
    for (uint32_t i = 0; expr->kind == EXPR_ACCESS && i < expr->suffixes.count; i++) {
        expr_visit(expr->suffixes.items[i].from, collect, terms);
        expr_visit(expr->suffixes.items[i].to, collect, terms);
    }
    if (is_call && expr->builtin == BUILTIN_COUNT) add_function_fields(terms, &terms->e->function_reads[expr->index]);
    if (is_comparison)
        add_comparison(terms, expr);
    else
        (void)add_expr(terms, expr, PROGRAM_NONE);
    return false;
}

/* ---- Held parts ---- */
struct part {
    struct expr *expr;
    uint32_t index;
};
struct parts {
    struct emitter *e;
    const struct program_alarm *alarm;
    LIST_OF(struct part) list;
};

/* Moves the marks of emit_alarm_tests() to the list, because the terms also use expr.held. */
static bool take_part(void *self, struct expr *expr)
{
    struct parts *parts = self;
    if (expr->held > 0 && expr->held <= 64 && !parts->alarm->held[expr->held - 1].is_retested)
        PUSH(parts->e->front, &parts->list, ((struct part){expr, expr->held - 1}));
    expr->held = 0;
    return true;
}

static bool find_computation(void *found, struct expr *expr)
{
    *(bool *)found |= expr->kind != EXPR_NAME && expr->kind != EXPR_ACCESS && expr->kind != EXPR_LITERAL;
    return true;
}

/* Finds the terms that only read a value. Storing a computed one would run code that the test may have skipped. */
static bool find_plain_terms(void *found, struct expr *expr)
{
    bool is_computed = false;
    if (expr->held == 0 || expr->kind == EXPR_LITERAL) return true;
    if (!expr->is_given) expr_visit(expr, find_computation, &is_computed);
    if (!is_computed) *(uint32_t *)found |= 1u << (expr->held - 1);
    return true;
}

static bool forget_term(void *self UNUSED, struct expr *expr)
{
    expr->held = 0;
    return true;
}

static bool has_several_parts(const struct program_alarm *alarm)
{
    uint32_t count = 0;
    for (uint32_t i = 0; alarm->is_retested && i < alarm->held_count; i++) count += !alarm->held[i].is_retested;
    return count > 1;
}

/* ---- The alarm ---- */
static void add_condition(struct terms *terms, const struct program_alarm *alarm, struct expr *condition)
{
    struct parts parts = {terms->e, alarm, {0}};
    expr_visit(condition, take_part, &parts);
    expr_visit(condition, collect, terms);
    for (uint32_t p = 0; has_several_parts(alarm) && p < parts.list.count; p++) {
        struct part part = parts.list.items[p];
        uint32_t plain = 0;
        if (part.expr->held > 0) terms->items[part.expr->held - 1].held = part.index;
        expr_visit(part.expr, find_plain_terms, &plain);
        for (uint32_t i = 0; i < terms->count; i++) terms->items[i].parts |= (uint64_t)(plain >> i & 1) << part.index;
    }
    expr_visit(condition, forget_term, NULL);
}

/* Selects the terms that the stored event cannot reproduce. */
static void assign_slots(struct terms *terms, struct program_alarm *alarm)
{
    for (struct program_alarm_term *term = terms->items; term < terms->items + terms->count; term++) {
        bool is_plain = !term->is_constant && (term->parts != 0 || term->path != PROGRAM_NONE);
        if (term->is_given || (is_plain && term->held == PROGRAM_NONE && has_several_parts(alarm)))
            term->slot = alarm->slots_count++;
    }
}

void emit_alarm_terms(struct emitter *e, const struct op *op, struct program_alarm *out)
{
    const struct alarm_decl *decl = &op->alarm;
    struct terms terms = {.e = e, .has_secret_globals = has_computed_connector(e->ast)};
    LIST_OF(struct program_alarm_condition) conditions = {0};
    for (const struct arg *arg = op->args.items; arg < op->args.items + op->args.count; arg++) {
        struct expr *value = arg->value;
        struct text name = arg->name.text;
        if (text_is(name, "labels") || text_is(name, "repeat") || text_is(name, "expect")) continue;
        terms.used = 0;
        if (value == decl->when || value == decl->clear || value == decl->raise_delay || value == decl->clear_delay)
            add_condition(&terms, out, value);
        PUSH(e->front, &conditions,
             ((struct program_alarm_condition){emit_text(e, name), emit_source_text(e, value), terms.used}));
    }
    assign_slots(&terms, out);
    out->terms = emit_copy(e, terms.items, terms.count, sizeof *out->terms);
    out->terms_count = terms.count;
    out->conditions = emit_copy(e, conditions.items, conditions.count, sizeof *out->conditions);
    out->conditions_count = conditions.count;
}
