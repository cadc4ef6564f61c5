/* The numbers that most real messages hold, up to eight characters without exponent, are read without a loop and without a call: the
 * characters stand in one word, and the digits of a word are joined three times. */
#pragma once

#include "common/json/number.h"

struct number_short {         /* digits / 10^decimals */
    uint32_t digits;
    uint32_t decimals;        /* 0: an integer */
    bool is_negative;
};
#define NUMBER_SHORT_DIGITS 8
#define NUMBER_SHORT_DECIMALS_MAX 6                         /* 0.123456 */

#define NUMBER_EVERY_BYTE UINT64_C(0x0101010101010101)

/* The bytes at the end of one word, the last one highest, zeros before them. What is read twice overlaps. */
static inline uint64_t number_load_word(const char *at, size_t length)
{
    uint32_t low, high;
    unsigned unused = 8 * (8 - (unsigned)length);
    if (length >= 4) {
        memcpy(&low, at, 4);
        memcpy(&high, at + length - 4, 4);
        return (uint64_t)high << 32 | (uint64_t)low << unused;
    }
    size_t middle = length / 2, last = length - 1;
    return ((uint64_t)(unsigned char)at[0] | (uint64_t)(unsigned char)at[middle] << 8 * middle | (uint64_t)(unsigned char)at[last] << 8 * last) << unused;
}

/* The same with '0' taken from each. */
static inline uint64_t number_load_digits(const char *at, size_t length)
{
    return number_load_word(at, length) ^ (NUMBER_EVERY_BYTE * '0') << (64 - 8 * length);
}

/* The highest bit of each byte that was no digit before '0' was taken from it. No carry: every byte is below 0x80. */
static inline uint64_t number_others_than_digits(uint64_t digits)
{
    return (digits + NUMBER_EVERY_BYTE * (0x80 - 10)) & NUMBER_EVERY_BYTE * 0x80;
}

/* The value of eight bytes 0 to 9, the first one the most significant: neighbours are joined, then the four pairs. */
static inline uint32_t number_join_digits(uint64_t digits)
{
    const uint64_t pairs = UINT64_C(0x000000ff000000ff);
    digits = digits * 10 + (digits >> 8);
    return (uint32_t)(((digits & pairs) * (100 + (UINT64_C(1000000) << 32)) + (digits >> 16 & pairs) * (1 + (UINT64_C(10000) << 32))) >> 32);
}

/* False if it is longer or has an exponent. `source` must follow the JSON grammar of numbers. */
static inline bool number_read_short(struct text source, struct number_short *out)
{
    bool is_negative = *source.data == '-';
    size_t length = source.length - is_negative;
    if (UNLIKELY(length > NUMBER_SHORT_DIGITS)) return false;
    uint64_t digits = number_load_digits(source.data + is_negative, length);
    uint64_t others = number_others_than_digits(digits);
    out->is_negative = is_negative;
    out->decimals = 0;
    if (others != 0) {
        unsigned top = (unsigned)__builtin_ctzll(others);   /* of the byte that is no digit */
        uint64_t point = (uint64_t)('.' ^ '0') << (top - 7), before = digits & ((UINT64_C(1) << (top - 7)) - 1);
        if (UNLIKELY((others & (others - 1)) != 0 || (digits & UINT64_C(0xff) << (top - 7)) != point)) return false;
        digits = digits - point - before + (before << 8);   /* what stands before the point takes its place */
        out->decimals = (63 - top) / 8;
    }
    out->digits = number_join_digits(digits);
    return true;
}

/* Nine to 16 digits, as times in ms have: two words. False: it is something else. */
static inline bool number_read_digits(struct text source, uint64_t *out)
{
    uint64_t last;
    if (source.length <= 8 || source.length > 16) return false;
    size_t before = source.length - 8;
    memcpy(&last, source.data + before, sizeof last);
    last ^= NUMBER_EVERY_BYTE * '0';
    uint64_t first = number_load_digits(source.data, before);
    if ((number_others_than_digits(first) | number_others_than_digits(last)) != 0) return false;
    *out = number_join_digits(first) * UINT64_C(100000000) + number_join_digits(last);
    return true;
}

extern const double number_powers_of_ten[];

static inline struct number number_of_short(const struct number_short *n)   /* what number_parse returns */
{
    if (n->decimals == 0) return (struct number){ .kind = NUMBER_INT, .i = n->is_negative ? -(int64_t)n->digits : (int64_t)n->digits };
    double value = (int32_t)n->digits / number_powers_of_ten[n->decimals];
    return (struct number){ .kind = NUMBER_FLOAT, .f = n->is_negative ? -value : value };
}
