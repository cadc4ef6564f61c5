/* Exact summation. A sum is rounded only once, when it is read (to nearest, ties to even). The result therefore does
 * not depend on the order of the terms or on how partial sums were merged.
 *
 * The algorithm is Kulisch's long accumulator. Using a smaller accumulator for typical inputs follows Neal, "Fast exact
 * summation using small and large superaccumulators" (2015).
 *
 * A sum is a two's complement fixed-point number in 64-bit limbs, least significant first. The caller owns the limbs
 * and may copy them with memcpy(). Zeroed limbs represent 0. The short forms cover typical sensor values. If a term
 * does not fit, the caller converts the sum to the wide form and retries. All functions are reentrant. */
#pragma once

#include <stdbool.h>
#include <stdint.h>
#include <string.h>

#include "common/base/macros.h"

enum exact_form {
    EXACT_SUM, /* Holds multiples of 2^-72 below 2^55. This includes every double from 1e-6 to 3.6e16. */
    EXACT_SQUARES, /* Holds sums of squares that are multiples of 2^-144 below 2^111. */
    EXACT_WIDE, /* Holds the sum of up to 2^60 arbitrary doubles or of their squares. */
};
#define EXACT_SUM_LIMBS 2u
#define EXACT_SQUARES_LIMBS 4u
#define EXACT_WIDE_LIMBS 67u
#define EXACT_SUM_LOWEST (-72) /* Binary exponent of the least significant bit. */

/* The add and merge functions return false and leave the sum unchanged if the result does not fit. They always succeed
 * in the wide form. */
MUST_CHECK bool exact_add_slow(enum exact_form form, uint64_t *limbs, double x);
MUST_CHECK bool exact_add_int_slow(enum exact_form form, uint64_t *limbs, int64_t x);
/* Adds x * x exactly. x must be finite. */
MUST_CHECK bool exact_add_square(enum exact_form form, uint64_t *limbs, double x);
MUST_CHECK bool exact_add_square_int(enum exact_form form, uint64_t *limbs, int64_t x);
MUST_CHECK bool exact_merge_slow(enum exact_form form, uint64_t *limbs, const uint64_t *other);
/* Converts a sum to the wide form. `wide` may be the same pointer as `limbs`. */
void exact_widen(enum exact_form form, const uint64_t *limbs, uint64_t *wide);

/* The functions that return a double round once. They return infinity on overflow and +0.0 for an exact zero. */
double exact_round(enum exact_form form, const uint64_t *limbs);
/* Converts the sum to an integer. Returns false if it has a fractional part or does not fit in int64_t. */
MUST_CHECK bool exact_as_int(enum exact_form form, const uint64_t *limbs, int64_t *out);
double exact_mean(enum exact_form form, const uint64_t *limbs, uint64_t count); /* `count` must be positive. */
/* Returns the sample variance (n * S2 - S1 * S1) / (n * (n - 1)). S1 is the sum of n numbers and S2 is the sum of their
 * squares. n must be greater than 1. */
double exact_variance(enum exact_form sum_form, const uint64_t *sum, enum exact_form squares_form,
                      const uint64_t *squares, uint64_t count);

/* ---- Inline fast paths ---- */
static inline bool exact_add_short(uint64_t *limbs, uint128 term)
{
    int128 sum;
    if (__builtin_add_overflow((int128)((uint128)limbs[1] << 64 | limbs[0]), (int128)term, &sum)) return false;
    limbs[0] = (uint64_t)sum;
    limbs[1] = (uint64_t)((uint128)sum >> 64);
    return true;
}
/* Adds x, which must be finite. */
MUST_CHECK static inline bool exact_add(enum exact_form form, uint64_t *limbs, double x)
{
    uint64_t bits;
    memcpy(&bits, &x, sizeof bits);
    uint64_t mantissa = (bits & ((UINT64_C(1) << 52) - 1)) | UINT64_C(1) << 52;
    /* For zero and very small values, the shift wraps around and selects the slow path. */
    uint32_t shift = (uint32_t)(bits >> 52 & 0x7ff) - (1075 + EXACT_SUM_LOWEST);
    if (form != EXACT_SUM || shift > 127 - 53) return exact_add_slow(form, limbs, x);
    uint128 term = (uint128)mantissa << shift;
    return exact_add_short(limbs, bits >> 63 != 0 ? 0 - term : term);
}
MUST_CHECK static inline bool exact_add_int(enum exact_form form, uint64_t *limbs, int64_t x)
{
    const int64_t end = INT64_C(1) << (127 + EXACT_SUM_LOWEST);
    if (form != EXACT_SUM || x <= -end || x >= end) return exact_add_int_slow(form, limbs, x);
    return exact_add_short(limbs, (uint128)x << -EXACT_SUM_LOWEST);
}
/* Adds another sum to `limbs`. Both sums must have the same form and must not overlap. */
MUST_CHECK static inline bool exact_merge(enum exact_form form, uint64_t *limbs, const uint64_t *other)
{
    return form == EXACT_SUM ? exact_add_short(limbs, (uint128)other[1] << 64 | other[0])
                             : exact_merge_slow(form, limbs, other);
}
