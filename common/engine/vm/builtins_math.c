/* Built-in functions for arithmetic and numeric conversion. */
#include <math.h>

#include "common/json/number.h"
#include "common/engine/vm/builtins.h"
#include "common/engine/value/exact.h"

BUILTIN(BUILTIN_ABS)
{
    if (args[0].kind == VALUE_FLOAT) return value_float(fabs(args[0].number));
    if (args[0].kind == VALUE_UINT) return args[0];
    if (args[0].kind != VALUE_INT && args[0].kind != VALUE_DURATION) return value_null();
    return args[0].integer < 0 ? value_negate(args[0]) : args[0];
}

BUILTIN(BUILTIN_POW)
{
    return value_power(args[0], args[1]);
}

static struct value apply(double (*function)(double), struct value n)
{
    return value_is_number(n) ? value_float(function(value_as_double(n))) : value_null();
}

#define APPLY(name, function) \
    BUILTIN(name) \
    { \
        return apply(function, args[0]); \
    }
APPLY(BUILTIN_SQRT, sqrt)
APPLY(BUILTIN_EXP, exp)
APPLY(BUILTIN_LOG, log)
APPLY(BUILTIN_LOG10, log10)
APPLY(BUILTIN_SIN, sin)
APPLY(BUILTIN_COS, cos)
APPLY(BUILTIN_TAN, tan)
APPLY(BUILTIN_ASIN, asin)
APPLY(BUILTIN_ACOS, acos)
APPLY(BUILTIN_ATAN, atan)
#undef APPLY

BUILTIN(BUILTIN_ATAN2)
{
    bool are_numbers = value_is_number(args[0]) && value_is_number(args[1]);
    return are_numbers ? value_float(atan2(value_as_double(args[0]), value_as_double(args[1]))) : value_null();
}

static struct value to_integer(double (*function)(double), struct value n)
{
    if (n.kind == VALUE_FLOAT) return value_narrowed(value_float(function(n.number)));
    return value_is_int(n) ? n : value_null();
}

/* Truncating division. The result is exact for integers and durations of any size. */
BUILTIN(BUILTIN_DIV)
{
    bool is_exact = (value_is_int(args[0]) && value_is_int(args[1])) ||
                    (args[0].kind == VALUE_DURATION && args[1].kind == VALUE_DURATION);
    if (is_exact) return args[1].integer == 0 ? value_null() : value_of_wide(value_wide(args[0]) / value_wide(args[1]));
    if (!value_is_number(args[0]) || !value_is_number(args[1])) return value_null();
    return to_integer(trunc, value_divide(args[0], args[1]));
}

BUILTIN(BUILTIN_FLOOR)
{
    return to_integer(floor, args[0]);
}

BUILTIN(BUILTIN_CEIL)
{
    return to_integer(ceil, args[0]);
}

/* Rounds n to the given number of decimal places, with halves rounded away from zero. Scaling n introduces a rounding
 * error, which fma() recovers so that values near a half round correctly. If the scaled value is at least 2^53, n is
 * already the nearest float. */
static struct value to_decimals(double n, int64_t decimals)
{
    static const double powers[] = {1, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15};
    if (decimals < 0 || (uint64_t)decimals >= ARRAY_COUNT(powers)) return value_null();
    double scale = powers[decimals], shifted = fabs(n) * scale, scaling_error = fma(fabs(n), scale, -shifted),
           whole = floor(shifted);
    if (shifted >= 9007199254740992.0) return value_float(n);
    if (shifted - whole - 0.5 >= -scaling_error) whole++;
    return value_float(n < 0 && whole > 0 ? -(whole / scale) : whole / scale);
}

BUILTIN(BUILTIN_ROUND)
{
    if (count == 1 || args[0].kind != VALUE_FLOAT)
        return count == 1 || args[1].kind == VALUE_INT ? to_integer(round, args[0]) : value_null();
    return args[1].kind == VALUE_INT ? to_decimals(args[0].number, args[1].integer) : value_null();
}

static struct value choose(struct vm *vm, struct value a, struct value b, enum value_order wanted)
{
    enum value_order order = mistyped_compare(&vm->work, b, a);
    if (order == VALUE_UNORDERED) return value_null();
    return operand_number(order == wanted ? b : a);
}

/* Like the aggregates min and max, considers only the elements with the highest value_rank(). */
static struct value choose_element(struct vm *vm, struct value array, enum value_order wanted)
{
    struct value best = value_null();
    uint32_t count;
    if (array.kind != VALUE_ARRAY) return best;
    const struct value *items = value_items(&vm->work, array, &count);
    if (!work_charge(&vm->work, count / 4)) return best;
    for (uint32_t i = 0; i < count; i++) {
        struct value item = operand_number(items[i]);
        vm->work.has_ignored_items |= value_is_null(item) || (i > 0 && value_rank(item.kind) != value_rank(best.kind));
        if (value_rank(item.kind) > value_rank(best.kind) || value_compare_charged(&vm->work, item, best) == wanted)
            best = item;
    }
    return best;
}

