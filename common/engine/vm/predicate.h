/* Evaluates simple conditions without the VM. A predicate consists only of comparisons between a path and a constant.
 * It must give exactly the same result as the condition's bytecode, and the tests compare the two. Use these functions
 * only on the pipeline's thread. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/json/number_short.h"
#include "common/engine/vm/vm.h"

/* A numeric comparison expressed as two closed ranges, one for integers and one for floats. */
struct predicate_ranges {
    int64_t int_low, int_high;
    double float_low, float_high;
};
/* A numeric comparison expressed as a range of decimal digits, where value = digits / 10^decimals. This allows testing
 * a number in a message without a division. Latency matters here because the branch on the result is often
 * mispredicted. */
struct predicate_decimals {
    int32_t low, high;
};

struct predicate_test {
    enum predicate_kind kind;
    bool is_range; /* The test is a numeric comparison, so `ranges` is valid. */
    bool is_negated; /* The range test is negated (for !=). */
    bool is_path_shared; /* Other tests read the same path, so the parsed number is worth caching. */
    uint32_t path;
    uint32_t field; /* Index of the field if the path is a top-level field, otherwise PROGRAM_NONE. */
    uint32_t child;
    uint32_t next;
    struct predicate_ranges ranges;
    struct predicate_decimals decimals[NUMBER_SHORT_DECIMALS_MAX + 1]; /* Indexed by the number of decimal places. */
    struct value value;
};

struct predicate_set {
    uint32_t count;
    struct predicate_test tests[];
};

/* Creates one test per entry of program.predicates. The globals must already be evaluated. Free the result with
 * predicate_set_free(). */
struct predicate_set *predicate_set_create(const struct vm *vm);
void predicate_set_free(struct predicate_set *set);
/* The returned test is owned by the set. */
static inline const struct predicate_test *predicate_get(const struct predicate_set *set, uint32_t index)
{
    return &set->tests[index];
}

/* True if the comparison or `in` is true. `constants` is a set of enum constant_operand. */
bool predicate_compare(struct work *work, enum predicate_kind kind, struct value a, struct value b, uint32_t constants);
/* Returns a bitmap of the enum value_order results that satisfy a comparison, or 0 for other kinds. */
uint8_t predicate_orders(enum predicate_kind kind);
/* Applies a range test to `v`. Requires test->is_range. */
static inline bool predicate_is_within(struct vm *vm, const struct predicate_test *test, struct value v)
{
    const struct predicate_ranges *r = &test->ranges;
    bool is_inside = false;
    if (LIKELY(v.kind == VALUE_FLOAT))
        is_inside = (r->float_low <= v.number) & (v.number <= r->float_high);
    else if (v.kind == VALUE_INT)
        is_inside = (r->int_low <= v.integer) & (v.integer <= r->int_high);
    else
        return predicate_compare(&vm->work, test->kind, v, test->value, CONSTANT_OPERAND_RIGHT);
    return is_inside != test->is_negated;
}

/* Slow path of predicate_is_true(), used unless the test is a range test on a cached value. */
bool predicate_evaluate(const struct predicate_set *set, struct vm *vm, const struct predicate_test *test);
/* Tests vm->event. As with bytecode, the result is false once the step budget is exhausted. */
static inline bool predicate_is_true(const struct predicate_set *set, struct vm *vm, const struct predicate_test *test)
{
    bool is_cached =
        test->is_range && vm->event->kind != EVENT_BUILT && vm->event->cache[test->path].kind != VALUE_UNSET;
    return (is_cached ? predicate_is_within(vm, test, vm->event->cache[test->path])
                      : predicate_evaluate(set, vm, test)) &&
           work_may_continue(&vm->work);
}

/* A single comparison between a path and a value that is fixed at load time. */
struct predicate_comparison {
    enum predicate_kind kind; /* In the range PREDICATE_EQUAL to PREDICATE_GREATER_EQUAL. */
    uint32_t path;
    struct value value;
};
/* Fills *out and returns true if the predicate is a single comparison. */
bool predicate_as_comparison(const struct predicate_set *set, uint32_t index, struct predicate_comparison *out);
