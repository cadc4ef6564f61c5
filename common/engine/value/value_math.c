/* VPL arithmetic. Integer operations are exact. A result outside -2^63 to 2^64 - 1 becomes the nearest double. */
#include <math.h>

#include "common/engine/value/natural.h"
#include "common/engine/value/value.h"
#include "common/engine/value/value_limits.h"

double value_as_double(struct value number)
{
    if (LIKELY(number.kind == VALUE_FLOAT)) return number.number;
    return number.kind == VALUE_INT ? (double)number.integer : (double)number.large;
}

struct value value_of_wide(int128 exact)
{
    if (exact >= INT64_MIN && exact <= INT64_MAX) return value_int((int64_t)exact);
    return exact > 0 && exact <= UINT64_MAX ? value_unsigned((uint64_t)exact) : value_float((double)exact);
}

static bool are_ints(struct value a, struct value b)
{
    return a.kind == VALUE_INT && b.kind == VALUE_INT;
}

/* Like are_ints(), but also accepts a VALUE_UINT. */
static bool are_wide_ints(struct value a, struct value b)
{
    return value_is_int(a) && value_is_int(b);
}

static bool are_numbers(struct value a, struct value b)
{
    return value_is_number(a) && value_is_number(b);
}

static bool have_types(struct value a, enum value_kind a_kind, struct value b, enum value_kind b_kind)
{
    return a.kind == a_kind && b.kind == b_kind;
}

static struct value concatenate(struct work *work, struct value a, struct value b)
{
    size_t length = (size_t)a.count + b.count;
    if (length > LIMIT_EXPRESSION_BYTES_MAX) return value_string_too_long(work);
    char *joined = work_alloc(work, length + 1);
    if (joined == NULL) return value_null();
    if (a.count > 0) memcpy(joined, a.string, a.count);
    if (b.count > 0) memcpy(joined + a.count, b.string, b.count);
    return value_string(text_slice(joined, length));
}

struct value value_add(struct work *work, struct value a, struct value b)
{
    int64_t sum;
    if (are_ints(a, b) && !__builtin_add_overflow(a.integer, b.integer, &sum)) return value_int(sum);
    if (UNLIKELY(are_wide_ints(a, b))) return value_of_wide(value_wide(a) + value_wide(b));
    if (are_numbers(a, b)) return value_float(value_as_double(a) + value_as_double(b));
    if (have_types(a, VALUE_STRING, b, VALUE_STRING)) return concatenate(work, a, b);
    bool is_time =
             have_types(a, VALUE_TIMESTAMP, b, VALUE_DURATION) || have_types(a, VALUE_DURATION, b, VALUE_TIMESTAMP),
         is_duration = have_types(a, VALUE_DURATION, b, VALUE_DURATION);
    if (!(is_time || is_duration) || __builtin_add_overflow(a.integer, b.integer, &sum)) return value_null();
    return is_time ? value_timestamp(sum) : value_duration(sum);
}

struct value value_concat(struct work *work, struct value a, struct value b)
{
    if ((a.kind == VALUE_STRING) == (b.kind == VALUE_STRING)) return value_add(work, a, b);
    if (value_is_null(a) || value_is_null(b)) return value_null();
    text_builder_clear(&work->text);
    bool fits = value_append_text(&work->text, a, LIMIT_EXPRESSION_BYTES_MAX) &&
                value_append_text(&work->text, b, LIMIT_EXPRESSION_BYTES_MAX);
    if (!work_charge(work, work->text.length / WORK_BYTES_PER_STEP)) return value_null();
    return fits ? value_string_copy(work, text_builder_view(&work->text)) : value_string_too_long(work);
}

struct value value_subtract(struct value a, struct value b)
{
    int64_t difference;
    if (are_ints(a, b) && !__builtin_sub_overflow(a.integer, b.integer, &difference)) return value_int(difference);
    if (UNLIKELY(are_wide_ints(a, b))) return value_of_wide(value_wide(a) - value_wide(b));
    if (are_numbers(a, b)) return value_float(value_as_double(a) - value_as_double(b));
    bool is_time = have_types(a, VALUE_TIMESTAMP, b, VALUE_DURATION);
    bool is_duration =
        have_types(a, VALUE_DURATION, b, VALUE_DURATION) || have_types(a, VALUE_TIMESTAMP, b, VALUE_TIMESTAMP);
    if (!(is_time || is_duration) || __builtin_sub_overflow(a.integer, b.integer, &difference)) return value_null();
    return is_time ? value_timestamp(difference) : value_duration(difference);
}

/* Rounds to the nearest millisecond. Returns null for overflow, infinity and NaN. */
static struct value nearest_duration(double ms)
{
    return fabs(ms) < 0x1p63 ? value_duration(llround(ms)) : value_null();
}

static struct value multiply_wide(struct value a, struct value b)
{
    if (a.kind == VALUE_UINT && b.kind == VALUE_UINT) return value_float((double)((uint128)a.large * b.large));
    return value_of_wide(value_wide(a) * value_wide(b));
}

