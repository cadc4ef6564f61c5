/* Portable implementation of shape matching for CPUs without AVX2. It processes eight bytes at a time in a 64-bit
 * word. */
#include "common/json/shape.h"

#define LANES 8u
#define VECTORS shape_vectors_portable

typedef uint64_t lanes_vector;

#define EVERY_BYTE UINT64_C(0x0101010101010101)
#define LOW_BITS UINT64_C(0x7f7f7f7f7f7f7f7f)

static inline uint64_t lanes_load(const char *at)
{
    uint64_t word;
    __builtin_memcpy(&word, at, 8);
#if __BYTE_ORDER__ == __ORDER_BIG_ENDIAN__
    word = __builtin_bswap64(word);
#endif
    return word;
}

static inline uint64_t gather(uint64_t tops) /* Packs the top bit of each byte into an 8-bit mask. */
{
    return ((tops >> 7 & EVERY_BYTE) * UINT64_C(0x0102040810204080)) >> 56;
}

/* Sets the top bit of exactly the zero bytes. The addition never carries between bytes. */
static inline uint64_t tops_where_zero(uint64_t word)
{
    return ~(((word & LOW_BITS) + LOW_BITS) | word | LOW_BITS);
}

/* Sets the top bit of each byte below `limit`, which is at most 0x80. Adding 0x80 - limit carries into the top bit only
 * for bytes at or above the limit. */
static inline uint64_t tops_where_below(uint64_t word, uint64_t limit)
{
    return ~(((word & LOW_BITS) + EVERY_BYTE * (0x80 - limit)) | word) & ~LOW_BITS;
}

static inline uint64_t lanes_stops(uint64_t v)
{
    return gather(tops_where_zero(v ^ EVERY_BYTE * '"') | tops_where_zero(v ^ EVERY_BYTE * '\\') |
                  tops_where_below(v, 0x20));
}

static inline uint64_t lanes_high(uint64_t v)
{
    return gather(v & ~LOW_BITS);
}

static inline uint64_t lanes_digits(uint64_t v)
{
    return gather(tops_where_below(v, '9' + 1) & ~tops_where_below(v, '0'));
}

static inline uint64_t lanes_quotes(uint64_t v)
{
    return gather(tops_where_zero(v ^ EVERY_BYTE * '"'));
}

static inline uint64_t lanes_commas(uint64_t v)
{
    return gather(tops_where_zero(v ^ EVERY_BYTE * ','));
}

/* Written as a simple byte loop so that the compiler can vectorize it. */
static inline bool span_matches(const char *at, const struct shape_span *span)
{
    unsigned char mismatches = 0;
    for (uint32_t i = 0; i < SHAPE_SPAN; i++)
        mismatches |= (unsigned char)((unsigned char)(at[i] - span->low[i]) > span->range[i]);
    return mismatches == 0;
}

static inline bool span_matches_tail(const char *at, const struct shape_span *span, size_t skipped)
{
    unsigned char mismatches = 0;
    for (size_t i = skipped; i < SHAPE_SPAN; i++)
        mismatches |= (unsigned char)((unsigned char)(at[i] - span->low[i - skipped]) > span->range[i - skipped]);
    return mismatches == 0;
}

static inline uint32_t bits_first(uint64_t bits)
{
    return (uint32_t)__builtin_ctzll(bits | UINT64_C(1) << 63);
}

#include "common/json/shape_lanes.h"
#include "common/json/shape_walk.h"
