/* Implicit conversions of operands. Devices often send numbers in quotes and flags as 0 or 1. Operations convert such
 * values only after their fast path for numbers and bools has failed. Payloads are never converted. */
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
/* True if storing `v` in place of `stored` would replace a number with another type. */
static inline bool operand_displaces_number(struct value v, struct value stored)
{
    return !value_is_number(operand_number(v)) && value_is_number(operand_number(stored));
}
/* Returns the bool for a bool, 0, 1, "0", "1", "false" or "true". Returns null for any other value. */
struct value operand_bool(struct value v);

/* Returns a non-null value as a string, as to_string() does. Returns null if a converted value exceeds `bytes_max`. The
 * result is valid until work->text is used again. */
struct value operand_text(struct work *work, struct value v, size_t bytes_max);
/* Converts an index to the type that the container requires: a number to a map key, or a quoted number to a position.
 */
struct value operand_index(struct work *work, struct value container, struct value index);
