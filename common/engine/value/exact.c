/* Exact summation with fixed-point accumulators. See exact.h for the algorithm. */
#include "common/engine/value/exact.h"

#include <math.h>

#include "common/engine/value/natural.h"

static const struct {
    uint32_t limbs;
    int32_t lowest; /* Binary exponent of the least significant bit. */
} forms[] = {
    [EXACT_SUM] = {EXACT_SUM_LIMBS, EXACT_SUM_LOWEST},
    [EXACT_SQUARES] = {EXACT_SQUARES_LIMBS, 2 * EXACT_SUM_LOWEST},
    [EXACT_WIDE] = {EXACT_WIDE_LIMBS, -64 * 34}, /* Squares of doubles range from 2^-2148 to just below 2^2048. */
};

/* ---- Addition ---- */
static bool is_below_zero(enum exact_form form, const uint64_t *limbs)
{
    return limbs[forms[form].limbs - 1] >> 63 != 0;
}

/* Adds or subtracts magnitude * 2^position. Bits beyond the last limb are discarded. */
static void add_at(uint64_t *limbs, uint32_t count, uint32_t position, uint128 magnitude, bool is_negative)
{
    uint32_t i = position / 64, shift = position % 64;
    uint64_t low = (uint64_t)magnitude, high = (uint64_t)(magnitude >> 64);
    const uint64_t parts[] = {low << shift, high << shift | low >> 1 >> (63 - shift), high >> 1 >> (63 - shift)};
    uint64_t flip = is_negative ? UINT64_MAX : 0, carry = is_negative; /* In two's complement, -x is ~x + 1. */
    for (uint32_t part = 0; part < ARRAY_COUNT(parts) && i < count; part++, i++) {
        uint128 sum = (uint128)limbs[i] + (parts[part] ^ flip) + carry;
        limbs[i] = (uint64_t)sum;
        carry = (uint64_t)(sum >> 64);
    }
    for (bool has_carry = carry != is_negative; has_carry && i < count; i++) {
        limbs[i] += flip | 1; /* Adds 1 or -1. */
        has_carry = limbs[i] == flip;
    }
}

static bool add(enum exact_form form, uint64_t *limbs, uint128 magnitude, int exponent, bool is_negative)
{
    if (magnitude == 0) return true;
    int position = exponent - forms[form].lowest;
    if (position < 0) { /* The term fits only if all bits below the sum's lowest bit are zero. */
        if (position <= -128 || (magnitude & (((uint128)1 << -position) - 1)) != 0) return false;
        magnitude >>= -position;
        position = 0;
    }
    uint64_t high = (uint64_t)(magnitude >> 64);
    int bits = high != 0 ? 128 - __builtin_clzll(high) : 64 - __builtin_clzll((uint64_t)magnitude);
    if (position + bits >= (int)forms[form].limbs * 64) return false;
    bool was_negative = is_below_zero(form, limbs);
    add_at(limbs, forms[form].limbs, (uint32_t)position, magnitude, is_negative);
    if (was_negative != is_negative || is_below_zero(form, limbs) == is_negative) return true;
    add_at(limbs, forms[form].limbs, (uint32_t)position, magnitude, !is_negative);
    return false;
}

struct parts {
    uint64_t magnitude;
    int exponent;
    bool is_negative;
};

static struct parts parts_of(double x)
{
    uint64_t bits;
    memcpy(&bits, &x, sizeof bits);
    int exponent = (int)(bits >> 52 & 0x7ff);
    uint64_t fraction = bits & ((UINT64_C(1) << 52) - 1);
    bool is_normal = exponent != 0;
    return (struct parts){.magnitude = fraction | (uint64_t)is_normal << 52,
                          .exponent = exponent + !is_normal - 1075,
                          .is_negative = bits >> 63 != 0};
}

static struct parts parts_of_int(int64_t x)
{
    return (struct parts){.magnitude = x < 0 ? 0 - (uint64_t)x : (uint64_t)x, .is_negative = x < 0};
}

