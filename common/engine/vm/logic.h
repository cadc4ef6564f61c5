/* Three-valued logic, as in SQL (Kleene, 1938). A condition is true, false or null, which stands for unknown.
 *
 * An operation is unknown if an operand is null or mistyped. Mistyped operands are counted at the running operator.
 * A string that is exactly a JSON number is read as that number. Use these functions only on the pipeline's thread. */
#pragma once

#include "common/engine/value/mistyped.h"

/* Reads true, 1, "true" and "1" as true, and false, 0, "false" and "0" as false. */
struct value logic_condition(struct work *work, struct value v, bool is_negated);
/* Applies a comparison, OP_IN or OP_NOT_IN. */
struct value logic_compare(struct work *work, enum opcode opcode, struct value a, struct value b);
/* Computes `a or b`, or `a and b`, of two conditions. */
struct value logic_combine(bool is_or, struct value a, struct value b);
/* Like value_add(), but converts quoted numbers unless the other operand is another string. */
struct value logic_add(struct work *work, struct value a, struct value b);
/* Returns unknown unless the value has one of the `types`, a set of enum argument_type. */
struct value logic_require(struct work *work, struct value v, uint32_t types);
/* Sets work->has_gaps if `v` is an array with a null element or with elements of different types. If `is_added`, the
 * elements must also be numbers or durations. */
void logic_note_gaps(struct work *work, struct value v, bool is_added);
bool logic_are_known(const struct value *values, uint32_t count);

static inline enum program_truth logic_truth(struct value condition)
{
    return condition.kind != VALUE_BOOL ? PROGRAM_UNKNOWN : condition.boolean ? PROGRAM_TRUE : PROGRAM_FALSE;
}
