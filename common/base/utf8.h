/* UTF-8 encoding and decoding of single characters, and hexadecimal digits. The functions are inline because scanners
 * and case mapping call them for every character. */
#pragma once

#include <stddef.h>
#include <stdint.h>

static inline int hex_value(char digit) /* Returns the value of a hexadecimal digit, or -1 for any other character. */
{
    if (digit >= '0' && digit <= '9') return digit - '0';
    if (digit >= 'a' && digit <= 'f') return digit - 'a' + 10;
    if (digit >= 'A' && digit <= 'F') return digit - 'A' + 10;
    return -1;
}

/* Converts 2 * length hexadecimal digits to `length` bytes. Other characters give arbitrary bytes. */
static inline void hex_decode(char *out, const char *digits, size_t length)
{
    for (size_t i = 0; i < length; i++) out[i] = (char)(hex_value(digits[2 * i]) * 16 + hex_value(digits[2 * i + 1]));
}

/* Returns the length in bytes of the character at `at`, or 0 if it is malformed (Unicode 15, table 3-7). Requires at <
 * end. */
static inline uint32_t utf8_length(const char *at, const char *end)
{
    const uint8_t *bytes = (const uint8_t *)at;
    uint8_t lead = bytes[0];
    if (lead < 0x80) return 1;
    uint32_t length = lead >= 0xf0 ? 4 : lead >= 0xe0 ? 3 : 2;
    if (lead < 0xc2 || lead > 0xf4 || (size_t)(end - at) < length) return 0;
    uint8_t low = lead == 0xe0 ? 0xa0 : lead == 0xf0 ? 0x90 : 0x80;
    uint8_t high = lead == 0xed ? 0x9f : lead == 0xf4 ? 0x8f : 0xbf;
    if (bytes[1] < low || bytes[1] > high) return 0;
    for (uint32_t i = 2; i < length; i++)
        if ((bytes[i] & 0xc0) != 0x80) return 0;
    return length;
}

/* Decodes the character at `at`, which must be well-formed. Returns its length in bytes. */
static inline uint32_t utf8_decode(const char *at, uint32_t *point)
{
    unsigned char lead = (unsigned char)at[0];
    uint32_t length = lead < 0x80 ? 1 : lead < 0xe0 ? 2 : lead < 0xf0 ? 3 : 4;
    uint32_t value = length == 1 ? lead : lead & (0xffu >> (length + 1));
    for (uint32_t i = 1; i < length; i++) value = value << 6 | ((unsigned char)at[i] & 0x3f);
    *point = value;
    return length;
}

/* Encodes a code point, which must not be a surrogate. Returns the number of bytes written. */
static inline uint32_t utf8_encode(uint32_t point, char out[4])
{
    if (point < 0x80) {
        out[0] = (char)point;
        return 1;
    }
    uint32_t length = point < 0x800 ? 2 : point < 0x10000 ? 3 : 4;
    for (uint32_t i = length - 1; i > 0; i--, point >>= 6) out[i] = (char)(0x80 | (point & 0x3f));
    out[0] = (char)((0xf00u >> length & 0xf0u) | point); /* The lead byte starts with 110, 1110 or 11110. */
    return length;
}
