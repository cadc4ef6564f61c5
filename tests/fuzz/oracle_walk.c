/* Evaluates expression trees for the reference interpreter. */
#include "tests/fuzz/oracle.h"

static bool is(const char *name, const char *other)
{
    return strcmp(name, other) == 0;
}

static struct oracle_value negated(struct oracle_value truth)
{
    return truth.kind == O_NULL ? truth : oracle_bool(!truth.boolean);
}

/* Evaluates the short-circuit operators `and`, `or` and `??`. Returns false for any other operator. */
static bool walk_short_circuit(struct oracle *o, const struct oracle_node *node, struct oracle_value *out)
{
    if (is(node->name, "??")) {
        *out = oracle_walk(o, node->children[0]);
        if (out->kind == O_NULL) *out = oracle_walk(o, node->children[1]);
        return true;
    }
    if (!is(node->name, "and") && !is(node->name, "or")) return false;
    bool deciding = is(node->name, "or");
    *out = oracle_bool(!deciding);
    for (unsigned i = 0; i < 2 && !oracle_equal(*out, oracle_bool(deciding)); i++) {
        struct oracle_value truth = oracle_flag(oracle_walk(o, node->children[i]));
        if (!oracle_equal(truth, oracle_bool(!deciding))) *out = truth;
    }
    return true;
}

static bool is_constant(const struct oracle_node *node)
{
    if (node->kind == NODE_FIELD || (node->kind == NODE_CALL && is(node->name, "event_time"))) return false;
    for (unsigned i = 0; i < node->count; i++)
        if (node->children[i] != NULL && !is_constant(node->children[i])) return false;
    return true;
}

struct operand {
    struct oracle_value value;
    bool is_constant;
    bool is_null_literal;
};

static struct operand operand_of(const struct oracle_node *node, struct oracle_value value)
{
    return (struct operand){value, is_constant(node), node->kind == NODE_LITERAL && node->value.kind == O_NULL};
}

static struct oracle_value equals(struct oracle *o, struct operand left, struct operand right)
{
    struct oracle_value a = left.value, b = right.value;
    if (left.is_null_literal || right.is_null_literal) return oracle_bool(a.kind == b.kind);
    if (a.kind == O_NULL || b.kind == O_NULL) return oracle_null();
    if ((left.is_constant && a.kind == O_STRING) || (right.is_constant && b.kind == O_STRING))
        return oracle_bool(text_equal(oracle_to_string(o, a), oracle_to_string(o, b)));
    if (a.kind == b.kind) return oracle_bool(oracle_equal(a, b));
    if (a.kind == O_BOOL || b.kind == O_BOOL) {
        a = oracle_flag(a);
        b = oracle_flag(b);
        return a.kind == b.kind ? oracle_bool(a.boolean == b.boolean) : oracle_null();
    }
    a = oracle_unquote(a);
    b = oracle_unquote(b);
    return oracle_is_number(a) && oracle_is_number(b) ? oracle_bool(oracle_equal(a, b)) : oracle_null();
}

static struct oracle_value is_in(struct oracle *o, struct operand element, struct operand container)
{
    struct oracle_value v = element.value, all = container.value;
    if (all.kind == O_NULL) return all;
    if (element.is_null_literal) return oracle_bool(oracle_in(v, all));
    if (v.kind == O_NULL) return v;
    if (all.kind == O_MAP) v = oracle_as_index(o, all, v);
    if (all.kind == O_MAP || all.kind == O_STRING)
        return v.kind == O_STRING ? oracle_bool(oracle_in(v, all)) : oracle_null();
    if (all.kind != O_ARRAY) return oracle_null();
    struct oracle_value result = all.count == 0 ? oracle_bool(false) : oracle_null();
    for (size_t i = 0; i < all.count && !oracle_is_true(result); i++) {
        struct oracle_value is_equal = equals(o, element, (struct operand){all.items[i], container.is_constant, false});
        if (is_equal.kind != O_NULL) result = is_equal;
    }
    return result;
}

static struct oracle_value is_less(struct oracle_value a, struct oracle_value b)
{
    a = oracle_unquote(a);
    b = oracle_unquote(b);
    return oracle_can_order(a, b) ? oracle_bool(oracle_less(a, b)) : oracle_null();
}

/* The result depends on the static types of the strings, which the oracle has only for literals and fields. */
static struct oracle_value walk_addition(struct oracle *o, const struct oracle_node *node, struct oracle_value a,
                                         struct oracle_value b)
{
    struct oracle_value values[] = {a, b};
    bool is_text = a.kind == b.kind && !oracle_is_number(oracle_unquote(a)) && !oracle_is_number(oracle_unquote(b));
    for (unsigned i = 0; i < 2 && a.kind != O_NULL && b.kind != O_NULL && !is_text; i++) {
        if (values[i].kind != O_STRING) continue;
        if (node->children[i]->kind == NODE_LITERAL) return oracle_call(o, "concat", values, 2);
        o->is_undecided |= node->children[i]->kind != NODE_FIELD;
    }
    return oracle_arithmetic(o, "+", a, b);
}

