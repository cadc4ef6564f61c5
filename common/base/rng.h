/* Deterministic pseudorandom numbers using xoshiro256** (Blackman and Vigna), seeded with splitmix64. Not
 * cryptographically secure. Use each generator from one thread only. */
#pragma once

#include <stdint.h>

struct rng {
    uint64_t s[4];
};

#define RNG_UUID_BYTES 37 /* 36 characters plus the terminator. */

void rng_init(struct rng *rng, uint64_t seed);
uint64_t rng_next(struct rng *rng);
/* Returns a uniformly distributed value in [0, bound). `bound` must be positive. */
uint64_t rng_below(struct rng *rng, uint64_t bound);
/* Generates a lowercase version 4 UUID (RFC 9562). */
void rng_uuid(struct rng *rng, char out[RNG_UUID_BYTES]);
/* Returns a random seed from the operating system. Deterministic code must receive its seed as an argument instead. */
uint64_t rng_seed_from_system(void);
