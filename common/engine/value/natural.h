/* Unsigned multi-precision arithmetic, used to round exact sums and integer powers to the nearest double. The functions
 * are reentrant and do not allocate. */
#pragma once

#include <stdint.h>

#define NATURAL_LIMBS_MAX 136u /* Enough for the square of the widest sum, plus a carry. */

struct natural { /* The value is the sum of limbs[i] * 2^(64 * (limb_offset + i)). */
    uint32_t count; /* Number of limbs. The highest limb is never 0, so the value 0 has no limbs. */
    int32_t limb_offset;
    uint64_t limbs[NATURAL_LIMBS_MAX];
};

/* Multiplies in place by a nonzero factor. The result grows by at most one limb. */
void natural_multiply(struct natural *n, uint64_t factor);
void natural_square(struct natural *out, const struct natural *n);
/* Computes a - b. Requires a >= b. */
void natural_subtract(struct natural *out, const struct natural *a, const struct natural *b);
/* Returns n / (a * b), rounded once to nearest with ties to even. Returns infinity on overflow. Both divisors must be
 * nonzero. */
double natural_divide(const struct natural *n, uint64_t a, uint64_t b);
