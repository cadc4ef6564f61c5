/* Unsigned multi-precision arithmetic and rounding to double. */
#include "worker/engine/natural.h"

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
        uint128 product = (uint128)n->at[i] * factor + carry;
        n->at[i] = (uint64_t)product;
        carry = (uint64_t)(product >> 64);
    }
    if (carry == 0) return;
    INVARIANT(n->count < NATURAL_LIMBS_MAX);
    n->at[n->count++] = carry;
}

static void trim(struct natural *n)
{
    while (n->count > 0 && n->at[n->count - 1] == 0) n->count--;
}

void natural_square(struct natural *out, const struct natural *n)
{
    INVARIANT(2 * n->count <= NATURAL_LIMBS_MAX);
    out->count = 2 * n->count;
    out->place = 2 * n->place;
    memset(out->at, 0, out->count * sizeof *out->at);
    for (uint32_t i = 0; i < n->count; i++) {
        uint64_t carry = 0;
        for (uint32_t j = 0; j < n->count; j++) {
            uint128 product = (uint128)n->at[i] * n->at[j] + out->at[i + j] + carry;
            out->at[i + j] = (uint64_t)product;
            carry = (uint64_t)(product >> 64);
        }
        out->at[i + n->count] = carry;
    }
    trim(out);
}

static uint64_t limb_at(const struct natural *n, int32_t place)
{
    /* Wraps around, and so fails the check, for a position below the first limb. */
    uint32_t i = (uint32_t)(place - n->place);
    return i < n->count ? n->at[i] : 0;
}

void natural_subtract(struct natural *out, const struct natural *a, const struct natural *b)
{
    out->place = a->place < b->place ? a->place : b->place;
    out->count = (uint32_t)(a->place - out->place) + a->count;
    INVARIANT(out->count <= NATURAL_LIMBS_MAX);
    uint64_t borrow = 0;
    for (uint32_t i = 0; i < out->count; i++) {
        uint128 difference = (uint128)limb_at(a, out->place + (int32_t)i) - limb_at(b, out->place + (int32_t)i) - borrow;
        out->at[i] = (uint64_t)difference;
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
static double nearest(uint64_t leading, int exponent, bool has_rest)
{
    int dropped = 64 - 53;
    if (exponent + dropped < LOWEST_EXPONENT) dropped = LOWEST_EXPONENT - exponent;
    if (dropped > 64) return 0; /* The value is less than half of the smallest double. */
    uint64_t kept = leading >> 1 >> (dropped - 1), rest = leading << (64 - dropped), half = UINT64_C(1) << 63;
    kept += rest > half || (rest == half && (has_rest || kept % 2 != 0));
    return ldexp((double)kept, exponent + dropped);
}

double natural_divide(const struct natural *n, uint64_t a, uint64_t b)
{
    if (n->count == 0) return 0;
    uint64_t limbs[LEADING_LIMBS];
    int32_t place = n->place + (int32_t)n->count - LEADING_LIMBS;
    for (int i = 0; i < LEADING_LIMBS; i++) limbs[i] = limb_at(n, place + i);
    bool has_rest = false;
    for (uint32_t i = 0; i + LEADING_LIMBS < n->count; i++) has_rest |= n->at[i] != 0;
    has_rest |= !divide(limbs, a);
    has_rest |= !divide(limbs, b);
    int top = LEADING_LIMBS - 1;
    while (limbs[top] == 0) top--;
    int shift = __builtin_clzll(limbs[top]);
    uint64_t leading = limbs[top] << shift | limbs[top - 1] >> 1 >> (63 - shift);
    has_rest |= limbs[top - 1] << shift != 0;
    for (int i = 0; i < top - 1; i++) has_rest |= limbs[i] != 0;
    return nearest(leading, 64 * (place + top) - shift, has_rest);
}