static bool add_square(enum exact_form form, uint64_t *limbs, struct parts x)
{
    return add(form, limbs, (uint128)x.magnitude * x.magnitude, 2 * x.exponent, false);
}

bool exact_add_slow(enum exact_form form, uint64_t *limbs, double x)
{
    struct parts parts = parts_of(x);
    return add(form, limbs, parts.magnitude, parts.exponent, parts.is_negative);
}

bool exact_add_int_slow(enum exact_form form, uint64_t *limbs, int64_t x)
{
    struct parts parts = parts_of_int(x);
    return add(form, limbs, parts.magnitude, parts.exponent, parts.is_negative);
}

bool exact_add_square(enum exact_form form, uint64_t *limbs, double x)
{
    return add_square(form, limbs, parts_of(x));
}

bool exact_add_square_int(enum exact_form form, uint64_t *limbs, int64_t x)
{
    return add_square(form, limbs, parts_of_int(x));
}

/* Adds `other` to `limbs`. If `is_negative` is set, subtracts it by adding its two's complement. */
static void add_all(uint64_t *limbs, const uint64_t *other, uint32_t count, bool is_negative)
{
    uint64_t carry = is_negative;
    for (uint32_t i = 0; i < count; i++) {
        uint128 sum = (uint128)limbs[i] + (is_negative ? ~other[i] : other[i]) + carry;
        limbs[i] = (uint64_t)sum;
        carry = (uint64_t)(sum >> 64);
    }
}

bool exact_merge_slow(enum exact_form form, uint64_t *limbs, const uint64_t *other)
{
    bool was_negative = is_below_zero(form, limbs), is_negative = is_below_zero(form, other);
    add_all(limbs, other, forms[form].limbs, false);
    if (was_negative != is_negative || is_below_zero(form, limbs) == is_negative) return true;
    add_all(limbs, other, forms[form].limbs, true);
    return false;
}

void exact_widen(enum exact_form form, const uint64_t *limbs, uint64_t *wide)
{
    uint64_t from[EXACT_WIDE_LIMBS];
    uint32_t count = forms[form].limbs, position = (uint32_t)(forms[form].lowest - forms[EXACT_WIDE].lowest);
    bool is_negative = is_below_zero(form, limbs);
    memcpy(from, limbs, count * sizeof *from);
    memset(wide, 0, EXACT_WIDE_LIMBS * sizeof *wide);
    for (uint32_t i = 0; i < count; i++) add_at(wide, EXACT_WIDE_LIMBS, position + 64 * i, from[i], false);
    if (is_negative) add_at(wide, EXACT_WIDE_LIMBS, position + 64 * count, 1, true);
}

/* ---- Rounding and conversion ---- */
/* Stores the absolute value in *out, without leading or trailing zero limbs. Returns true if the sum is negative. */
static bool magnitude_of(enum exact_form form, const uint64_t *limbs, struct natural *out)
{
    bool is_negative = is_below_zero(form, limbs);
    /* Also correct for negative exponents, because 2^32 is a multiple of 64. */
    uint32_t shift = (uint32_t)forms[form].lowest % 64;
    uint64_t carry = is_negative, before = 0;
    out->count = 0;
    out->limb_offset = (forms[form].lowest - (int32_t)shift) / 64;
    for (uint32_t i = 0; i <= forms[form].limbs; i++) {
        uint64_t limb = i == forms[form].limbs ? 0 : is_negative ? ~limbs[i] + carry : limbs[i];
        uint64_t shifted = limb << shift | before >> 1 >> (63 - shift);
        carry &= limb == 0;
        before = limb;
        if (shifted == 0 && out->count == 0)
            out->limb_offset++;
        else
            out->limbs[out->count++] = shifted;
    }
    while (out->count > 0 && out->limbs[out->count - 1] == 0) out->count--;
    return is_negative;
}

