/* Parses decimal numbers with correct rounding, using the cheapest of three methods:
 * - Up to 15 digits: one division of two exactly representable doubles.
 * - Up to 19 digits with a decimal exponent from -27 to 27: one 128-bit multiplication or division, rounded once.
 * - Anything else (rare in real messages): strtod on a copy of bounded length. */
#include "common/json/number_short.h"

#include <math.h>
#include <stdio.h>
#include <stdlib.h>

#define DIGITS_MAX 800 /* 767 digits determine any double. Further digits only break rounding ties. */
/* Maximum decimal places on the fast path. Powers of ten up to 10^22 are exact in a double. */
#define FRACTION_MAX 16

const double number_powers_of_ten[FRACTION_MAX + 1] = {1e0, 1e1,  1e2,  1e3,  1e4,  1e5,  1e6,  1e7, 1e8,
                                                       1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15, 1e16};

static bool is_digit(char c)
{
    return c >= '0' && c <= '9';
}

size_t number_length(const char *at, const char *end)
{
    const char *start = at;
    if (at < end && *at == '-') at++;
    if (at == end || !is_digit(*at)) return 0;
    if (*at++ != '0')
        while (at < end && is_digit(*at)) at++;
    if (at < end && *at == '.') {
        if (++at == end || !is_digit(*at)) return 0;
        while (at < end && is_digit(*at)) at++;
    }
    if (at < end && (*at == 'e' || *at == 'E')) {
        at++;
        if (at < end && (*at == '+' || *at == '-')) at++;
        if (at == end || !is_digit(*at)) return 0;
        while (at < end && is_digit(*at)) at++;
    }
    return (size_t)(at - start);
}

struct decimal { /* Represents significant digits * 10^exponent. */
    uint64_t mantissa; /* The first 19 significant digits. */
    int digits; /* Number of significant digits, at most DIGITS_MAX. */
    int64_t exponent;
    bool is_negative;
    bool is_integer; /* The number has no fraction and no exponent. */
    char digit_chars[DIGITS_MAX + 1]; /* The significant digits as characters, for the strtod fallback. */
    bool is_truncated; /* A nonzero digit beyond DIGITS_MAX was dropped. */
};

static void decimal_push(struct decimal *d, char digit, bool is_fraction)
{
    if (d->digits == 0 && digit == '0') {
        d->exponent -= is_fraction;
        return;
    }
    if (d->digits < 19) d->mantissa = d->mantissa * 10 + (uint64_t)(digit - '0');
    if (d->digits < DIGITS_MAX) {
        d->digit_chars[d->digits++] = digit;
        d->exponent -= is_fraction;
    } else {
        d->is_truncated |= digit != '0';
        d->exponent += !is_fraction;
    }
}

static int64_t parse_exponent(const char *at, const char *end)
{
    bool is_negative = *at == '-';
    if (*at == '-' || *at == '+') at++;
    int64_t value = 0;
    for (; at < end; at++)
        if (value < 100000000) value = value * 10 + (*at - '0');
    return is_negative ? -value : value;
}

static void decimal_parse(struct decimal *d, struct text source)
{
    const char *at = source.data, *end = source.data + source.length;
    d->mantissa = 0;
    d->digits = 0;
    d->exponent = 0;
    d->is_truncated = false;
    d->is_integer = true;
    d->is_negative = *at == '-';
    if (d->is_negative) at++;
    for (; at < end && is_digit(*at); at++) decimal_push(d, *at, false);
    if (at < end && *at == '.') {
        d->is_integer = false;
        for (at++; at < end && is_digit(*at); at++) decimal_push(d, *at, true);
    }
    if (at < end) {
        d->is_integer = false;
        d->exponent += parse_exponent(at + 1, end);
    }
}

static bool decimal_is_int(const struct decimal *d)
{
    uint64_t limit = (uint64_t)INT64_MAX + d->is_negative;
    return d->is_integer && d->digits <= 19 && d->exponent == 0 && d->mantissa <= limit;
}

static double decimal_by_strtod(struct decimal *d)
{
    char copy[DIGITS_MAX + 32];
    size_t length = (size_t)d->digits;
    memcpy(copy, d->digit_chars, length);
    /* Append a sticky digit in place of the dropped digits, so that ties round correctly. */
    if (d->is_truncated) copy[length++] = '1';
    int64_t exponent = d->exponent - d->is_truncated;
    snprintf(copy + length, sizeof copy - length, "e%lld", (long long)exponent);
    return strtod(copy, NULL);
}