BUILTIN(BUILTIN_MIN)
{
    return count == 1 ? choose_element(vm, args[0], VALUE_LESS) : choose(vm, args[0], args[1], VALUE_LESS);
}

BUILTIN(BUILTIN_MAX)
{
    return count == 1 ? choose_element(vm, args[0], VALUE_GREATER) : choose(vm, args[0], args[1], VALUE_GREATER);
}

BUILTIN(BUILTIN_CLAMP)
{
    return choose(vm, choose(vm, args[0], args[1], VALUE_GREATER), args[2], VALUE_LESS);
}

/* ---- sum() and avg(), which skip non-numeric elements ---- */
struct total {
    enum exact_form form;
    bool has_float;
    uint32_t count;
    uint64_t limbs[EXACT_WIDE_LIMBS]; /* Only the limbs of the current form are initialized. */
};

static bool add_number(struct total *total, struct value n)
{
    return n.kind == VALUE_INT ? exact_add_int(total->form, total->limbs, n.integer)
                               : exact_add(total->form, total->limbs, n.number);
}

static bool sum_array(struct vm *vm, struct value array, struct total *total)
{
    uint32_t count;
    total->form = EXACT_SUM;
    total->has_float = false;
    total->count = 0;
    memset(total->limbs, 0, EXACT_SUM_LIMBS * sizeof *total->limbs);
    if (array.kind != VALUE_ARRAY) return false;
    const struct value *items = value_items(&vm->work, array, &count);
    if (!work_charge(&vm->work, count / 8)) return false;
    for (uint32_t i = 0; i < count; i++) {
        struct value item = operand_summand(items[i]);
        vm->work.has_ignored_items |= !value_is_number(item);
        if (!value_is_number(item)) continue;
        total->count++;
        total->has_float |= item.kind == VALUE_FLOAT;
        while (!add_number(total, item)) {
            if (!work_charge(&vm->work, count)) return false; /* The wide form is slower, so charge extra steps. */
            exact_widen(total->form, total->limbs, total->limbs);
            total->form = EXACT_WIDE;
        }
    }
    return true;
}

BUILTIN(BUILTIN_SUM)
{
    struct total total;
    int64_t whole;
    if (!sum_array(vm, args[0], &total)) return value_null();
    if (!total.has_float && exact_as_int(total.form, total.limbs, &whole)) return value_int(whole);
    return value_float(exact_round(total.form, total.limbs));
}

BUILTIN(BUILTIN_AVG)
{
    struct total total;
    if (!sum_array(vm, args[0], &total) || total.count == 0) return value_null();
    return value_float(exact_mean(total.form, total.limbs, total.count));
}

/* ---- Conversions ---- */
/* Parses a decimal number. Accepts JSON number syntax, a leading "+" and leading zeros. */
static struct value parse_decimal(struct text source)
{
    bool is_negative = source.length > 0 && source.data[0] == '-';
    bool is_signed = is_negative || (source.length > 0 && source.data[0] == '+');
    const char *at = source.data + is_signed, *end = source.data + source.length;
    while (end - at > 1 && at[0] == '0' && at[1] >= '0' && at[1] <= '9') at++;
    if (at == end || *at == '-' || number_length(at, end) != (size_t)(end - at)) return value_null();
    struct value value = value_of_number(text_slice(at, (size_t)(end - at)));
    return is_negative ? value_negate(value) : value;
}

static struct value to_number(struct vm *vm, struct value v)
{
    switch ((enum value_kind)v.kind) {
    case VALUE_INT:
    case VALUE_UINT:
    case VALUE_FLOAT: return v;
    case VALUE_BOOL: return value_int(v.boolean);
    case VALUE_TIMESTAMP:
    case VALUE_DURATION: return value_int(v.integer);
    case VALUE_STRING: return work_charge(&vm->work, v.count / 8) ? parse_decimal(value_text(v)) : value_null();
    case VALUE_NULL:
    case VALUE_ARRAY:
    case VALUE_MAP:
    case VALUE_UNSET: return value_null();
    }
    UNREACHABLE();
}

BUILTIN(BUILTIN_TO_INT)
{
    struct value whole = to_integer(trunc, to_number(vm, args[0]));
    return value_is_int(whole) ? whole : value_null();
}

BUILTIN(BUILTIN_TO_FLOAT)
{
    struct value number = to_number(vm, args[0]);
    return value_is_int(number) ? value_float(value_as_double(number)) : number;
}
