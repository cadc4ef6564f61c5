/* Pseudorandom numbers and UUIDs. */
#include "common/base/rng.h"

#include <stdio.h>
#include <sys/random.h>

#include "common/base/macros.h"

static uint64_t splitmix(uint64_t *state)
{
    uint64_t z = (*state += UINT64_C(0x9e3779b97f4a7c15));
    z = (z ^ (z >> 30)) * UINT64_C(0xbf58476d1ce4e5b9);
    z = (z ^ (z >> 27)) * UINT64_C(0x94d049bb133111eb);
    return z ^ (z >> 31);
}

void rng_init(struct rng *rng, uint64_t seed)
{
    for (int i = 0; i < 4; i++) rng->s[i] = splitmix(&seed);
}

static uint64_t rotate_left(uint64_t x, unsigned k)
{
    return (x << k) | (x >> (64 - k));
}

uint64_t rng_next(struct rng *rng)
{
    uint64_t *s = rng->s;
    uint64_t result = rotate_left(s[1] * 5, 7) * 9;
    uint64_t t = s[1] << 17;
    s[2] ^= s[0];
    s[3] ^= s[1];
    s[1] ^= s[2];
    s[0] ^= s[3];
    s[2] ^= t;
    s[3] = rotate_left(s[3], 45);
    return result;
}

uint64_t rng_below(struct rng *rng, uint64_t bound)
{
    INVARIANT(bound > 0);
    uint64_t threshold = (0 - bound) % bound; /* Rejection sampling avoids modulo bias. */
    for (;;) {
        uint64_t value = rng_next(rng);
        if (value >= threshold) return value % bound;
    }
}

void rng_uuid(struct rng *rng, char out[RNG_UUID_BYTES])
{
    uint64_t high = (rng_next(rng) & UINT64_C(0xffffffffffff0fff)) | UINT64_C(0x4000);
    uint64_t low = (rng_next(rng) & UINT64_C(0x3fffffffffffffff)) | UINT64_C(0x8000000000000000);
    snprintf(out, RNG_UUID_BYTES, "%08x-%04x-%04x-%04x-%012llx", (unsigned)(high >> 32),
             (unsigned)(high >> 16) & 0xffffu, (unsigned)high & 0xffffu, (unsigned)(low >> 48),
             (unsigned long long)(low & UINT64_C(0xffffffffffff)));
}

uint64_t rng_seed_from_system(void)
{
    uint64_t seed = 0;
    INVARIANT(getrandom(&seed, sizeof seed, 0) == (ssize_t)sizeof seed);
    return seed;
}
