/* Writing numbers. The shortest decimal of a double: multiply the borders of what rounds to it by a power of ten that leaves about
 * 17 digits, and take the candidate between them that ends in a zero, or else the nearer neighbour (Raffaele Giulietti, "The
 * Schubfach way to render doubles", 2022). From 1e-11 to 1e16 the powers needed are those that fit in 64 bits, so all is done in
 * exact integers instead of his tables; the rest, which real messages hardly hold, is searched with the C library. */
#include "common/json/number_short.h"

#include <math.h>
#include <stdio.h>
#include <stdlib.h>

const uint64_t number_powers_of_five[NUMBER_POWER_OF_FIVE_MAX + 1] = {
    UINT64_C(1), UINT64_C(5), UINT64_C(25), UINT64_C(125), UINT64_C(625), UINT64_C(3125), UINT64_C(15625), UINT64_C(78125), UINT64_C(390625),
    UINT64_C(1953125), UINT64_C(9765625), UINT64_C(48828125), UINT64_C(244140625), UINT64_C(1220703125), UINT64_C(6103515625), UINT64_C(30517578125),
    UINT64_C(152587890625), UINT64_C(762939453125), UINT64_C(3814697265625), UINT64_C(19073486328125), UINT64_C(95367431640625),
    UINT64_C(476837158203125), UINT64_C(2384185791015625), UINT64_C(11920928955078125), UINT64_C(59604644775390625), UINT64_C(298023223876953125),
    UINT64_C(1490116119384765625), UINT64_C(7450580596923828125),
};

/* ---- digits ---- */
/* The eight digits of a number below 10^8, the first one lowest: number_join_digits the other way, halves, pairs, digits. */
static inline uint64_t split_digits(uint32_t value)
{
    uint64_t halves = value / 10000 | (uint64_t)(value % 10000) << 32;
    uint64_t hundreds = (halves * 5243 >> 19) & UINT64_C(0x0000007f0000007f);            /* / 100, as far as needed */
    uint64_t pairs = hundreds | (halves - hundreds * 100) << 16;
    uint64_t tens = (pairs * 103 >> 10) & UINT64_C(0x000f000f000f000f);                  /* / 10 */
    return tens | (pairs - tens * 10) << 8;
}

