/* A fast seeded hash for the data path. */
#pragma once

#include <stdint.h>
#include <string.h>

#include "common/base/macros.h"
#include "common/base/text.h"

/* The hash multiplies two words to 128 bits and XORs the halves, as in Wang Yi's wyhash. */
#define FOLD_ODD_0 UINT64_C(0x9e3779b97f4a7c15) /* Arbitrary odd constants with well-mixed bits. */
#define FOLD_ODD_1 UINT64_C(0xd1b54a32d192ed03)
#define FOLD_ODD_2 UINT64_C(0x8cb92ba72f3d8dd7)
static inline uint64_t fold_words(uint64_t a, uint64_t b)
{
    uint128 product = (uint128)a * b;
    return (uint64_t)product ^ (uint64_t)(product >> 64);
}

/* Hashes bytes with one seed per factor of the multiplication. Journals store these hashes for deduplication, so the
 * result must not change between versions. */
static inline uint64_t fold_hash(struct text bytes, uint64_t left_seed, uint64_t right_seed)
{
    const char *at = bytes.data;
    uint64_t hash = right_seed ^ FOLD_ODD_0, secret = left_seed ^ FOLD_ODD_1, a = 0, b = 0;
    size_t left = bytes.length;
    for (; left > 16; at += 16, left -= 16) {
        memcpy(&a, at, 8);
        memcpy(&b, at + 8, 8);
        hash = fold_words(a ^ secret, b ^ hash);
    }
    if (left >= 8) { /* The two words may overlap. Mixing in the length below prevents collisions from that. */
        memcpy(&a, at, 8);
        memcpy(&b, at + left - 8, 8);
    } else if (left >= 4) {
        memcpy(&a, at, 4);
        memcpy(&b, at + left - 4, 4);
    } else if (left > 0) {
        a = (uint64_t)(uint8_t)at[0] << 16 | (uint64_t)(uint8_t)at[left / 2] << 8 | (uint8_t)at[left - 1];
    }
    return fold_words(FOLD_ODD_2 ^ bytes.length, fold_words(a ^ secret, b ^ hash));
}
