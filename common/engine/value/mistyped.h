/* Counts values that an operator cannot use because of their type, such as the string "n/a" in a sum or a comparison.
 * Null means missing and is never counted. The counts are statistics and are not part of the pipeline's state. */
#pragma once

#include <stdatomic.h>

#include "common/vpl/program/program.h"
#include "common/engine/value/operand.h"

struct mistyped { /* The count of one operator. Only the pipeline's thread writes it. */
    _Atomic uint64_t count;
    const char *_Atomic fix; /* A static string that explains the most recent value. */
};

#define MISTYPED_NOT_A_NUMBER "a value that is not a number was skipped, because the previous value is a number"

/* Counts a value at the operator that is running. `fix` must be a static string. */
void mistyped_count(struct work *work, const char *fix);
/* Counts an arithmetic or bitwise operation that returned null, if the operand types were the cause. A unary operation
 * passes its operand twice. */
void mistyped_count_arithmetic(struct work *work, uint16_t opcode, struct value a, struct value b);
/* Counts a call of a numeric or string function that returned null, if the type of an argument was the cause. */
void mistyped_count_call(struct work *work, enum builtin builtin, const struct value *args, uint32_t args_count);

enum value_order mistyped_compare_slow(struct work *work, struct value a, struct value b);
/* Compares the operands of <, <=, > or >=. Counts operands that have no order, unless one of them is null. */
static inline enum value_order mistyped_compare(struct work *work, struct value a, struct value b)
{
    enum value_order order = LIKELY(a.kind != VALUE_STRING) ? value_compare(a, b) : VALUE_UNORDERED;
    return LIKELY(order != VALUE_UNORDERED) ? order : mistyped_compare_slow(work, a, b);
}
struct value mistyped_read_bool_slow(struct work *work, struct value v);
/* Like operand_bool(), but counts a value that is neither null nor convertible. */
static inline struct value mistyped_read_bool(struct work *work, struct value v)
{
    return LIKELY(v.kind == VALUE_BOOL) ? v : mistyped_read_bool_slow(work, v);
}
/* Tests the value of a condition. */
static inline bool mistyped_is_true(struct work *work, struct value v)
{
    return value_is_true(mistyped_read_bool(work, v));
}

struct argument_types { /* The types of one aggregate argument, as bit sets of enum value_kind. */
    uint32_t usable; /* Types that all aggregates of the argument support. */
    uint32_t verified; /* Types that need no further check. */
    uint64_t uncounted; /* Values of other types that preceded the first number. */
    bool is_condition; /* An aggregate reads the argument as a bool. That aggregate does not affect `usable`. */
};
struct argument_types argument_types_of(const struct program_window *window, uint32_t argument);
void mistyped_check_slow(struct work *work, struct argument_types *types, struct value v);
/* Counts the value if an aggregate cannot use it. */
static inline void mistyped_check(struct work *work, struct argument_types *types, const struct value *v)
{
    if (UNLIKELY((types->verified >> v->kind & 1) == 0)) mistyped_check_slow(work, types, *v);
}

/* True if an expression of a stateless operator can count mistyped values or null payloads. */
bool mistyped_is_possible(const struct program *program, const struct program_operator *op);
