/* Prepares and evaluates simple conditions without the VM. */
#include "common/engine/vm/predicate.h"

#include <math.h>

#include "common/base/mem.h"
#include "common/engine/vm/logic.h"

/* Exceeds the digits of any struct number_short, so a range that ends here is effectively unbounded. */
#define DECIMAL_LIMIT 1000000000

#define ORDER_BIT(order) (1u << (order))

uint8_t predicate_orders(enum predicate_kind kind)
{
    switch (kind) {
    case PREDICATE_LESS: return ORDER_BIT(VALUE_LESS);
    case PREDICATE_LESS_EQUAL: return ORDER_BIT(VALUE_LESS) | ORDER_BIT(VALUE_EQUAL);
    case PREDICATE_GREATER: return ORDER_BIT(VALUE_GREATER);
    case PREDICATE_GREATER_EQUAL: return ORDER_BIT(VALUE_GREATER) | ORDER_BIT(VALUE_EQUAL);
    case PREDICATE_EQUAL: return ORDER_BIT(VALUE_EQUAL);
    case PREDICATE_NOT_EQUAL: return ORDER_BIT(VALUE_LESS) | ORDER_BIT(VALUE_GREATER);
    default: return 0;
    }
}

/* ---- Converting numeric comparisons to ranges ---- */
#define TWO_63 9223372036854775808.0

struct neighbours { /* The nearest integers and floats at or below (floor) and at or above (ceil) a number. */
    int64_t int_floor, int_ceil;
    bool has_int_floor, has_int_ceil;
    double float_floor, float_ceil;
};

static struct neighbours neighbours_of_int(int64_t i)
{
    struct neighbours n = {.int_floor = i, .int_ceil = i, .has_int_floor = true, .has_int_ceil = true};
    double nearest = (double)i;
    enum value_order order = value_compare(value_float(nearest), value_int(i));
    n.float_floor = order == VALUE_GREATER ? nextafter(nearest, -INFINITY) : nearest;
    n.float_ceil = order == VALUE_LESS ? nextafter(nearest, INFINITY) : nearest;
    return n;
}

static struct neighbours neighbours_of_float(double f)
{
    struct neighbours n = {
        .float_floor = f, .float_ceil = f, .has_int_floor = f >= -TWO_63, .has_int_ceil = f < TWO_63};
    n.int_floor = f >= TWO_63 ? INT64_MAX : n.has_int_floor ? (int64_t)floor(f) : 0;
    n.int_ceil = f < -TWO_63 ? INT64_MIN : n.has_int_ceil ? (int64_t)ceil(f) : 0;
    return n;
}

static const struct predicate_ranges empty_ranges = {.int_low = 1, .int_high = 0, .float_low = 1, .float_high = 0};

static void set_upper_bound(struct predicate_ranges *r, const struct neighbours *n, bool is_inclusive)
{
    bool is_int = n->has_int_floor && n->has_int_ceil && n->int_floor == n->int_ceil,
         is_float = n->float_floor == n->float_ceil;
    bool is_stepped = !is_inclusive && is_int;
    r->float_low = -INFINITY;
    r->float_high = !is_inclusive && is_float ? nextafter(n->float_floor, -INFINITY) : n->float_floor;
    if (!n->has_int_floor || (is_stepped && n->int_floor == INT64_MIN)) return;
    r->int_low = INT64_MIN;
    r->int_high = n->int_floor - is_stepped;
}

static void set_lower_bound(struct predicate_ranges *r, const struct neighbours *n, bool is_inclusive)
{
    bool is_int = n->has_int_floor && n->has_int_ceil && n->int_floor == n->int_ceil,
         is_float = n->float_floor == n->float_ceil;
    bool is_stepped = !is_inclusive && is_int;
    r->float_high = INFINITY;
    r->float_low = !is_inclusive && is_float ? nextafter(n->float_ceil, INFINITY) : n->float_ceil;
    if (!n->has_int_ceil || (is_stepped && n->int_ceil == INT64_MAX)) return;
    r->int_high = INT64_MAX;
    r->int_low = n->int_ceil + is_stepped;
}

static struct predicate_ranges ranges_of(enum predicate_kind kind, struct value number)
{
    struct neighbours n =
        number.kind == VALUE_INT ? neighbours_of_int(number.integer) : neighbours_of_float(number.number);
    struct predicate_ranges r = empty_ranges;
    if (kind == PREDICATE_LESS || kind == PREDICATE_LESS_EQUAL) {
        set_upper_bound(&r, &n, kind == PREDICATE_LESS_EQUAL);
    } else if (kind == PREDICATE_GREATER || kind == PREDICATE_GREATER_EQUAL) {
        set_lower_bound(&r, &n, kind == PREDICATE_GREATER_EQUAL);
    } else {
        if (n.has_int_floor && n.has_int_ceil && n.int_floor == n.int_ceil) r.int_low = r.int_high = n.int_floor;
        if (n.float_floor == n.float_ceil) r.float_low = r.float_high = n.float_floor;
    }
    return r;
}

