/* Keeps the components of a partition key readable in and after .aggregate. */
#include "common/vpl/check/check.h"

static struct expr *new_expr(struct checker *c, struct expr value)
{
    return memcpy(arena_alloc(&c->front->arena, sizeof value), &value, sizeof value);
}

/* If `expr` is `key` or one of its components, makes it read that value from `whole` and returns true. */
static bool redirect(struct checker *c, struct expr *expr, const struct expr *key, struct expr whole)
{
    whole.kind = EXPR_NAME;
    whole.at = expr->at;
    whole.from = expr->from;
    whole.to = expr->to;
    if (expr_equal(expr, key)) {
        *expr = whole;
        if (whole.resolved == RESOLVED_FIELD) expr->key_component = key;
        return true;
    }
    for (uint32_t i = 0; key->kind == EXPR_ARRAY && i < key->operands.count; i++) {
        if (!expr_equal(expr, key->operands.items[i])) continue;
        struct expr index = {.kind = EXPR_LITERAL, .at = expr->at, .literal = {.kind = CONSTANT_INT, .integer = i}};
        struct suffix suffix = {.kind = SUFFIX_INDEX, .name.at = expr->at, .from = new_expr(c, index)};
        *expr = (struct expr){.kind = EXPR_ACCESS, .at = whole.at, .from = whole.from, .to = whole.to};
        PUSH(c->front, &expr->operands, new_expr(c, whole));
        PUSH(c->front, &expr->suffixes, suffix);
        if (whole.resolved == RESOLVED_FIELD) expr->key_component = key->operands.items[i];
        return true;
    }
    return false;
}

/* Redirects `expr` if the event lacks its top-level field `root` but still has the key. In a chain of rollups, each key
 * has already been redirected to the key before it. */
static bool redirect_dropped(struct checker *c, struct expr *expr, struct text root, const struct event_shape *shape,
                             const struct result_key *key)
{
    enum vpl_kind kind;
    if (key == NULL || shape == NULL || shape_get(shape, root, &kind) || !shape_get(shape, key->field, &kind))
        return false;
    struct expr copy = *expr;
    (void)redirect_dropped(c, &copy, root, key->input, key->upstream);
    if (!redirect(c, &copy, key->expr, (struct expr){.name = key->field, .resolved = RESOLVED_FIELD})) return false;
    *expr = copy;
    return true;
}

bool check_key_upstream(struct checker *c, const struct scope *scope, struct expr *expr)
{
    if (scope->result_key == NULL) return false;
    const struct expr *root = expr->kind == EXPR_ACCESS ? expr->operands.items[0] : expr;
    if (root->kind != EXPR_NAME || root->resolved == RESOLVED_ITEM || text_is(root->name, "event_type") ||
        text_is(root->name, "timestamp") || check_find_part(scope, root->name) != NULL ||
        map_get(&c->globals, root->name) != NULL)
        return false;
    for (uint32_t i = 0; i < scope->qualifiers.count; i++)
        if (text_equal(scope->qualifiers.items[i], root->name)) return false;
    return redirect_dropped(c, expr, root->name, scope->shape, scope->result_key);
}

bool check_key_reference(struct checker *c, const struct scope *scope, struct expr *expr)
{
    struct expr copy = *expr, own_key = {.name = TEXT("_partition"), .resolved = RESOLVED_KEY};
    bool is_redirected = check_key_upstream(c, scope, &copy) && (!scope->is_aggregate || scope->is_trailing);
    if (scope->is_aggregate && scope->key != NULL && expr->kind != EXPR_LITERAL)
        is_redirected |= redirect(c, &copy, scope->key, own_key);
    if (is_redirected) *expr = copy;
    return is_redirected;
}

void check_key_record(struct checker *c, struct scope *scope, const struct op *aggregate)
{
    struct result_key *key = arena_alloc(&c->front->arena, sizeof *key);
    *key = (struct result_key){scope->key, TEXT("_partition"), scope->shape, scope->result_key};
    for (uint32_t i = 0; i < aggregate->args.count; i++)
        if (aggregate->args.items[i].is_key) key->field = aggregate->args.items[i].name.text;
    scope->result_key = scope->key == NULL ? NULL : key;
}

bool check_key_has_call(struct checker *c, const struct expr *key, const struct expr *call)
{
    if (key == NULL) return false;
    bool is_array = key->kind == EXPR_ARRAY;
    for (uint32_t i = 0; i < (is_array ? key->operands.count : 1); i++) {
        const struct expr *component = is_array ? key->operands.items[i] : key;
        struct text name = expr_key_name(c->front, component);
        if (call->builtin == BUILTIN_TOPIC && text_is(name, "topic()")) return true;
        if (name.length > 0 && expr_equal(component, call)) return true;
    }
    return false;
}
