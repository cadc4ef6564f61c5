/* The operator table, and comparison and traversal of expressions. */
#include "common/vpl/syntax/ast.h"

/* ---- Operators ---- */
static const struct operator_info operators[] = {
#define X(id, name, args, is_supported, hint) {id, name, args, is_supported, (is_supported) ? "usage: " hint : hint},
#include "common/vpl/syntax/operator_names.def"
#undef X
};

const struct operator_info *operator_info_find(struct text name)
{
    for (unsigned i = 0; i < ARRAY_COUNT(operators); i++)
        if (text_is(name, operators[i].name)) return &operators[i];
    return NULL;
}

const struct operator_info *operator_info_at(unsigned index)
{
    return index < ARRAY_COUNT(operators) ? &operators[index] : NULL;
}

/* ---- Expression equality ---- */
static bool are_equal(const struct expr_list *a, const struct expr_list *b)
{
    bool is_equal = a->count == b->count;
    for (uint32_t i = 0; is_equal && i < a->count; i++) is_equal = expr_equal(a->items[i], b->items[i]);
    return is_equal;
}

static bool are_suffixes_equal(const struct expr *a, const struct expr *b)
{
    bool is_equal = a->suffixes.count == b->suffixes.count;
    for (uint32_t i = 0; is_equal && i < a->suffixes.count; i++) {
        const struct suffix *x = &a->suffixes.items[i], *y = &b->suffixes.items[i];
        is_equal = x->kind == y->kind && text_equal(x->name.text, y->name.text) && expr_equal(x->from, y->from) &&
                   expr_equal(x->to, y->to);
    }
    return is_equal;
}

static bool is_literal_equal(const struct constant *a, const struct constant *b)
{
    if (a->kind != b->kind || a->kind == CONSTANT_NULL) return a->kind == b->kind;
    if (a->kind == CONSTANT_STRING) return text_equal(a->string, b->string);
    return a->kind == CONSTANT_BOOL ? a->boolean == b->boolean : a->integer == b->integer;
}

bool expr_equal(const struct expr *a, const struct expr *b)
{
    if (a == NULL || b == NULL) return a == b;
    if (a->kind != b->kind || a->opcode != b->opcode || a->is_inclusive != b->is_inclusive ||
        !are_equal(&a->operands, &b->operands))
        return false;
    switch (a->kind) {
    case EXPR_LITERAL: return is_literal_equal(&a->literal, &b->literal);
    case EXPR_NAME:
    case EXPR_CALL: return text_equal(a->name, b->name);
    case EXPR_ACCESS: return are_suffixes_equal(a, b);
    case EXPR_CHAIN:
        for (uint32_t i = 0; i < a->links.count; i++)
            if (a->links.items[i].opcode != b->links.items[i].opcode) return false;
        return true;
    case EXPR_MAP: return false; /* Map literals are not used as keys, so they are never compared. */
    default: return true;
    }
}

/* ---- Traversal ---- */

void expr_visit(struct expr *expr, bool (*visit)(void *self, struct expr *expr), void *self)
{
    if (expr == NULL || !visit(self, expr)) return;
    for (uint32_t i = 0; i < expr->operands.count; i++) expr_visit(expr->operands.items[i], visit, self);
    for (uint32_t i = 0; expr->kind == EXPR_MAP && i < expr->entries.count; i++)
        expr_visit(expr->entries.items[i].value, visit, self);
    for (uint32_t i = 0; expr->kind == EXPR_ACCESS && i < expr->suffixes.count; i++) {
        expr_visit(expr->suffixes.items[i].from, visit, self);
        expr_visit(expr->suffixes.items[i].to, visit, self);
    }
}

static bool find_variable(void *found, struct expr *expr)
{
    bool is_variable = expr->kind == EXPR_NAME && expr->resolved != RESOLVED_GLOBAL;
    if (expr->kind == EXPR_CALL)
        is_variable = expr->is_given || expr->builtin == BUILTIN_COUNT || builtin_has(expr->builtin, FN_READS_INPUT);
    *(bool *)found |= is_variable;
    return !*(bool *)found;
}

bool expr_is_constant(struct expr *expr)
{
    bool has_variable = false;
    expr_visit(expr, find_variable, &has_variable);
    return !has_variable;
}

bool expr_is_condition(const struct expr *expr)
{
    if (expr->kind == EXPR_IS_NULL || (expr->kind == EXPR_UNARY && expr->opcode == OP_NOT)) return true;
    if (expr->kind != EXPR_CHAIN) return false;
    enum opcode opcode = expr->links.items[0].opcode;
    return opcode == OP_AND || opcode == OP_OR || (opcode >= OP_EQUAL && opcode <= OP_NOT_IN);
}

struct expr *fn_only_expression(const struct fn_decl *function)
{
    const struct stmt *only = function != NULL && function->block.count == 1 ? function->block.items[0] : NULL;
    return only != NULL && (only->kind == STMT_EXPR || only->kind == STMT_RETURN) ? only->expr : NULL;
}

bool expr_is_null_literal(const struct expr *expr)
{
    return expr->kind == EXPR_LITERAL && expr->literal.kind == CONSTANT_NULL;
}

bool expr_reads_metadata(const struct expr *expr)
{
    return expr->kind == EXPR_CALL && builtin_has(expr->builtin, FN_METADATA);
}

/* ---- Key names ---- */

static struct text header_name(struct front *front, const struct expr *name)
{
    if (name->kind != EXPR_LITERAL || name->literal.kind != CONSTANT_STRING) return TEXT("");
    return text_of(front_format(front, "header(%.*s)", TEXT_ARGS(name->literal.string)));
}

static struct text call_name(struct front *front, const struct expr *call)
{
    if (call->builtin == BUILTIN_HEADER && call->operands.count == 1)
        return header_name(front, call->operands.items[0]);
    if (call->builtin == BUILTIN_MESSAGE_KEY) return TEXT("message_key()");
    if (call->builtin != BUILTIN_TOPIC) return TEXT("");
    if (call->operands.count == 0) return TEXT("topic()");
    const struct expr *level = call->operands.items[0];
    if (level->kind != EXPR_LITERAL || level->literal.kind != CONSTANT_INT) return TEXT("");
    return text_of(front_format(front, "topic(%lld)", (long long)level->literal.integer));
}

struct text expr_key_name(struct front *front, const struct expr *expr)
{
    while (expr->key_component != NULL) expr = expr->key_component;
    OWNED(text_builder) name = {0};
    if (expr->kind == EXPR_CALL) return call_name(front, expr);
    const struct expr *first = expr->kind == EXPR_ACCESS ? expr->operands.items[0] : expr;
    if (first->kind != EXPR_NAME || (first->resolved != RESOLVED_FIELD && first->resolved != RESOLVED_QUALIFIER))
        return TEXT("");
    if (first->resolved == RESOLVED_FIELD) text_append(&name, first->name);
    for (uint32_t i = 0; expr != first && i < expr->suffixes.count; i++) {
        if (expr->suffixes.items[i].kind != SUFFIX_MEMBER) return TEXT("");
        if (name.length > 0) text_append_char(&name, '.');
        text_append(&name, expr->suffixes.items[i].name.text);
    }
    return arena_text(&front->arena, text_builder_view(&name));
}