static int32_t clamp(double digits)
{
    return digits < -DECIMAL_LIMIT ? -DECIMAL_LIMIT : digits > DECIMAL_LIMIT ? DECIMAL_LIMIT : (int32_t)floor(digits);
}

static struct predicate_decimals decimals_of(const struct predicate_ranges *r, uint32_t decimals)
{
    double power = pow(10, decimals);
    if (decimals == 0)
        return (struct predicate_decimals){.low = clamp((double)r->int_low), .high = clamp((double)r->int_high)};
    struct predicate_decimals d = {.low = clamp(r->float_low * power), .high = clamp(r->float_high * power)};
    /* Rounding may have moved each bound by less than 1. Widen the range, then narrow it exactly. */
    if (d.low > -DECIMAL_LIMIT) d.low--;
    if (d.high < DECIMAL_LIMIT) d.high++;
    while (d.low < DECIMAL_LIMIT && d.low / power < r->float_low) d.low++;
    while (d.high > -DECIMAL_LIMIT && d.high / power > r->float_high) d.high--;
    return d;
}

static bool is_comparison(enum predicate_kind kind)
{
    return kind >= PREDICATE_EQUAL && kind <= PREDICATE_GREATER_EQUAL;
}

static void find_shared_paths(struct predicate_set *set, uint32_t paths_count)
{
    uint32_t *tests = mem_zalloc_array(paths_count + 1, sizeof *tests); /* Number of tests per path. */
    for (uint32_t i = 0; i < set->count; i++)
        if (set->tests[i].path != PROGRAM_NONE) tests[set->tests[i].path]++;
    for (uint32_t i = 0; i < set->count; i++)
        set->tests[i].is_path_shared = set->tests[i].path != PROGRAM_NONE && tests[set->tests[i].path] > 1;
    free(tests);
}

struct predicate_set *predicate_set_create(const struct vm *vm)
{
    const struct program *program = vm->program;
    struct predicate_set *set = mem_zalloc(sizeof *set + program->predicates_count * sizeof set->tests[0]);
    set->count = program->predicates_count;
    for (uint32_t i = 0; i < set->count; i++) {
        const struct predicate *from = &program->predicates[i];
        struct predicate_test *test = &set->tests[i];
        *test =
            (struct predicate_test){.kind = from->kind, .path = from->path, .child = from->child, .next = from->next};
        if (from->constant != PROGRAM_NONE)
            test->value = vm->constants[from->constant];
        else if (from->global != PROGRAM_NONE)
            test->value = vm->globals[from->global];
        bool is_field = from->path != PROGRAM_NONE && program->paths[from->path].segments_count == 1;
        test->field = is_field ? program->paths[from->path].field : PROGRAM_NONE;
        test->is_range =
            is_comparison(test->kind) && (test->value.kind == VALUE_INT || test->value.kind == VALUE_FLOAT);
        test->is_negated = test->kind == PREDICATE_NOT_EQUAL;
        if (!test->is_range) continue;
        test->ranges = ranges_of(test->kind, test->value);
        for (uint32_t d = 0; d <= NUMBER_SHORT_DECIMALS_MAX; d++) test->decimals[d] = decimals_of(&test->ranges, d);
    }
    find_shared_paths(set, program->paths_count);
    return set;
}

void predicate_set_free(struct predicate_set *set)
{
    free(set);
}

bool predicate_compare(struct work *work, enum predicate_kind kind, struct value a, struct value b, uint32_t constants)
{
    switch (kind) {
    case PREDICATE_EQUAL: return logic_truth(logic_equal(work, a, b, constants)) == PROGRAM_TRUE;
    case PREDICATE_NOT_EQUAL: return logic_truth(logic_equal(work, a, b, constants)) == PROGRAM_FALSE;
    case PREDICATE_IN: return logic_truth(logic_in(work, a, b, constants)) == PROGRAM_TRUE;
    case PREDICATE_NOT_IN: return logic_truth(logic_in(work, a, b, constants)) == PROGRAM_FALSE;
    default: return value_is_true(logic_order(work, a, b, predicate_orders(kind)));
    }
}

