/* Unsigned multi-precision arithmetic and rounding to double. */
#include "common/engine/value/natural.h"

#include <math.h>
#include <stdbool.h>
#include <string.h>

#include "common/base/macros.h"

#define LEADING_LIMBS 4 /* After two 64-bit divisions, four limbs still leave 53 bits plus rounding bits. */
#define LOWEST_EXPONENT (-1074) /* Exponent of the smallest subnormal double. */

void natural_multiply(struct natural *n, uint64_t factor)
{
    uint64_t carry = 0;
    for (uint32_t i = 0; i < n->count; i++) {
        uint128 product = (uint128)n->limbs[i] * factor + carry;
        n->limbs[i] = (uint64_t)product;
        carry = (uint64_t)(product >> 64);
    }
    if (carry == 0) return;
    INVARIANT(n->count < NATURAL_LIMBS_MAX);
    n->limbs[n->count++] = carry;
}

static void trim(struct natural *n)
{
    while (n->count > 0 && n->limbs[n->count - 1] == 0) n->count--;
}

void natural_square(struct natural *out, const struct natural *n)
{
    INVARIANT(2 * n->count <= NATURAL_LIMBS_MAX);
    out->count = 2 * n->count;
    out->limb_offset = 2 * n->limb_offset;
    memset(out->limbs, 0, out->count * sizeof *out->limbs);
    for (uint32_t i = 0; i < n->count; i++) {
        uint64_t carry = 0;
        for (uint32_t j = 0; j < n->count; j++) {
            uint128 product = (uint128)n->limbs[i] * n->limbs[j] + out->limbs[i + j] + carry;
            out->limbs[i + j] = (uint64_t)product;
            carry = (uint64_t)(product >> 64);
        }
        out->limbs[i + n->count] = carry;
    }
    trim(out);
}

static uint64_t limb_at(const struct natural *n, int32_t position)
{
    /* Wraps around, and so fails the check, for a position below the first limb. */
    uint32_t i = (uint32_t)(position - n->limb_offset);
    return i < n->count ? n->limbs[i] : 0;
}

void natural_subtract(struct natural *out, const struct natural *a, const struct natural *b)
{
    out->limb_offset = a->limb_offset < b->limb_offset ? a->limb_offset : b->limb_offset;
    out->count = (uint32_t)(a->limb_offset - out->limb_offset) + a->count;
    INVARIANT(out->count <= NATURAL_LIMBS_MAX);
    uint64_t borrow = 0;
    for (uint32_t i = 0; i < out->count; i++) {
        uint128 difference =
            (uint128)limb_at(a, out->limb_offset + (int32_t)i) - limb_at(b, out->limb_offset + (int32_t)i) - borrow;
        out->limbs[i] = (uint64_t)difference;
        borrow = (uint64_t)(difference >> 64) & 1;
    }
    trim(out);
}

/* Divides in place. Limbs are stored least significant first. Returns true if there is no remainder. */
static bool divide(uint64_t limbs[LEADING_LIMBS], uint64_t divisor)
{
    uint64_t remainder = 0;
    for (int i = LEADING_LIMBS; divisor != 1 && i-- > 0;) {
        uint128 dividend = (uint128)remainder << 64 | limbs[i];
        limbs[i] = (uint64_t)(dividend / divisor);
        remainder = (uint64_t)(dividend % divisor);
    }
    return remainder == 0;
}

/* Rounds leading * 2^exponent to the nearest double. The top bit of `leading` must be set. `is_inexact` means that
 * nonzero lower bits were discarded. */
static double nearest(uint64_t leading, int exponent, bool is_inexact)
{
    int dropped = 64 - 53;
    if (exponent + dropped < LOWEST_EXPONENT) dropped = LOWEST_EXPONENT - exponent;
    if (dropped > 64) return 0; /* The value is less than half of the smallest double. */
    uint64_t mantissa = leading >> 1 >> (dropped - 1), rest = leading << (64 - dropped), half = UINT64_C(1) << 63;
    mantissa += rest > half || (rest == half && (is_inexact || mantissa % 2 != 0));
    return ldexp((double)mantissa, exponent + dropped);
}

double natural_divide(const struct natural *n, uint64_t a, uint64_t b)
{
    if (n->count == 0) return 0;
    uint64_t limbs[LEADING_LIMBS];
    int32_t position = n->limb_offset + (int32_t)n->count - LEADING_LIMBS;
    for (int i = 0; i < LEADING_LIMBS; i++) limbs[i] = limb_at(n, position + i);
    bool is_inexact = false;
    for (uint32_t i = 0; i + LEADING_LIMBS < n->count; i++) is_inexact |= n->limbs[i] != 0;
    is_inexact |= !divide(limbs, a);
    is_inexact |= !divide(limbs, b);
    int top = LEADING_LIMBS - 1;
    while (limbs[top] == 0) top--;
    int shift = __builtin_clzll(limbs[top]);
    uint64_t leading = limbs[top] << shift | limbs[top - 1] >> 1 >> (63 - shift);
    is_inexact |= limbs[top - 1] << shift != 0;
    for (int i = 0; i < top - 1; i++) is_inexact |= limbs[i] != 0;
    return nearest(leading, 64 * (position + top) - shift, is_inexact);
}
