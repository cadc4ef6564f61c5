/* Formats integers and doubles as decimal strings.
 *
 * The shortest decimal for a double is found as in Raffaello Giulietti, "The Schubfach way to render doubles", 2022.
 * The bounds of the rounding interval are scaled by a power of ten to about 17 digits. The result is the multiple of
 * ten inside the interval if there is one, and otherwise the nearest integer.
 *
 * For values from 1e-11 to 1e16 the required powers fit in 64 bits, so exact integer arithmetic replaces the paper's
 * tables. Other values are rare in real messages and fall back to a search with snprintf and strtod. */
#include "common/json/number_short.h"

#include <math.h>
#include <stdio.h>
#include <stdlib.h>

const uint64_t number_powers_of_five[NUMBER_POWER_OF_FIVE_MAX + 1] = {
    UINT64_C(1),
    UINT64_C(5),
    UINT64_C(25),
    UINT64_C(125),
    UINT64_C(625),
    UINT64_C(3125),
    UINT64_C(15625),
    UINT64_C(78125),
    UINT64_C(390625),
    UINT64_C(1953125),
    UINT64_C(9765625),
    UINT64_C(48828125),
    UINT64_C(244140625),
    UINT64_C(1220703125),
    UINT64_C(6103515625),
    UINT64_C(30517578125),
    UINT64_C(152587890625),
    UINT64_C(762939453125),
    UINT64_C(3814697265625),
    UINT64_C(19073486328125),
    UINT64_C(95367431640625),
    UINT64_C(476837158203125),
    UINT64_C(2384185791015625),
    UINT64_C(11920928955078125),
    UINT64_C(59604644775390625),
    UINT64_C(298023223876953125),
    UINT64_C(1490116119384765625),
    UINT64_C(7450580596923828125),
};

/* ---- Integer formatting ---- */
/* Splits a number below 10^8 into eight digits, one per byte, with the leading digit in the lowest byte. This is the
 * inverse of number_join_digits. */
static inline uint64_t split_digits(uint32_t value)
{
    uint64_t halves = value / 10000 | (uint64_t)(value % 10000) << 32;
    /* Divide each half by 100. Exact for values below 10000. */
    uint64_t hundreds = (halves * 5243 >> 19) & UINT64_C(0x0000007f0000007f);
    uint64_t pairs = hundreds | (halves - hundreds * 100) << 16;
    uint64_t tens = (pairs * 103 >> 10) & UINT64_C(0x000f000f000f000f); /* Divide each pair by 10. */
    return tens | (pairs - tens * 10) << 8;
}

/* Writes the result of split_digits without leading zeros, but with at least `min_digits` digits. Returns the number of
 * digits. Always overwrites eight bytes. */
static inline size_t write_first_digits(char *out, uint64_t digits, unsigned min_digits)
{
    unsigned zeros = (unsigned)__builtin_ctzll(digits | UINT64_C(1) << 8 * (8 - min_digits)) / 8;
    digits = (digits | NUMBER_EVERY_BYTE * '0') >> 8 * zeros;
    memcpy(out, &digits, sizeof digits);
    return sizeof digits - zeros;
}

#define EIGHT_DIGITS UINT64_C(100000000)

__attribute__((noinline)) static size_t write_many_digits(char *out, uint64_t value)
{
    uint64_t upper = value / EIGHT_DIGITS, top = upper / EIGHT_DIGITS;
    size_t count = top == 0 ? 0 : write_first_digits(out, split_digits((uint32_t)top), 1);
    count += write_first_digits(out + count, split_digits((uint32_t)(upper - top * EIGHT_DIGITS)), 1 + 7 * (top > 0));
    return count + write_first_digits(out + count, split_digits((uint32_t)(value - upper * EIGHT_DIGITS)), 8);
}

/* Writes `value` in decimal and returns the number of digits. May overwrite up to seven bytes after the digits. */
static inline size_t write_digits(char *out, uint64_t value)
{
    return value < EIGHT_DIGITS ? write_first_digits(out, split_digits((uint32_t)value), 1)
                                : write_many_digits(out, value);
}

size_t number_format_i64(int64_t value, char out[NUMBER_TEXT_BYTES])
{
    size_t sign = value < 0;
    out[0] = '-';
    size_t length = sign + write_digits(out + sign, value < 0 ? 0 - (uint64_t)value : (uint64_t)value);
    out[length] = '\0';
    return length;
}

size_t number_format_u64(uint64_t value, char out[NUMBER_TEXT_BYTES])
{
    size_t length = write_digits(out, value);
    out[length] = '\0';
    return length;
}

/* ---- Shortest decimal (Schubfach) ---- */
struct decimal { /* Represents digits * 10^exponent. */
    uint64_t digits;
    int exponent;
};

/* Returns factor * power / 2^shift, for shift < 64. The lowest bit is set if the division was inexact (round to odd),
 * which keeps comparisons with even numbers exact. */
static uint64_t scale_down(uint64_t factor, uint64_t power, int shift)
{
    uint128 product = (uint128)factor * power;
    uint64_t low = (uint64_t)product, high = (uint64_t)(product >> 64);
    return high << 1 << (63 - shift) | low >> shift | (low << 1 << (63 - shift) != 0);
}