static struct oracle_value walk_binary(struct oracle *o, const struct oracle_node *node)
{
    struct oracle_value out;
    const char *op = node->name;
    if (walk_short_circuit(o, node, &out)) return out;
    struct oracle_value a = oracle_walk(o, node->children[0]), b = oracle_walk(o, node->children[1]);
    struct operand left = operand_of(node->children[0], a), right = operand_of(node->children[1], b);
    if (is(op, "==")) return equals(o, left, right);
    if (is(op, "!=")) return negated(equals(o, left, right));
    if (is(op, "<")) return is_less(a, b);
    if (is(op, ">")) return is_less(b, a);
    if (is(op, "<=")) return negated(is_less(b, a));
    if (is(op, ">=")) return negated(is_less(a, b));
    if (is(op, "in")) return is_in(o, left, right);
    if (is(op, "not in")) return negated(is_in(o, left, right));
    if (is(op, "..") || is(op, "..=")) {
        b = oracle_unquote(b);
        bool is_inclusive = is(op, "..=") && b.kind == O_INT;
        /* Skip this case, because the exclusive upper bound would overflow. */
        if (is_inclusive && b.integer == INT64_MAX) {
            o->is_undecided = true;
            return oracle_null();
        }
        return oracle_call(o, "range", (struct oracle_value[]){a, is_inclusive ? oracle_int(b.integer + 1) : b}, 2);
    }
    return is(op, "+") ? walk_addition(o, node, a, b) : oracle_arithmetic(o, op, a, b);
}

static struct oracle_value walk_unary(struct oracle *o, const struct oracle_node *node)
{
    struct oracle_value v = oracle_walk(o, node->children[0]);
    if (is(node->name, "not")) return negated(oracle_flag(v));
    v = oracle_unquote(v);
    if (is(node->name, "-")) return oracle_negate(v);
    if (is(node->name, "~")) return v.kind == O_INT ? oracle_bits(~v.integer, v.integer > INT64_MAX) : oracle_null();
    return oracle_bool((v.kind == O_NULL) == is(node->name, "is null"));
}

static struct oracle_value walk_field(struct oracle *o, const struct oracle_node *node)
{
    struct oracle_value v = oracle_index(o->event, oracle_string(text_of(node->name)));
    return v.kind == O_NULL && is(node->name, "timestamp") ? oracle_time(O_TIMESTAMP, o->time_ms) : v;
}

static struct oracle_value walk_slice(struct oracle *o, const struct oracle_node *node)
{
    struct oracle_value container = oracle_walk(o, node->children[0]), from, to;
    if (node->children[1] != NULL) from = oracle_unquote(oracle_walk(o, node->children[1]));
    if (node->children[2] != NULL) to = oracle_unquote(oracle_walk(o, node->children[2]));
    return oracle_slice(o, container, node->children[1] == NULL ? NULL : &from, node->children[2] == NULL ? NULL : &to);
}

static struct oracle_value walk_container(struct oracle *o, const struct oracle_node *node)
{
    struct oracle_value out = node->kind == NODE_ARRAY ? oracle_array(o, node->count) : oracle_map(o, node->count);
    for (unsigned i = 0; i < node->count; i++) {
        struct oracle_value v = oracle_walk(o, node->children[i]);
        if (node->kind == NODE_ARRAY)
            out.items[i] = v;
        else
            oracle_put(&out, text_of(node->keys[i]), v);
    }
    return out;
}

static struct oracle_value walk_call(struct oracle *o, const struct oracle_node *node)
{
    struct oracle_value args[ORACLE_CHILDREN_MAX];
    for (unsigned i = 0; i < node->count; i++) args[i] = oracle_walk(o, node->children[i]);
    if (node->count == 2 && is(node->name, "contains"))
        return is_in(o, operand_of(node->children[1], args[1]), operand_of(node->children[0], args[0]));
    return oracle_call(o, node->name, args, node->count);
}

static struct oracle_value walk(struct oracle *o, const struct oracle_node *node)
{
    switch (node->kind) {
    case NODE_LITERAL: return node->value;
    case NODE_FIELD: return walk_field(o, node);
    case NODE_UNARY: return walk_unary(o, node);
    case NODE_BINARY: return walk_binary(o, node);
    case NODE_IF: {
        struct oracle_value truth = oracle_flag(oracle_walk(o, node->children[0]));
        return truth.kind == O_NULL ? truth : oracle_walk(o, node->children[truth.boolean ? 1 : 2]);
    }
    case NODE_INDEX: {
        struct oracle_value container = oracle_walk(o, node->children[0]);
        return oracle_index(container, oracle_as_index(o, container, oracle_walk(o, node->children[1])));
    }
    case NODE_SLICE: return walk_slice(o, node);
    case NODE_MEMBER: {
        struct oracle_value v = oracle_walk(o, node->children[0]);
        return v.kind == O_MAP ? oracle_index(v, oracle_string(text_of(node->name))) : oracle_null();
    }
    case NODE_ARRAY:
    case NODE_MAP: return walk_container(o, node);
    case NODE_CALL: return walk_call(o, node);
    }
    UNREACHABLE();
}

/* Evaluation stops once a value is too large. Such results are never compared and would be slow to compute. */
struct oracle_value oracle_walk(struct oracle *o, const struct oracle_node *node)
{
    struct oracle_value v = o->is_undecided ? oracle_null() : walk(o, node);
    return o->is_undecided ? oracle_null() : v;
}
