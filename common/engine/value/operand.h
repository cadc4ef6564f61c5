/* Implicit conversions of operands. Devices often send numbers in quotes and flags as 0 or 1. Operations convert such
 * values only after their fast path for numbers and bools has failed. Keys and payloads are never converted. */
#pragma once

#include "common/engine/value/value.h"

/* Longer strings are not converted, because a conversion is not charged to the step budget. */
#define OPERAND_QUOTED_BYTES_MAX 64u

struct value operand_unquote(struct value string); /* The slow path of operand_number(). */
/* Returns the number for a string that is exactly a JSON number. Returns any other value unchanged. */
static inline struct value operand_number(struct value v)
{
    return UNLIKELY(v.kind == VALUE_STRING) ? operand_unquote(v) : v;
}
/* Like operand_number(), but rounds a VALUE_UINT to a float, for operations that accumulate values. */
static inline struct value operand_quantity(struct value v)
{
    v = operand_number(v);
    return UNLIKELY(v.kind == VALUE_UINT) ? value_float((double)v.large) : v;
}
/* Like operand_quantity(), but also converts a bool to 0 or 1. */
static inline struct value operand_summand(struct value v)
{
    return UNLIKELY(v.kind == VALUE_BOOL) ? value_int(v.boolean) : operand_quantity(v);
}
/* Returns the bool for a bool, 0, 1, "0", "1", "false" or "true". Returns null for any other value. */
struct value operand_bool(struct value v);

/* Returns the number or bool that `v` stands for in a comparison with `constant`, or else `v`. */
struct value operand_like(struct value v, struct value constant);
/* Returns true if the constant array has the number or the bool that `element` stands for. */
bool operand_is_in_constants(struct work *work, struct value element, struct value array);
/* Returns true if an element of the array stands for the constant number or bool. */
bool operand_has_constant(struct work *work, struct value array, struct value constant);
