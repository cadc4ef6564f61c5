/* A slow, simple reference implementation of exact sums, used to verify the engine's results. Each bit position has its
 * own counter. The result is formatted as a hexadecimal float so that strtod() does the rounding. */
#pragma once

#include <math.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define PLAIN_LOWEST (-2200) /* Lowest exponent. The smallest nonzero square of a double is 2^-2148. */
#define PLAIN_PLACES 4480
#define PLAIN_DIGITS (PLAIN_PLACES / 4)

struct plain_sum {
    /* Element i has the weight 2^(PLAIN_LOWEST + i). Each element is 0 or 1 after plain_normalize(). */
    int64_t at[PLAIN_PLACES];
    bool is_negative; /* Valid after plain_normalize(). */
};

/* Adds sign * whole * 2^exponent. */
static inline void plain_add_scaled(struct plain_sum *to, uint64_t whole, int exponent, int sign)
{
    for (int i = 0; i < 64; i++)
        if (whole >> i & 1) to->at[exponent - PLAIN_LOWEST + i] += sign;
}

static inline void plain_add_int(struct plain_sum *to, int64_t x)
{
    plain_add_scaled(to, x < 0 ? 0 - (uint64_t)x : (uint64_t)x, 0, x < 0 ? -1 : 1);
}

static inline void plain_add(struct plain_sum *to, double x)
{
    int exponent;
    double fraction = frexp(fabs(x), &exponent);
    while (fraction != floor(fraction)) fraction *= 2, exponent--;
    plain_add_scaled(to, (uint64_t)fraction, exponent, x < 0 ? -1 : 1);
}

/* Propagates carries until every position is 0 or 1. */
static inline void plain_normalize(struct plain_sum *n)
{
    int64_t carry = 0;
    for (int i = 0; i < PLAIN_PLACES; i++) {
        int64_t all = n->at[i] + carry, digit = all % 2 == 0 ? 0 : 1;
        n->at[i] = digit;
        carry = (all - digit) / 2;
    }
    if (carry == 0) return; /* A remaining carry means that the sum is negative. */
    for (int i = 0; i < PLAIN_PLACES; i++) n->at[i] = -n->at[i];
    n->at[PLAIN_PLACES - 1] += 2; /* The magnitude is the two's complement, 2^PLAIN_PLACES - n. */
    plain_normalize(n);
    n->is_negative = !n->is_negative;
}

/* Computes to += times * n * n. `n` must be normalized. */
static inline void plain_add_square(struct plain_sum *to, const struct plain_sum *n, int times)
{
    int ones[PLAIN_PLACES], count = 0;
    for (int i = 0; i < PLAIN_PLACES; i++)
        if (n->at[i] != 0) ones[count++] = i;
    for (int i = 0; i < count; i++)
        for (int j = 0; j < count; j++) to->at[ones[i] + ones[j] + PLAIN_LOWEST] += times;
}

/* Returns the double nearest to n / divisor, using long division. A nonzero remainder is appended as a sticky digit so
 * that the result is rounded correctly. */
static inline double plain_divide(struct plain_sum *n, uint64_t divisor)
{
    char text[PLAIN_DIGITS + 32] = "0x";
    uint64_t rest = 0;
    plain_normalize(n);
    for (int digit = 0; digit < PLAIN_DIGITS; digit++) {
        unsigned value = 0;
        for (int i = 0; i < 4; i++) {
            rest = 2 * rest + (uint64_t)n->at[PLAIN_PLACES - 1 - 4 * digit - i];
            value = 2 * value + (rest >= divisor);
            if (rest >= divisor) rest -= divisor;
        }
        text[2 + digit] = "0123456789abcdef"[value];
    }
    snprintf(text + 2 + PLAIN_DIGITS, 30, "%cp%d", rest != 0 ? '1' : '0', PLAIN_LOWEST - 4);
    double nearest = strtod(text, NULL);
    return n->is_negative ? -nearest : nearest;
}