/* Returns 2^exponent. The result must be in the range of normal doubles. */
static double power_of_two(int exponent)
{
    uint64_t bits = (uint64_t)(1023 + exponent) << 52;
    double power;
    memcpy(&power, &bits, sizeof power);
    return power;
}

/* mean_of_short() avoids integer division, which takes about 100 cycles on older CPUs. It estimates a 56- or 57-bit
 * quotient in floating point. The error is below ESTIMATE_ERROR_MAX, so the remainder is small enough to correct the
 * estimate exactly. The lowest bit of the quotient serves as the sticky bit for rounding. */
#define SHORT_COUNT_END (UINT64_C(1) << 40)
#define ESTIMATE_ERROR_MAX 128
static double mean_of_short(const uint64_t *limbs, int64_t count)
{
    bool is_negative = is_below_zero(EXACT_SUM, limbs);
    uint128 sum = (uint128)limbs[1] << 64 | limbs[0], magnitude = is_negative ? 0 - sum : sum;
    if (magnitude == 0) return 0;
    uint64_t high = (uint64_t)(magnitude >> 64);
    int up = high != 0 ? __builtin_clzll(high) : 64 + __builtin_clzll((uint64_t)magnitude);
    int count_bits = 64 - __builtin_clzll((uint64_t)count), down = 71 - count_bits;
    magnitude = magnitude << up >> 1; /* Normalize to 127 bits. */
    double inverse = 1 / (double)count;
    int64_t quotient =
        (int64_t)((double)(int64_t)(magnitude >> 64) * (inverse * power_of_two(64 - down))) - ESTIMATE_ERROR_MAX;
    int64_t residual = (int64_t)((uint64_t)(magnitude >> down) - (uint64_t)quotient * (uint64_t)count);
    /* Adding 0.5 keeps the product far enough from an integer that rounding cannot change the result. */
    int64_t correction = (int64_t)(((double)residual + 0.5) * inverse);
    bool is_inexact = (residual != correction * count) | (magnitude << (128 - down) != 0);
    double mean = (double)((quotient + correction) | is_inexact) * power_of_two(EXACT_SUM_LOWEST + down + 1 - up);
    return is_negative ? -mean : mean;
}

__attribute__((noinline)) static double mean_slow(enum exact_form form, const uint64_t *limbs, uint64_t count)
{
    struct natural magnitude;
    bool is_negative = magnitude_of(form, limbs, &magnitude);
    double mean = natural_divide(&magnitude, count, 1);
    return is_negative ? -mean : mean;
}

double exact_mean(enum exact_form form, const uint64_t *limbs, uint64_t count)
{
    return form == EXACT_SUM && count < SHORT_COUNT_END ? mean_of_short(limbs, (int64_t)count)
                                                        : mean_slow(form, limbs, count);
}

double exact_round(enum exact_form form, const uint64_t *limbs)
{
    return exact_mean(form, limbs, 1);
}

bool exact_as_int(enum exact_form form, const uint64_t *limbs, int64_t *out)
{
    struct natural magnitude;
    bool is_negative = magnitude_of(form, limbs, &magnitude);
    if (magnitude.count == 0) {
        *out = 0;
        return true;
    }
    if (magnitude.count != 1 || magnitude.limb_offset != 0 || magnitude.limbs[0] > (uint64_t)INT64_MAX + is_negative)
        return false;
    *out = (int64_t)(is_negative ? 0 - magnitude.limbs[0] : magnitude.limbs[0]);
    return true;
}

double exact_variance(enum exact_form sum_form, const uint64_t *sum, enum exact_form squares_form,
                      const uint64_t *squares, uint64_t count)
{
    struct natural s1, s2, square, difference;
    magnitude_of(sum_form, sum, &s1);
    magnitude_of(squares_form, squares, &s2);
    natural_square(&square, &s1);
    natural_multiply(&s2, count);
    natural_subtract(&difference, &s2, &square);
    return natural_divide(&difference, count, count - 1);
}