/* Of eight digits those behind the leading zeros, but the last `kept` anyway. Returns how many; eight bytes are written. */
static inline size_t write_first_digits(char *out, uint64_t digits, unsigned kept)
{
    unsigned zeros = (unsigned)__builtin_ctzll(digits | UINT64_C(1) << 8 * (8 - kept)) / 8;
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

/* Returns how many digits; up to seven bytes behind them are written, too. */
static inline size_t write_digits(char *out, uint64_t value)
{
    return value < EIGHT_DIGITS ? write_first_digits(out, split_digits((uint32_t)value), 1) : write_many_digits(out, value);
}

size_t number_format_i64(int64_t value, char out[NUMBER_TEXT_BYTES])
{
    size_t sign = value < 0;
    out[0] = '-';
    size_t length = sign + write_digits(out + sign, value < 0 ? 0 - (uint64_t)value : (uint64_t)value);
    out[length] = '\0';
    return length;
}

/* ---- the shortest decimal ---- */
struct decimal {                                            /* digits * 10^exponent */
    uint64_t digits;
    int exponent;
};

/* factor * power / 2^shift, shift < 64; its last bit is set if anything was cut off, which is all that comparing with even numbers needs. */
static uint64_t scale_down(uint64_t factor, uint64_t power, int shift)
{
    uint128 product = (uint128)factor * power;
    uint64_t low = (uint64_t)product, high = (uint64_t)(product >> 64);
    return high << 1 << (63 - shift) | low >> shift | (low << 1 << (63 - shift) != 0);
}

/* value = c * 2^q, positive; false if it is beyond what exact integers reach. Names as in the paper: everything is 4 * value /
 * 10^k; vbl and vbr are the borders of what rounds to the value, s and t the neighbours, sp10 and tp10 those that end in 0. */
static bool find_exactly(struct decimal *d, double value)
{
    uint64_t bits;
    memcpy(&bits, &value, sizeof bits);
    uint64_t fraction = bits & ((UINT64_C(1) << 52) - 1), c = fraction | UINT64_C(1) << 52;
    int q = (int)(bits >> 52) - 1075;
    if (q < -89 || q > 3) return false;
    bool is_regular = fraction != 0;                        /* else the gap below is half the gap above */
    int k = (int)((q * INT64_C(661971961083) - (is_regular ? 0 : INT64_C(274743187321))) >> 41);   /* floor(log10(2^q)), or of 3/4 2^q */
    uint64_t power = number_powers_of_five[-k], open = c & 1;
    int up = q - k > 0 ? q - k : 0, down = up > 0 ? 0 : k - q;
    uint64_t vb = scale_down(c << 2 << up, power, down), vbr = scale_down(((c << 2) + 2) << up, power, down);
    uint64_t vbl = scale_down(((c << 2) - (is_regular ? 2 : 1)) << up, power, down);
    uint64_t s = vb >> 2, sp10 = s / 10 * 10, tp10 = sp10 + 10, t = s + 1;
    bool is_sp10_in = vbl + open <= sp10 << 2, is_tp10_in = (tp10 << 2) + open <= vbr;
    bool is_s_in = vbl + open <= s << 2, is_t_in = (t << 2) + open <= vbr;
    bool is_s_nearer = vb + (s & 1) <= (s + t) << 1;        /* of two that are as near the even one */
    uint64_t shorter = sp10 + 10 * (uint64_t)is_tp10_in, neighbour = t - (is_s_in == is_t_in ? is_s_nearer : is_s_in);
    uint64_t is_shorter = 0 - (uint64_t)(is_sp10_in != is_tp10_in);            /* all bits: a branch would be guessed wrong every other time */
    *d = (struct decimal){ (shorter & is_shorter) | (neighbour & ~is_shorter), k };
    return true;
}

/* ---- the same by search ---- */
static struct decimal decimal_of(const char *source)       /* "d.ddde+xx" */
{
    struct decimal d = { 0 };
    const char *at = source, *point = strchr(source, '.');
    for (; *at != 'e'; at++)
        if (*at != '.') d.digits = d.digits * 10 + (uint64_t)(*at - '0');
    d.exponent = (int)strtol(at + 1, NULL, 10) - (point == NULL ? 0 : (int)(at - point - 1));
    return d;
}

/* The next decimal above, of the same length. Needed where the gap below a power of two is half the gap above: there the
 * nearest decimal may read back as the neighbour below while the next one reads back right. */
static void digits_increment(char *text)
{
    char *at = strchr(text, 'e');
    while (--at >= text) {
        if (*at == '.') continue;
        if (++*at <= '9') return;
        *at = '0';                                          /* all nines: then no power of two is near */
    }
}

__attribute__((noinline)) static struct decimal search(double value)
{
    char text[40];
    for (int precision = 0; precision <= 16; precision++) {
        snprintf(text, sizeof text, "%.*e", precision, value);
        if (strtod(text, NULL) == value) break;
        digits_increment(text);
        if (strtod(text, NULL) == value) break;
    }
    return decimal_of(text);
}

/* ---- text ---- */
/* 0.ddd or ddd.ddd, of at most 17 digits: `out` has them all. */
static size_t insert_point(char *out, size_t count, int point)
{
    if (point <= 0) {
        size_t before = (size_t)(2 - point);                /* at most six: 1e-5 */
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

/* What computing mostly gives: from 1 to below 10^8, with more than nine digits. They are 16 or 17 by chance, so nothing branches on that, and
 * nothing that was written is read again. 0: it is another number. */
static inline size_t write_long(char *out, struct decimal d)
{
    bool has_16 = d.digits < EIGHT_DIGITS * EIGHT_DIGITS;
    uint64_t digits = d.digits + 9 * (d.digits & (0 - (uint64_t)has_16)), upper = digits / EIGHT_DIGITS;
    uint32_t top = (uint32_t)(upper / EIGHT_DIGITS), lower = (uint32_t)(digits - upper * EIGHT_DIGITS);
    unsigned point = (unsigned)(17 - has_16 + d.exponent);
    if (point - 1 >= 8 || lower == 0) return 0;
    uint64_t last = split_digits(lower), middle = split_digits((uint32_t)(upper - top * EIGHT_DIGITS)) | NUMBER_EVERY_BYTE * '0';
    uint64_t fraction = middle >> 8 * (point - 1), end = last | NUMBER_EVERY_BYTE * '0';
    out[0] = (char)('0' + top);
    memcpy(out + 1, &middle, sizeof middle);
    out[point] = '.';
    memcpy(out + point + 1, &fraction, sizeof fraction);
    memcpy(out + 10, &end, sizeof end);
    return 18 - (size_t)__builtin_clzll(last) / 8;
}

/* At most three decimals, as most devices send. A decimal of at most 15 digits survives the way to double and back, so two of them never mean the
 * same double: without zeros at its end it is the shortest. 0: it has more. */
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
    return point + 4 - (size_t)__builtin_clzll(digits | UINT64_C(1) << 40) / 8;           /* of the zeros at its end one may stay */
}

__attribute__((noinline)) static size_t write_any(char *out, double magnitude)
{
    struct decimal d = { 0 };
    bool is_found = find_exactly(&d, magnitude);
    size_t length = is_found ? write_long(out, d) : 0;
    if (length > 0) return length;
    return write_decimal(out, is_found || magnitude == 0 ? d : search(magnitude), magnitude == 0 || (magnitude >= 1e-5 && magnitude < 1e16));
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

/* ---- written so already ---- */
/* A decimal of at most 15 digits survives the way to double and back, so two of them never mean the same double: without zeros
 * at its end it is the shortest. */
bool number_is_shortest(struct text source)
{
    const char *at = source.data, *end = at + source.length;
    bool is_negative = *at == '-';
    at += is_negative;
    if (end - at > 16) return false;                        /* 15 digits and a point */
    const char *first = at;
    size_t length = (size_t)(end - at);
    if (length <= NUMBER_SHORT_DIGITS && number_others_than_digits(number_load_digits(at, length)) == 0) return !(is_negative && *first == '0');
    while (at < end && (unsigned)*at - '0' < 10) at++;
    if (at == end) return end - first <= 15 && !(is_negative && *first == '0');
    if (*at != '.') return false;
    const char *fraction = ++at;
    while (at < end && (unsigned)*at - '0' < 10) at++;
    if (at != end) return false;
    if (end[-1] == '0') return end - fraction == 1;
    return *first != '0' || end - fraction <= 5 || memcmp(fraction, "00000", 5) != 0;   /* below 1e-5 there is an exponent */
}
