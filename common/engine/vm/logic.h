/* Three-valued logic, as in SQL (Kleene, 1938). A truth value is true, false or null, which stands for unknown.
 *
 * An operation is unknown if an operand is null or mistyped. Mistyped operands are counted at the running operator.
 * A string that is exactly a JSON number is read as that number. Use these functions only on the pipeline's thread. */
#pragma once

#include "common/engine/value/mistyped.h"

/* `constants` is a set of enum constant_operand. A string constant is compared with the text of the other operand. */
struct value logic_equal(struct work *work, struct value a, struct value b, uint32_t constants);
/* Sets work->has_ignored_items if the result ignores elements that are null or mistyped. */
struct value logic_in(struct work *work, struct value element, struct value container, uint32_t constants);
/* Returns null unless the value has one of the `types`, a set of enum argument_type. */
struct value logic_require(struct work *work, struct value v, uint32_t types);

/* Computes <, <=, > or >=. `orders` has a bit for each enum value_order that makes the result true. */
static inline struct value logic_order(struct work *work, struct value a, struct value b, uint32_t orders)
{
    enum value_order order = mistyped_compare(work, a, b);
    return UNLIKELY(order == VALUE_UNORDERED) ? value_null() : value_bool((orders >> order & 1) != 0);
}

/* ---- Functions of truth values ---- */
static inline enum program_truth logic_truth(struct value truth)
{
    return truth.kind != VALUE_BOOL ? PROGRAM_UNKNOWN : truth.boolean ? PROGRAM_TRUE : PROGRAM_FALSE;
}
static inline struct value logic_not(struct value truth)
{
    return value_is_null(truth) ? truth : value_bool(!truth.boolean);
}
/* Computes `or` if `deciding` is PROGRAM_TRUE, and `and` if it is PROGRAM_FALSE. */
static inline struct value logic_combine(enum program_truth deciding, struct value a, struct value b)
{
    return logic_truth(a) == deciding || (value_is_null(a) && logic_truth(b) != deciding) ? a : b;
}
