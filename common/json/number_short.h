/* Inline fast path for parsing numbers of up to eight characters without an exponent, which covers most real messages.
 * The characters are loaded into one 64-bit word and converted in parallel (SWAR), without a loop. */
#pragma once

#include "common/json/number.h"

struct number_short { /* Represents digits / 10^decimals. */
    uint32_t digits;
    uint32_t decimals; /* Number of decimal places, or 0 for an integer. */
    bool is_negative;
};
#define NUMBER_SHORT_DIGITS 8
#define NUMBER_SHORT_DECIMALS_MAX 6 /* Eight characters allow six decimal places, as in 0.123456. */

#define NUMBER_EVERY_BYTE UINT64_C(0x0101010101010101)

/* Loads 1 to 8 bytes into the high end of a word, last byte highest, and zeroes the rest. Overlapping loads avoid
 * reading past the input. */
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
    return ((uint64_t)(unsigned char)at[0] | (uint64_t)(unsigned char)at[middle] << 8 * middle |
            (uint64_t)(unsigned char)at[last] << 8 * last)
           << unused;
}

/* Like number_load_word, but converts the characters '0' to '9' to the values 0 to 9. */
static inline uint64_t number_load_digits(const char *at, size_t length)
{
    return number_load_word(at, length) ^ (NUMBER_EVERY_BYTE * '0') << (64 - 8 * length);
}

/* Given the result of number_load_digits, returns the top bit of each byte that is not a digit. All bytes are below
 * 0x80, so the addition cannot carry between bytes. */
static inline uint64_t number_non_digits(uint64_t digits)
{
    return (digits + NUMBER_EVERY_BYTE * (0x80 - 10)) & NUMBER_EVERY_BYTE * 0x80;
}

/* Converts eight digit values, with the leading digit in the lowest byte, to an integer. Adjacent digits are combined
 * first, then the four pairs. */
static inline uint32_t number_join_digits(uint64_t digits)
{
    const uint64_t pairs = UINT64_C(0x000000ff000000ff);
    digits = digits * 10 + (digits >> 8);
    return (uint32_t)(((digits & pairs) * (100 + (UINT64_C(1000000) << 32)) +
                       (digits >> 16 & pairs) * (1 + (UINT64_C(10000) << 32))) >>
                      32);
}

/* Parses `source`, which must be a valid JSON number. Returns false if it has an exponent or more than eight characters
 * after the sign. */
static inline bool number_read_short(struct text source, struct number_short *out)
{
    bool is_negative = *source.data == '-';
    size_t length = source.length - is_negative;
    if (UNLIKELY(length > NUMBER_SHORT_DIGITS)) return false;
    uint64_t digits = number_load_digits(source.data + is_negative, length);
    uint64_t non_digits = number_non_digits(digits);
    out->is_negative = is_negative;
    out->decimals = 0;
    if (non_digits != 0) {
        unsigned top = (unsigned)__builtin_ctzll(non_digits); /* Index of the top bit of the first non-digit byte. */
        uint64_t point = (uint64_t)('.' ^ '0') << (top - 7), before = digits & ((UINT64_C(1) << (top - 7)) - 1);
        if (UNLIKELY((non_digits & (non_digits - 1)) != 0 || (digits & UINT64_C(0xff) << (top - 7)) != point))
            return false;
        /* Remove the decimal point by shifting the integer digits over it. */
        digits = digits - point - before + (before << 8);
        out->decimals = (63 - top) / 8;
    }
    out->digits = number_join_digits(digits);
    return true;
}

/* Parses an unsigned integer of 9 to 16 digits, such as a timestamp in milliseconds. Returns false for any other
 * number. */
static inline bool number_read_digits(struct text source, uint64_t *out)
{
    uint64_t last;
    if (source.length <= 8 || source.length > 16) return false;
    size_t before = source.length - 8;
    memcpy(&last, source.data + before, sizeof last);
    last ^= NUMBER_EVERY_BYTE * '0';
    uint64_t first = number_load_digits(source.data, before);
    if ((number_non_digits(first) | number_non_digits(last)) != 0) return false;
    *out = number_join_digits(first) * UINT64_C(100000000) + number_join_digits(last);
    return true;
}

extern const double number_powers_of_ten[];

/* Converts *n to the value that number_parse returns for the same input. */
static inline struct number number_of_short(const struct number_short *n)
{
    if (n->decimals == 0)
        return (struct number){.kind = NUMBER_INT, .i = n->is_negative ? -(int64_t)n->digits : (int64_t)n->digits};
    double value = (int32_t)n->digits / number_powers_of_ten[n->decimals];
    return (struct number){.kind = NUMBER_FLOAT, .f = n->is_negative ? -value : value};
}
