/* Evaluates conditions that can be unknown. */
#include "common/engine/vm/logic.h"

/* ---- Conversions ---- */
static struct value negated_if(bool is_negated, struct value condition)
{
    return value_is_null(condition) ? condition : value_bool(condition.boolean != is_negated);
}

struct value logic_condition(struct work *work, struct value v, bool is_negated)
{
    return negated_if(is_negated, mistyped_read_bool(work, v));
}

struct value logic_require(struct work *work, struct value v, uint32_t types)
{
    if (value_is_null(v) || (types >> v.kind & 1) != 0) return v;
    mistyped_count(work, "a loop cannot iterate over the value, so convert or filter it");
    return value_null();
}

void logic_note_gaps(struct work *work, struct value v, bool is_added)
{
    uint32_t count = 0;
    const struct value *items = v.kind == VALUE_ARRAY ? value_items(work, v, &count) : NULL;
    enum value_kind first = VALUE_NULL;
    for (uint32_t i = 0; i < count && !work->has_gaps && work_charge(work, 1); i++) {
        struct value item = operand_number(items[i]);
        enum value_kind kind = value_is_number(item) || (is_added && item.kind == VALUE_BOOL) ? VALUE_INT : item.kind;
        if (i == 0) first = kind;
        bool is_usable = is_added ? kind == VALUE_INT || kind == VALUE_DURATION : kind != VALUE_NULL;
        work->has_gaps = !is_usable || kind != first;
    }
}

bool logic_are_known(const struct value *values, uint32_t count)
{
    for (uint32_t i = 0; i < count; i++)
        if (value_is_null(values[i])) return false;
    return true;
}

struct value logic_combine(bool is_or, struct value a, struct value b)
{
    enum program_truth deciding = is_or ? PROGRAM_TRUE : PROGRAM_FALSE;
    if (logic_truth(a) == deciding) return a;
    return logic_truth(b) == deciding || !value_is_null(a) ? b : a;
}

struct value logic_add(struct work *work, struct value a, struct value b)
{
    struct value x = operand_number(a), y = operand_number(b);
    struct value sum = value_is_number(x) && value_is_number(y) ? value_add(work, x, y) : value_add(work, a, b);
    if (UNLIKELY(value_is_null(sum))) mistyped_count_arithmetic(work, OP_ADD, x, y);
    return sum;
}

/* ---- Comparisons ---- */
/* Yields null if the values have no common type. Two strings are compared as they are. */
static struct value equals(struct work *work, struct value a, struct value b)
{
    if (a.kind != b.kind) {
        bool has_bool = a.kind == VALUE_BOOL || b.kind == VALUE_BOOL;
        a = has_bool ? operand_bool(a) : operand_number(a);
        b = has_bool ? operand_bool(b) : operand_number(b);
    }
    bool is_comparable = a.kind == b.kind ? a.kind != VALUE_NULL : value_is_number(a) && value_is_number(b);
    return is_comparable ? value_bool(value_equal(work, a, b)) : value_null();
}

/* An element is not in an array if it differs from the items of its own type. It is unknown if there are none. */
static struct value is_in(struct work *work, struct value element, struct value container)
{
    if (container.kind == VALUE_STRING || container.kind == VALUE_MAP)
        return element.kind == VALUE_STRING ? value_bool(value_in(work, element, container)) : value_null();
    if (container.kind != VALUE_ARRAY) return value_null();
    if (value_in(work, element, container)) return value_bool(true);
    uint32_t count;
    const struct value *items = value_items(work, container, &count);
    if (count == 0 || items[0].kind == element.kind) return value_bool(false);
    struct value result = value_null();
    for (uint32_t i = 0; i < count && !value_is_true(result) && work_charge(work, 1); i++) {
        struct value is_equal = equals(work, element, items[i]);
        if (!value_is_null(is_equal)) result = is_equal;
    }
    return result;
}

static struct value is_ordered(struct work *work, enum opcode opcode, struct value a, struct value b)
{
    enum value_order order = value_compare_charged(work, operand_number(a), operand_number(b));
    if (order == VALUE_UNORDERED) return value_null();
    if (order == VALUE_EQUAL) return value_bool(opcode == OP_LESS_EQUAL || opcode == OP_GREATER_EQUAL);
    return value_bool((order == VALUE_LESS) == (opcode == OP_LESS || opcode == OP_LESS_EQUAL));
}

struct value logic_compare(struct work *work, enum opcode opcode, struct value a, struct value b)
{
    if (UNLIKELY(value_is_null(a) || value_is_null(b))) return value_null();
    struct value result;
    if (opcode == OP_EQUAL || opcode == OP_NOT_EQUAL)
        result = negated_if(opcode == OP_NOT_EQUAL, equals(work, a, b));
    else if (opcode == OP_IN || opcode == OP_NOT_IN)
        result = negated_if(opcode == OP_NOT_IN, is_in(work, a, b));
    else
        result = is_ordered(work, opcode, a, b);
    if (UNLIKELY(value_is_null(result)) && !work_is_exhausted(work))
        mistyped_count(work, "the operands of a comparison have different types, so convert or filter the value");
    return result;
}