/* Finds the shortest decimal for the positive value c * 2^q. Returns false if the value is outside the range of the
 * integer method. Variable names follow the Schubfach paper: vb is 4 * value / 10^k, vbl and vbr bound the rounding
 * interval, s and t are the adjacent integers, and sp10 and tp10 are the adjacent multiples of ten. */
static bool shortest_by_schubfach(struct decimal *d, double value)
{
    uint64_t bits;
    memcpy(&bits, &value, sizeof bits);
    uint64_t fraction = bits & ((UINT64_C(1) << 52) - 1), c = fraction | UINT64_C(1) << 52;
    int q = (int)(bits >> 52) - 1075;
    if (q < -89 || q > 3) return false;
    /* At a power of two, the gap to the previous double is half the gap to the next. */
    bool is_regular = fraction != 0;
    /* k = floor(log10(2^q)), or floor(log10(3/4 * 2^q)) at a power of two. */
    int k = (int)((q * INT64_C(661971961083) - (is_regular ? 0 : INT64_C(274743187321))) >> 41);
    uint64_t power = number_powers_of_five[-k], open = c & 1;
    int up = q - k > 0 ? q - k : 0, down = up > 0 ? 0 : k - q;
    uint64_t vb = scale_down(c << 2 << up, power, down), vbr = scale_down(((c << 2) + 2) << up, power, down);
    uint64_t vbl = scale_down(((c << 2) - (is_regular ? 2 : 1)) << up, power, down);
    uint64_t s = vb >> 2, sp10 = s / 10 * 10, tp10 = sp10 + 10, t = s + 1;
    bool is_sp10_in = vbl + open <= sp10 << 2, is_tp10_in = (tp10 << 2) + open <= vbr;
    bool is_s_in = vbl + open <= s << 2, is_t_in = (t << 2) + open <= vbr;
    bool is_s_nearer = vb + (s & 1) <= (s + t) << 1; /* Ties go to the even candidate. */
    uint64_t shorter = sp10 + 10 * (uint64_t)is_tp10_in, neighbour = t - (is_s_in == is_t_in ? is_s_nearer : is_s_in);
    /* Select with a bit mask, because a branch would be mispredicted half of the time. */
    uint64_t is_shorter = 0 - (uint64_t)(is_sp10_in != is_tp10_in);
    *d = (struct decimal){(shorter & is_shorter) | (neighbour & ~is_shorter), k};
    return true;
}

/* ---- Shortest decimal (fallback search) ---- */
static struct decimal decimal_of(const char *source) /* Parses printf output of the form "d.ddde+xx". */
{
    struct decimal d = {0};
    const char *at = source, *point = strchr(source, '.');
    for (; *at != 'e'; at++)
        if (*at != '.') d.digits = d.digits * 10 + (uint64_t)(*at - '0');
    d.exponent = (int)strtol(at + 1, NULL, 10) - (point == NULL ? 0 : (int)(at - point - 1));
    return d;
}

/* Increments the last digit of a number in scientific notation. At a power of two the rounding interval is asymmetric,
 * so the nearest decimal may fail to round-trip while the next higher decimal succeeds. */
static void digits_increment(char *text)
{
    char *at = strchr(text, 'e');
    while (--at >= text) {
        if (*at == '.') continue;
        if (++*at <= '9') return;
        *at = '0'; /* A carry out of the first digit can be ignored, because it does not occur near a power of two. */
    }
}

__attribute__((noinline)) static struct decimal shortest_by_search(double value)
{
    char text[40];
    /* If a normal double has a decimal of up to 15 digits, rounding to 15 digits only appends zeros to it. */
    for (int precision = isnormal(value) ? 14 : 0; precision <= 16; precision++) {
        snprintf(text, sizeof text, "%.*e", precision, value);
        if (strtod(text, NULL) == value) break;
        digits_increment(text);
        if (strtod(text, NULL) == value) break;
    }
    return decimal_of(text);
}

/* ---- Double formatting ---- */
/* Inserts the decimal point into the `count` digits (at most 17) in `out`, giving 0.ddd or ddd.ddd. Returns the new
 * length. */
static size_t insert_point(char *out, size_t count, int point)
{
    if (point <= 0) {
        size_t before = (size_t)(2 - point); /* At most 6, because values below 1e-5 use scientific notation. */
        memmove(out + before, out, count);
        memcpy(out, "0.0000", before);
        return before + count;
    }
    memmove(out + point + 1, out + point, 16);
    out[point] = '.';
    if (count > (size_t)point) return count + 1;
    out[point + 1] = '0';
    return (size_t)point + 2;
}

__attribute__((noinline)) static size_t insert_exponent(char *out, size_t count, int exponent)
{
    if (count > 1) {
        memmove(out + 2, out + 1, count - 1);
        out[1] = '.';
        count++;
    }
    out[count] = 'e';
    return count + 1 + number_format_i64(exponent, out + count + 1);
}

