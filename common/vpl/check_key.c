/* Keeps the components of a partition key readable in and after .aggregate. */
#include "common/vpl/check.h"

static struct expr *new_expr(struct checker *c, struct expr value)
{
    return memcpy(arena_alloc(&c->front->arena, sizeof value), &value, sizeof value);
}

/* True if `expr` is a nested field that an aggregate result lacks, while the result still has the key. */
static bool is_dropped_field(const struct scope *scope, const struct expr *expr)
{
    enum vpl_kind kind;
    return expr->kind == EXPR_ACCESS && expr->operands.items[0]->kind == EXPR_NAME && scope->shape != NULL &&
           scope->key_field.length > 0 && shape_get(scope->shape, scope->key_field, &kind) &&
           !shape_get(scope->shape, expr->operands.items[0]->name, &kind);
}

bool check_key_reference(struct checker *c, const struct scope *scope, struct expr *expr)
{
    const struct expr *key = scope->key;
    if (key == NULL || expr->kind == EXPR_LITERAL || !(scope->is_aggregate || is_dropped_field(scope, expr)))
        return false;
    struct expr whole = {.kind = EXPR_NAME,
                         .at = expr->at,
                         .from = expr->from,
                         .to = expr->to,
                         .name = scope->is_aggregate ? TEXT("_partition") : scope->key_field,
                         .resolved = scope->is_aggregate ? RESOLVED_KEY : RESOLVED_FIELD};
    if (expr_equal(expr, key)) {
        *expr = whole;
        return true;
    }
    for (uint32_t i = 0; key->kind == EXPR_ARRAY && i < key->operands.count; i++) {
        if (!expr_equal(expr, key->operands.items[i])) continue;
        struct expr index = {.kind = EXPR_LITERAL, .at = expr->at, .literal = {.kind = CONSTANT_INT, .integer = i}};
        struct suffix suffix = {.kind = SUFFIX_INDEX, .name.at = expr->at, .from = new_expr(c, index)};
        *expr = (struct expr){.kind = EXPR_ACCESS, .at = whole.at, .from = whole.from, .to = whole.to};
        PUSH(c->front, &expr->operands, new_expr(c, whole));
        PUSH(c->front, &expr->suffixes, suffix);
        return true;
    }
    return false;
}

bool check_key_has_topic(struct checker *c, const struct expr *key, const struct expr *call)
{
    if (key == NULL) return false;
    bool is_array = key->kind == EXPR_ARRAY;
    for (uint32_t i = 0; i < (is_array ? key->operands.count : 1); i++) {
        const struct expr *component = is_array ? key->operands.items[i] : key;
        struct text name = expr_key_name(c->front, component);
        if (text_is(name, "topic()") || (name.length > 0 && expr_equal(component, call))) return true;
    }
    return false;
}