static inline struct number int_of(bool is_negative, uint64_t mantissa)
{
    return (struct number){.kind = NUMBER_INT, .i = (int64_t)(is_negative ? 0 - mantissa : mantissa)};
}

static inline struct number float_of(bool is_negative, double value)
{
    return (struct number){.kind = NUMBER_FLOAT, .f = is_negative ? -value : value};
}

/* ---- Numbers of up to 19 digits ---- */
/* Rounds exact * 2^exponent to the nearest double, ties to even. `exact` must have more than 53 significant bits, and
 * the result must not be close to overflow or underflow. */
static double round_wide(uint128 exact, int exponent)
{
    uint64_t high = (uint64_t)(exact >> 64);
    int bits = high != 0 ? 128 - __builtin_clzll(high) : 64 - __builtin_clzll((uint64_t)exact);
    int dropped = bits - 53;
    uint128 rest = exact & (((uint128)1 << dropped) - 1), half = (uint128)1 << (dropped - 1);
    uint64_t mantissa = (uint64_t)(exact >> dropped);
    mantissa += rest > half || (rest == half && (mantissa & 1) != 0);
    uint64_t power_bits = (uint64_t)(1023 + dropped + exponent) << 52;
    double power;
    memcpy(&power, &power_bits, sizeof power);
    return (double)mantissa * power; /* Both factors and their product are exact. */
}

/* Returns mantissa * 10^exponent, correctly rounded. The exponent must be from -27 to 27, because 5^27 is the largest
 * power of five below 2^64. */
static double scale_exactly(uint64_t mantissa, int exponent)
{
    int shift = __builtin_clzll(mantissa);
    mantissa <<= shift;
    if (exponent >= 0) return round_wide((uint128)mantissa * number_powers_of_five[exponent], exponent - shift);
    uint128 numerator = (uint128)mantissa << 64, divisor = number_powers_of_five[-exponent],
            quotient = numerator / divisor;
    return round_wide(quotient | (quotient * divisor != numerator), exponent - shift - 64);
}

/* Slow path. It is not inlined because its large stack frame would slow down the fast path. */
__attribute__((noinline)) static struct number parse_long(struct text source)
{
    struct decimal d;
    decimal_parse(&d, source);
    if (decimal_is_int(&d)) return int_of(d.is_negative, d.mantissa);
    uint64_t large;
    if (d.is_integer && text_parse_u64(source, UINT64_MAX, &large) == 0)
        return (struct number){.kind = NUMBER_UINT, .u = large};
    double value;
    bool has_small_exponent = d.exponent >= -NUMBER_POWER_OF_FIVE_MAX && d.exponent <= NUMBER_POWER_OF_FIVE_MAX;
    if (d.digits == 0)
        value = 0;
    else if (d.digits <= 19 && has_small_exponent)
        value = scale_exactly(d.mantissa, (int)d.exponent);
    else
        value = decimal_by_strtod(&d);
    if (!isfinite(value)) return (struct number){.kind = NUMBER_OVERFLOW};
    return float_of(d.is_negative, value);
}

/* Handles numbers of up to about 15 digits without an exponent directly, and passes the rest to parse_long. */
struct number number_parse(struct text source)
{
    struct number_short simple;
    uint64_t whole;
    if (source.length > 17) return parse_long(source);
    if (number_read_digits(source, &whole)) return int_of(false, whole);
    if (number_read_short(source, &simple)) return number_of_short(&simple);
    const char *at = source.data, *end = source.data + source.length;
    bool is_negative = *at == '-';
    at += is_negative;
    uint64_t mantissa = 0;
    unsigned digit;
    for (; at < end && (digit = (unsigned)*at - '0') < 10; at++) mantissa = mantissa * 10 + digit;
    if (at == end) return int_of(is_negative, mantissa);
    if (*at++ != '.') return parse_long(source);
    size_t fraction = (size_t)(end - at);
    for (; at < end && (digit = (unsigned)*at - '0') < 10; at++) mantissa = mantissa * 10 + digit;
    if (at != end || mantissa > UINT64_C(1) << 53) return parse_long(source);
    return float_of(is_negative, (double)(int64_t)mantissa / number_powers_of_ten[fraction]);
}