__attribute__((noinline)) static bool range_is_true_slow(struct vm *vm, const struct predicate_test *test)
{
    return predicate_is_within(vm, test, event_path(&vm->work, vm->event, vm->program, test->path));
}
/* Evaluates a range test, with a fast path for a short, unparsed number in a top-level field. */
__attribute__((noinline)) static bool range_is_true(struct vm *vm, const struct predicate_test *test)
{
    const struct event *event = vm->event;
    struct number_short simple;
    if (UNLIKELY(event->kind == EVENT_BUILT || test->field == PROGRAM_NONE)) return range_is_true_slow(vm, test);
    const struct scan_value *found = &event->values[test->field];
    if (UNLIKELY(found->kind != SCAN_NUMBER || !number_read_short(found->text, &simple)))
        return range_is_true_slow(vm, test);
    if (UNLIKELY(test->is_path_shared)) {
        struct number number = number_of_short(&simple);
        event->cache[test->path] =
            (struct value){.kind = number.kind == NUMBER_INT ? VALUE_INT : VALUE_FLOAT, .integer = number.i};
    }
    int32_t digits = simple.is_negative ? -(int32_t)simple.digits : (int32_t)simple.digits;
    const struct predicate_decimals *r = &test->decimals[simple.decimals];
    return ((r->low <= digits) & (digits <= r->high)) != test->is_negated;
}

static bool is_true(const struct predicate_set *set, struct vm *vm, const struct predicate_test *test);

/* Evaluates a child test. A range test on a cached value is handled inline. */
static inline bool is_child_true(const struct predicate_set *set, struct vm *vm, uint32_t index)
{
    const struct predicate_test *test = &set->tests[index];
    bool is_cached =
        test->is_range && vm->event->kind != EVENT_BUILT && vm->event->cache[test->path].kind != VALUE_UNSET;
    return is_cached ? predicate_is_within(vm, test, vm->event->cache[test->path]) : is_true(set, vm, test);
}

static bool all_children(const struct predicate_set *set, struct vm *vm, const struct predicate_test *test)
{
    for (uint32_t child = test->child; child != PROGRAM_NONE; child = set->tests[child].next)
        if (!is_child_true(set, vm, child)) return false;
    return true;
}

static bool any_child(const struct predicate_set *set, struct vm *vm, const struct predicate_test *test)
{
    for (uint32_t child = test->child; child != PROGRAM_NONE; child = set->tests[child].next)
        if (is_child_true(set, vm, child)) return true;
    return false;
}

static bool leaf_is_true(struct vm *vm, const struct predicate_test *test)
{
    struct value v = event_path(&vm->work, vm->event, vm->program, test->path);
    switch (test->kind) {
    case PREDICATE_FALSE: return logic_truth(mistyped_read_bool(&vm->work, v)) == PROGRAM_FALSE;
    case PREDICATE_TRUE: return mistyped_is_true(&vm->work, v);
    case PREDICATE_IS_NULL: return value_is_null(v);
    case PREDICATE_IS_NOT_NULL: return !value_is_null(v);
    default: return predicate_compare(&vm->work, test->kind, v, test->value, CONSTANT_OPERAND_RIGHT);
    }
}

static bool is_true(const struct predicate_set *set, struct vm *vm, const struct predicate_test *test)
{
    if (test->is_range) return range_is_true(vm, test);
    if (test->kind == PREDICATE_AND) return all_children(set, vm, test);
    return test->kind == PREDICATE_OR ? any_child(set, vm, test) : leaf_is_true(vm, test);
}

/* Not inlined, so that predicate_evaluate() needs no stack frame. */
__attribute__((noinline)) static bool tree_is_true(const struct predicate_set *set, struct vm *vm,
                                                   const struct predicate_test *test)
{
    /* A short string without escapes is compared in the message itself. Such a comparison costs no steps. */
    if (test->kind == PREDICATE_EQUAL && test->value.kind == VALUE_STRING && test->value.count < WORK_BYTES_PER_STEP &&
        test->field != PROGRAM_NONE && vm->event->kind != EVENT_BUILT &&
        vm->event->values[test->field].kind == SCAN_STRING)
        return text_equal_short(vm->event->values[test->field].text, value_text(test->value));
    return is_true(set, vm, test);
}

bool predicate_evaluate(const struct predicate_set *set, struct vm *vm, const struct predicate_test *test)
{
    return test->is_range ? range_is_true(vm, test) : tree_is_true(set, vm, test);
}

bool predicate_as_comparison(const struct predicate_set *set, uint32_t index, struct predicate_comparison *out)
{
    const struct predicate_test *test = &set->tests[index];
    if (!is_comparison(test->kind)) return false;
    *out = (struct predicate_comparison){.kind = test->kind, .path = test->path, .value = test->value};
    return true;
}
