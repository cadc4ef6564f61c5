/* Evaluates equality and `in`, whose results can be unknown. */
#include "common/engine/vm/logic.h"

#include "common/engine/value/value_limits.h"

struct value logic_require(struct work *work, struct value v, uint32_t types)
{
    v = operand_number(v);
    if (value_is_null(v) || (types >> v.kind & 1) != 0) return v;
    mistyped_count(work, "a loop cannot iterate over the value, so convert or filter it");
    return value_null();
}

static struct value count_mistyped(struct work *work)
{
    if (!work_is_exhausted(work))
        mistyped_count(work, "the operands of a comparison have different types, so convert or filter the value");
    return value_null();
}

/* ---- Equality ---- */
/* Like logic_equal(), but counts nothing. */
static struct value equals(struct work *work, struct value a, struct value b, uint32_t constants)
{
    if (value_is_null(a) || value_is_null(b)) return value_null();
    if (a.kind != b.kind) {
        if (b.kind == VALUE_STRING && (constants & CONSTANT_OPERAND_RIGHT))
            return value_bool(value_equal(work, operand_text(work, a, b.count), b));
        if (a.kind == VALUE_STRING && (constants & CONSTANT_OPERAND_LEFT))
            return value_bool(value_equal(work, a, operand_text(work, b, a.count)));
        bool has_bool = a.kind == VALUE_BOOL || b.kind == VALUE_BOOL;
        a = has_bool ? operand_bool(a) : operand_number(a);
        b = has_bool ? operand_bool(b) : operand_number(b);
    }
    bool is_comparable = a.kind == b.kind || (value_is_number(a) && value_is_number(b));
    return is_comparable ? value_bool(value_equal(work, a, b)) : value_null();
}

struct value logic_equal(struct work *work, struct value a, struct value b, uint32_t constants)
{
    if (UNLIKELY(constants == CONSTANT_OPERAND_NULL)) return value_bool(a.kind == b.kind);
    if (UNLIKELY(value_is_null(a) || value_is_null(b))) return value_null();
    if (LIKELY(a.kind == b.kind)) return value_bool(value_equal(work, a, b));
    struct value result = equals(work, a, b, constants);
    return value_is_null(result) ? count_mistyped(work) : result;
}

/* ---- Membership ---- */
/* Searches an indexed constant array for each other value that `element` is equal to. */
static bool has_converted(struct work *work, struct value array, struct value element)
{
    struct value forms[] = {element.kind == VALUE_BOOL ? value_int(element.boolean) : operand_number(element),
                            operand_bool(element), operand_text(work, element, LIMIT_EXPRESSION_BYTES_MAX)};
    for (size_t i = 0; i < ARRAY_COUNT(forms); i++)
        if (!value_is_null(forms[i]) && forms[i].kind != element.kind && value_in(work, forms[i], array)) return true;
    return false;
}

/* Items that cannot be compared with the element are skipped. The result is unknown if no others remain. */
static struct value is_in_array(struct work *work, struct value element, struct value array, uint32_t constants)
{
    bool is_constant = (constants & CONSTANT_OPERAND_RIGHT) != 0, is_indexed = is_constant && array.is_indexed;
    if (value_in(work, element, array) || (is_indexed && has_converted(work, array, element))) return value_bool(true);
    uint32_t count, compared = 0, nulls = 0;
    const struct value *items = value_items(work, array, &count);
    for (uint32_t i = 0; i < count && !(is_indexed && compared > 0); i++) {
        bool is_same_type = items[i].kind == element.kind;
        if (!is_same_type && !work_charge(work, 1)) return value_null();
        struct value is_equal = is_same_type ? value_bool(false) : equals(work, element, items[i], constants);
        if (value_is_true(is_equal)) return is_equal;
        compared += !value_is_null(is_equal);
        nulls += value_is_null(items[i]);
    }
    work->has_ignored_items |= !is_constant && compared < count;
    if (compared > 0 || count == 0) return value_bool(false);
    return nulls == count ? value_null() : count_mistyped(work);
}

struct value logic_in(struct work *work, struct value element, struct value container, uint32_t constants)
{
    if (value_is_null(container) || (value_is_null(element) && constants != CONSTANT_OPERAND_NULL)) return value_null();
    if (constants == CONSTANT_OPERAND_NULL) return value_bool(value_in(work, element, container));
    if (container.kind == VALUE_ARRAY) return is_in_array(work, element, container, constants);
    if (container.kind == VALUE_MAP) element = operand_index(work, container, element);
    bool is_comparable =
        element.kind == VALUE_STRING && (container.kind == VALUE_STRING || container.kind == VALUE_MAP);
    return is_comparable ? value_bool(value_in(work, element, container)) : count_mistyped(work);
}
