/* Vector helpers for shape_walk.h. The including file must define:
 * - LANES: the vector width in bytes.
 * - lanes_load(at): loads one vector.
 * - lanes_stops(v): a mask of quotes, backslashes and control characters, with one bit per byte.
 * - lanes_high(v), lanes_digits(v), lanes_quotes(v), lanes_commas(v): masks of non-ASCII bytes, digits, quotes and
 *   commas.
 * - bits_first(bits): the index of the lowest set bit, or any value if no bit is set.
 *
 * These helpers never read past the end of a message. Near the end, they load the last full vector and shift the
 * masks. */
#pragma once

#include <string.h>

#include "common/json/shape.h"

static inline uint64_t bits_parity(uint64_t bits)
{
    for (uint32_t i = 1; i < 64; i *= 2) bits ^= bits << i;
    return bits;
}

struct block_masks { /* Bit masks of the quotes and commas in 64 bytes of input. */
    uint64_t quotes;
    uint64_t commas;
};

static inline struct block_masks half_block(const char *at) /* Computes the masks for 32 bytes. */
{
    struct block_masks b = {0};
    for (uint32_t i = 0; i < 32; i += LANES) {
        lanes_vector v = lanes_load(at + i);
        b.quotes |= lanes_quotes(v) << i;
        b.commas |= lanes_commas(v) << i;
    }
    return b;
}

static inline struct block_masks whole_block(const char *at)
{
    struct block_masks low = half_block(at), high = half_block(at + 32);
    return (struct block_masks){.quotes = low.quotes | high.quotes << 32, .commas = low.commas | high.commas << 32};
}

/* Computes the masks for the last `left` bytes of a message (fewer than 64), using overlapping loads to stay within
 * bounds. */
static inline struct block_masks last_block(struct text source, uint32_t left)
{
    const char *end = source.data + source.length;
    if (source.length >= 64) {
        struct block_masks b = whole_block(end - 64);
        return (struct block_masks){.quotes = b.quotes >> (64 - left), .commas = b.commas >> (64 - left)};
    }
    struct block_masks low = half_block(source.data), high = half_block(end - 32);
    return (struct block_masks){.quotes = low.quotes | high.quotes << (left - 32),
                                .commas = low.commas | high.commas << (left - 32)};
}

/* Appends `at` plus the index of each set bit to `out` and returns the new end. Writes four entries at a time, even
 * past the end, because most blocks have at most four commas. */
static inline uint32_t *put_boundaries(uint32_t *out, uint32_t at, uint64_t bits)
{
    uint32_t *end = out + __builtin_popcountll(bits);
    do {
        /* volatile stops the compiler from packing the four values into a vector, which is slower. */
        volatile uint32_t *next = out;
        for (uint32_t i = 0; i < 4; i++, bits &= bits - 1) next[i] = at + bits_first(bits);
        out += 4;
    } while (out < end);
    return end;
}

/* Returns how many bytes before `at` a vector load must start to stay within the message. */
static inline uint32_t overlap(const struct shape_walk *w, const char *at)
{
    ptrdiff_t left = w->source.data + w->source.length - at;
    return left < LANES ? LANES - (uint32_t)left : 0;
}

static inline uint64_t mask_of(size_t length)
{
    return length < 64 ? (UINT64_C(1) << length) - 1 : UINT64_MAX;
}

static inline bool is_plain_string(const struct shape_walk *w, const char *begin, const char *end)
{
    uint64_t non_ascii = 0;
    if (end - begin < LANES) {
        uint32_t skipped = overlap(w, begin);
        lanes_vector v = lanes_load(begin - skipped);
        uint64_t mask = mask_of((size_t)(end - begin)) << skipped;
        if ((lanes_stops(v) & mask) != 0) return false;
        non_ascii = lanes_high(v) & mask;
    } else {
        lanes_vector last = lanes_load(end - LANES);
        uint64_t stops = lanes_stops(last);
        non_ascii = lanes_high(last);
        for (const char *at = begin; at < end - LANES; at += LANES) {
            stops |= lanes_stops(lanes_load(at));
            non_ascii |= lanes_high(lanes_load(at));
        }
        if (stops != 0) return false;
    }
    return non_ascii == 0 || text_is_utf8(text_slice(begin, (size_t)(end - begin)));
}

/* Returns a mask of the non-digit bytes in [at, at + length). The length is at most LANES. */
static inline uint64_t non_digit_mask(const struct shape_walk *w, const char *at, size_t length)
{
    uint32_t skipped = overlap(w, at);
    return ~(lanes_digits(lanes_load(at - skipped)) >> skipped) & mask_of(length);
}