__attribute__((noinline)) static size_t write_decimal(char *out, struct decimal d, bool is_plain)
{
    size_t count = write_digits(out, d.digits);
    int point = (int)count + d.exponent;
    while (count > 1 && out[count - 1] == '0') count--;
    return is_plain ? insert_point(out, count, point) : insert_exponent(out, count, point - 1);
}

/* Fast path for typical results of arithmetic: values in [1, 10^8) with more than nine significant digits. Returns the
 * length, or 0 for other values. For speed, it never reads its output back and does not branch on whether there are 16
 * or 17 digits, which is unpredictable. */
static inline size_t write_long(char *out, struct decimal d)
{
    bool has_16 = d.digits < EIGHT_DIGITS * EIGHT_DIGITS;
    uint64_t digits = d.digits + 9 * (d.digits & (0 - (uint64_t)has_16)), upper = digits / EIGHT_DIGITS;
    uint32_t top = (uint32_t)(upper / EIGHT_DIGITS), lower = (uint32_t)(digits - upper * EIGHT_DIGITS);
    unsigned point = (unsigned)(17 - has_16 + d.exponent);
    if (point - 1 >= 8 || lower == 0) return 0;
    uint64_t last = split_digits(lower),
             middle = split_digits((uint32_t)(upper - top * EIGHT_DIGITS)) | NUMBER_EVERY_BYTE * '0';
    uint64_t fraction = middle >> 8 * (point - 1), end = last | NUMBER_EVERY_BYTE * '0';
    out[0] = (char)('0' + top);
    memcpy(out + 1, &middle, sizeof middle);
    out[point] = '.';
    memcpy(out + point + 1, &fraction, sizeof fraction);
    memcpy(out + 10, &end, sizeof end);
    return 18 - (size_t)__builtin_clzll(last) / 8;
}

/* Fast path for values with at most three decimal places, which most devices send. Returns the length, or 0 for other
 * values. Distinct decimals of up to 15 digits map to distinct doubles, so removing trailing zeros gives the shortest
 * form. */
static size_t write_short(char *out, double value)
{
    if (!(value >= 0.001 && value < 1e12)) return 0;
    int64_t thousandths = (int64_t)(value * 1000 + 0.5), upper = thousandths / 100000000;
    if ((double)thousandths / 1000 != value) return 0;
    size_t before = upper == 0 ? 0 : write_first_digits(out, split_digits((uint32_t)upper), 1);
    uint64_t digits = split_digits((uint32_t)(thousandths - upper * 100000000));
    size_t point = before + write_first_digits(out + before, digits, upper == 0 ? 4 : 8) - 3;
    uint32_t fraction = (uint32_t)((digits | NUMBER_EVERY_BYTE * '0') >> 40 << 8) | '.';
    memcpy(out + point, &fraction, sizeof fraction);
    /* Drop trailing zeros, but keep at least one decimal place. */
    return point + 4 - (size_t)__builtin_clzll(digits | UINT64_C(1) << 40) / 8;
}

__attribute__((noinline)) static size_t write_any(char *out, double magnitude)
{
    struct decimal d = {0};
    bool is_found = shortest_by_schubfach(&d, magnitude);
    size_t length = is_found ? write_long(out, d) : 0;
    if (length > 0) return length;
    return write_decimal(out, is_found || magnitude == 0 ? d : shortest_by_search(magnitude),
                         magnitude == 0 || (magnitude >= 1e-5 && magnitude < 1e16));
}

size_t number_format_f64(double value, char out[NUMBER_TEXT_BYTES])
{
    double magnitude = fabs(value);
    size_t sign = signbit(value) != 0;
    out[0] = '-';
    size_t length = write_short(out + sign, magnitude);
    if (length == 0) length = write_any(out + sign, magnitude);
    out[sign + length] = '\0';
    return sign + length;
}

/* ---- Canonical form check ---- */
/* Distinct decimals of up to 15 digits map to distinct doubles. Such a decimal is therefore in shortest form if it has
 * no redundant trailing zeros. */
bool number_is_shortest(struct text source)
{
    const char *at = source.data, *end = at + source.length;
    bool is_negative = *at == '-';
    at += is_negative;
    if (end - at > 16) return false; /* Allow at most 15 digits and a decimal point. */
    const char *first = at;
    size_t length = (size_t)(end - at);
    if (length <= NUMBER_SHORT_DIGITS && number_non_digits(number_load_digits(at, length)) == 0)
        return !(is_negative && *first == '0');
    if (number_read_digits(text_slice(first, length), &(uint64_t){0})) return length <= 15;
    while (at < end && (unsigned)*at - '0' < 10) at++;
    if (at == end) return end - first <= 15 && !(is_negative && *first == '0');
    if (*at != '.') return false;
    const char *fraction = ++at;
    while (at < end && (unsigned)*at - '0' < 10) at++;
    if (at != end) return false;
    if (end[-1] == '0') return end - fraction == 1;
    /* Values below 1e-5 are formatted in scientific notation. */
    return *first != '0' || end - fraction <= 5 || memcmp(fraction, "00000", 5) != 0;
}
