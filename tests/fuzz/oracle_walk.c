/* Evaluates expression trees for the reference interpreter. */
#include "tests/fuzz/oracle.h"

static bool is(const char *name, const char *other)
{
    return strcmp(name, other) == 0;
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
    bool left = oracle_is_true(oracle_walk(o, node->children[0]));
    bool is_decided = left == is(node->name, "or");
    *out = oracle_bool(is_decided ? left : oracle_is_true(oracle_walk(o, node->children[1])));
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
};

static bool stands_for(struct operand a, struct operand constant)
{
    if (!constant.is_constant) return false;
    if (constant.value.kind == O_BOOL) return oracle_equal(oracle_flag(a.value), constant.value);
    return oracle_is_number(constant.value) && oracle_equal(oracle_unquote(a.value), constant.value);
}

static bool are_equal(struct operand a, struct operand b)
{
    return oracle_equal(a.value, b.value) || stands_for(a, b) || stands_for(b, a);
}

static bool is_in(struct operand element, struct operand container)
{
    for (size_t i = 0; container.value.kind == O_ARRAY && i < container.value.count; i++)
        if (are_equal(element, (struct operand){container.value.items[i], container.is_constant})) return true;
    return oracle_in(element.value, container.value);
}

static struct oracle_value walk_binary(struct oracle *o, const struct oracle_node *node)
{
    struct oracle_value out;
    const char *op = node->name;
    if (walk_short_circuit(o, node, &out)) return out;
    struct oracle_value a = oracle_walk(o, node->children[0]), b = oracle_walk(o, node->children[1]);
    struct operand left = {a, is_constant(node->children[0])}, right = {b, is_constant(node->children[1])};
    if (is(op, "==")) return oracle_bool(are_equal(left, right));
    if (is(op, "!=")) return oracle_bool(!are_equal(left, right));
    bool is_ordering = is(op, "<") || is(op, ">") || is(op, "<=") || is(op, ">=");
    if (is_ordering && (oracle_is_number(a) || oracle_is_number(b))) {
        a = oracle_unquote(a);
        b = oracle_unquote(b);
    }
    if (is(op, "<")) return oracle_bool(oracle_less(a, b));
    if (is(op, ">")) return oracle_bool(oracle_less(b, a));
    if (is(op, "<=")) return oracle_bool(oracle_can_order(a, b) && !oracle_less(b, a));
    if (is(op, ">=")) return oracle_bool(oracle_can_order(a, b) && !oracle_less(a, b));
    if (is(op, "in")) return oracle_bool(is_in(left, right));
    if (is(op, "not in")) return oracle_bool(!is_in(left, right));
    if (is(op, "..") || is(op, "..=")) {
        bool is_inclusive = is(op, "..=") && b.kind == O_INT;
        /* Skip this case, because the exclusive upper bound would overflow. */
        if (is_inclusive && b.integer == INT64_MAX) {
            o->is_undecided = true;
            return oracle_null();
        }
        return oracle_call(o, "range", (struct oracle_value[]){a, is_inclusive ? oracle_int(b.integer + 1) : b}, 2);
    }
    if (is(op, "+") && (a.kind == O_STRING) != (b.kind == O_STRING) && a.kind != O_NULL && b.kind != O_NULL) {
        /* The result depends on the static type of the string, which the oracle has only for literals and fields. */
        enum oracle_node_kind string = node->children[b.kind == O_STRING]->kind;
        if (string == NODE_LITERAL) return oracle_call(o, "concat", (struct oracle_value[]){a, b}, 2);
        o->is_undecided |= string != NODE_FIELD;
    }
    return oracle_arithmetic(o, op, a, b);
}

static struct oracle_value walk_unary(struct oracle *o, const struct oracle_node *node)
{
    struct oracle_value v = oracle_walk(o, node->children[0]);
    if (is(node->name, "not")) return oracle_bool(!oracle_is_true(v));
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
    if (node->children[1] != NULL) from = oracle_walk(o, node->children[1]);
    if (node->children[2] != NULL) to = oracle_walk(o, node->children[2]);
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
        return oracle_bool(is_in((struct operand){args[1], is_constant(node->children[1])},
                                 (struct operand){args[0], is_constant(node->children[0])}));
    return oracle_call(o, node->name, args, node->count);
}

static struct oracle_value walk(struct oracle *o, const struct oracle_node *node)
{
    switch (node->kind) {
    case NODE_LITERAL: return node->value;
    case NODE_FIELD: return walk_field(o, node);
    case NODE_UNARY: return walk_unary(o, node);
    case NODE_BINARY: return walk_binary(o, node);
    case NODE_IF: return oracle_walk(o, node->children[oracle_is_true(oracle_walk(o, node->children[0])) ? 1 : 2]);
    case NODE_INDEX: return oracle_index(oracle_walk(o, node->children[0]), oracle_walk(o, node->children[1]));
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
