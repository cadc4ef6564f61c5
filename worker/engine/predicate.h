/* Conditions made only of comparisons of a path with a constant, without the machine. They mean exactly what the code of the same
 * condition means, which stays the definition: tests run both. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/json/number_short.h"
#include "worker/engine/vm.h"

/* A comparison with a number is true of the ints in one closed range and of the floats in another. */
struct predicate_ranges {
    int64_t int_low, int_high;
    double float_low, float_high;
};
/* The same for what stands in a message, digits / 10^decimals, without a division: the branch behind a condition is what the processor
 * guesses worst, and it waits for this. */
struct predicate_decimals {   /* of the digits */
    int32_t low, high;
};

struct predicate_test {
    enum predicate_kind kind;
    bool is_range;            /* a comparison with a number: `ranges` counts */
    bool is_outside;          /* ... and it is true of everything else */
    bool is_path_shared;      /* with other tests: the number is worth keeping */
    uint8_t orders;           /* <, <=, >, >=: a bit for each enum value_order that makes it true */
    uint32_t path;
    uint32_t field;           /* of a path that is only a field of the message; else PROGRAM_NONE */
    uint32_t child;
    uint32_t next;
    struct predicate_ranges ranges;
    struct predicate_decimals decimals[NUMBER_SHORT_DECIMALS_MAX + 1];   /* by their number */
    struct value value;
};

struct predicate_set {
    uint32_t count;
    struct predicate_test tests[];
};

/* One test for each of program.predicates. Call it after the globals are set. The caller owns the result. */
struct predicate_set *predicate_set_create(const struct vm *vm);
void predicate_set_free(struct predicate_set *set);
/* Valid as long as the set. */
static inline const struct predicate_test *predicate_get(const struct predicate_set *set, uint32_t index) { return &set->tests[index]; }

static inline bool predicate_is_within(const struct predicate_test *test, struct value v)   /* of a range */
{
    const struct predicate_ranges *r = &test->ranges;
    bool is_inside = false;
    if (LIKELY(v.kind == VALUE_FLOAT)) is_inside = (r->float_low <= v.number) & (v.number <= r->float_high);
    else if (v.kind == VALUE_INT) is_inside = (r->int_low <= v.integer) & (v.integer <= r->int_high);
    return is_inside != test->is_outside;
}

/* predicate_is_true of what was not read before. */
bool predicate_ask(const struct predicate_set *set, struct vm *vm, const struct predicate_test *test);
/* Of the current event; false once the work's budget is spent, as code then is. */
static inline bool predicate_is_true(const struct predicate_set *set, struct vm *vm, const struct predicate_test *test)
{
    bool is_known = test->is_range && vm->event->kind != EVENT_BUILT && vm->event->cache[test->path].kind != VALUE_UNSET;
    return (is_known ? predicate_is_within(test, vm->event->cache[test->path]) : predicate_ask(set, vm, test)) && !work_is_spent(&vm->work);
}

/* A condition that is one comparison of a path with a value known at load. */
struct predicate_comparison {
    enum predicate_kind kind; /* EQUAL to GREATER_EQUAL */
    uint32_t path;
    struct value value;
};
/* False: it is something else. */
bool predicate_as_comparison(const struct predicate_set *set, uint32_t index, struct predicate_comparison *out);
