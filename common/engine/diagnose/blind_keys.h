/* Finds the blind keys of a condition alarm, whose last LIMIT_BLIND_EVENTS events could not be judged. The result is
 * not part of the state. Memory is bounded, and is allocated at the first event that cannot be judged. With more
 * candidates than slots, some blind keys are found late or not at all. */
#pragma once

#include "common/engine/store/key.h"

#define BLIND_KEY_BYTES_MAX 250u

struct blind_key {
    uint16_t slot, length, extra_length; /* The last two are those of struct key. `data` lacks a longer key. */
    char data[BLIND_KEY_BYTES_MAX];
};

struct blind_keys { /* Start with a zeroed struct. */
    struct blind_key *items; /* At most LIMIT_BLIND_KEYS_MAX, in no particular order. */
    uint32_t count;
    /* The remaining fields are private. */
    uint32_t capacity, slots_used;
    struct blind_slots *slots;
};

void blind_keys_update(struct blind_keys *keys, struct key key, uint64_t seed, bool is_judged);
/* Call it once for each event. `seed` must always be the same. */
static inline void blind_keys_note(struct blind_keys *keys, struct key key, uint64_t seed, bool is_judged)
{
    if (UNLIKELY(!is_judged || keys->slots_used > 0)) blind_keys_update(keys, key, seed, is_judged);
}
/* Returns false if the key was too large to be stored. *out borrows from the item. */
bool blind_key_get(const struct blind_key *item, struct key *out);
void blind_keys_free(struct blind_keys *keys);
