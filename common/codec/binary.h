/* Fixed-width numbers in binary data. */
#pragma once

#include "common/base/bytes.h"
#include "common/base/text.h"

struct binary_type {
    enum binary_kind { BINARY_UNSIGNED, BINARY_SIGNED, BINARY_FLOAT } kind;
    uint32_t size_bytes;
    bool is_little_endian;
};
/* Parses a name such as "u8", "i24" or "f32le". Returns false for an unknown name. */
MUST_CHECK bool binary_type_parse(struct text name, struct binary_type *out);

/* These two read an unsigned integer of up to 8 bytes. */
static inline uint64_t binary_big_endian(struct bytes data)
{
    uint64_t bits = 0;
    for (size_t i = 0; i < data.length; i++) bits = bits << 8 | data.data[i];
    return bits;
}
static inline uint64_t binary_little_endian(struct bytes data)
{
    uint64_t bits = 0;
    for (size_t i = data.length; i > 0; i--) bits = bits << 8 | data.data[i - 1];
    return bits;
}
/* Interprets the low 1 to 8 bytes as two's complement. */
static inline int64_t binary_signed(uint64_t bits, size_t size_bytes)
{
    size_t unused_bits = 64 - 8 * size_bytes;
    return (int64_t)(bits << unused_bits) >> unused_bits;
}
/* Converts a float through the shortest decimal that identifies it, so that 21.3f becomes 21.3 instead of
 * 21.299999237060547. Whole numbers in the range of int64_t stay exact. */
double binary_widen(float value);
/* Interprets the low 4 or 8 bytes as IEEE 754, using binary_widen(). */
double binary_float(uint64_t bits, size_t size_bytes);