struct value value_multiply(struct value a, struct value b)
{
    int64_t product;
    if (are_ints(a, b) && !__builtin_mul_overflow(a.integer, b.integer, &product)) return value_int(product);
    if (UNLIKELY(are_wide_ints(a, b))) return multiply_wide(a, b);
    if (are_numbers(a, b)) return value_float(value_as_double(a) * value_as_double(b));
    if (value_is_number(a) && b.kind == VALUE_DURATION) return value_multiply(b, a);
    if (a.kind == VALUE_DURATION && (b.kind == VALUE_FLOAT || b.kind == VALUE_UINT))
        return nearest_duration((double)a.integer * value_as_double(b));
    if (!have_types(a, VALUE_DURATION, b, VALUE_INT) || __builtin_mul_overflow(a.integer, b.integer, &product))
        return value_null();
    return value_duration(product);
}

struct value value_divide(struct value a, struct value b)
{
    bool is_whole = are_ints(a, b) && b.integer != 0 && (b.integer == -1 || a.integer % b.integer == 0);
    if (is_whole) return value_of_wide((int128)a.integer / b.integer);
    if (UNLIKELY(a.kind == VALUE_UINT || b.kind == VALUE_UINT) && are_wide_ints(a, b) && b.integer != 0 &&
        value_wide(a) % value_wide(b) == 0)
        return value_of_wide(value_wide(a) / value_wide(b));
    if (are_numbers(a, b))
        return value_as_double(b) == 0 ? value_null() : value_float(value_as_double(a) / value_as_double(b));
    if (have_types(a, VALUE_DURATION, b, VALUE_FLOAT))
        return b.number == 0 ? value_null() : nearest_duration((double)a.integer / b.number);
    if (a.kind != VALUE_DURATION || b.integer == 0) return value_null();
    if (b.kind == VALUE_DURATION) return value_float((double)a.integer / (double)b.integer);
    if (b.kind == VALUE_UINT) return value_duration((int64_t)(a.integer / value_wide(b)));
    if (b.kind != VALUE_INT || (a.integer == INT64_MIN && b.integer == -1)) return value_null();
    return value_duration(a.integer / b.integer);
}

struct value value_remainder(struct value a, struct value b)
{
    if (are_ints(a, b) || have_types(a, VALUE_DURATION, b, VALUE_DURATION)) {
        if (b.integer == 0) return value_null();
        return (struct value){.kind = a.kind, .integer = b.integer == -1 ? 0 : a.integer % b.integer};
    }
    if (!are_numbers(a, b) || value_as_double(b) == 0) return value_null();
    if (UNLIKELY(are_wide_ints(a, b))) return value_of_wide(value_wide(a) % value_wide(b));
    return value_float(fmod(value_as_double(a), value_as_double(b)));
}

/* Integer powers are computed in multiple precision so that a result beyond 64 bits is rounded only once. */
#define POWER_LIMBS_MAX 16u /* Every finite double is less than 2^1024. */

static struct value power_of_ints(int128 base, int128 exponent)
{
    if (exponent < 0) return value_float(pow((double)base, (double)exponent));
    bool is_negative = base < 0 && exponent % 2 != 0;
    uint64_t magnitude = base < 0 ? 0 - (uint64_t)base : (uint64_t)base;
    if (magnitude <= 1) return value_int(exponent == 0 ? 1 : is_negative ? -(int64_t)magnitude : (int64_t)magnitude);
    struct natural n;
    n.count = 1;
    n.limb_offset = 0;
    n.limbs[0] = 1;
    for (int64_t i = 0; i < exponent && n.count <= POWER_LIMBS_MAX; i++) natural_multiply(&n, magnitude);
    if (n.count == 1) return value_of_wide(is_negative ? -(int128)n.limbs[0] : n.limbs[0]);
    double nearest = natural_divide(&n, 1, 1);
    return value_float(is_negative ? -nearest : nearest);
}

struct value value_power(struct value a, struct value b)
{
    if (are_wide_ints(a, b)) return power_of_ints(value_wide(a), value_wide(b));
    return are_numbers(a, b) ? value_float(pow(value_as_double(a), value_as_double(b))) : value_null();
}

struct value value_negate(struct value a)
{
    if (value_is_int(a)) return value_of_wide(-value_wide(a));
    if (a.kind == VALUE_FLOAT) return value_float(-a.number);
    return a.kind == VALUE_DURATION && a.integer != INT64_MIN ? value_duration(-a.integer) : value_null();
}

/* ---- Bitwise operations ---- */
/* The 64 bits of a result are unsigned if an operand is a VALUE_UINT, and otherwise in two's complement. */
static struct value of_bits(struct value a, struct value b, uint64_t bits)
{
    if (LIKELY(are_ints(a, b))) return value_int((int64_t)bits);
    return are_wide_ints(a, b) ? value_unsigned(bits) : value_null();
}

struct value value_bit_and(struct value a, struct value b)
{
    return of_bits(a, b, a.large & b.large);
}

struct value value_bit_or(struct value a, struct value b)
{
    return of_bits(a, b, a.large | b.large);
}

struct value value_bit_xor(struct value a, struct value b)
{
    return of_bits(a, b, a.large ^ b.large);
}

struct value value_bit_not(struct value a)
{
    return of_bits(a, a, ~a.large);
}

static bool is_shift_count(struct value count)
{
    return count.kind == VALUE_INT && count.integer >= 0 && count.integer <= 63;
}

struct value value_shift_left(struct value a, struct value b)
{
    return is_shift_count(b) ? of_bits(a, b, a.large << b.integer) : value_null();
}

struct value value_shift_right(struct value a, struct value b)
{
    if (!is_shift_count(b)) return value_null();
    return of_bits(a, b, a.kind == VALUE_UINT ? a.large >> b.integer : (uint64_t)(a.integer >> b.integer));
}
