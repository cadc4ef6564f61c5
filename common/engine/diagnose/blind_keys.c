/* Counts the consecutive unknown events of each key in a set-associative table of hashes. A new key replaces the one
 * with the lowest count in its set. A flood of keys therefore competes for one slot, while the others keep counting. */
#include "common/engine/diagnose/blind_keys.h"

#include "common/base/limits.h"
#include "common/base/mem.h"

#define SET_SLOTS 16u
#define SETS 256u /* With LIMIT_BLIND_KEYS_MAX keys, a set is practically never full. */
#define LISTED (LIMIT_BLIND_EVENTS + 1u) /* The count of a slot whose key is in blind_keys.items. */

struct blind_slots {
    uint32_t tags[SETS * SET_SLOTS];
    uint8_t counts[SETS * SET_SLOTS]; /* 0 for a free slot. */
};

static void release_slot(struct blind_keys *keys, uint32_t slot)
{
    uint8_t *count = &keys->slots->counts[slot];
    if (*count == LISTED) {
        struct blind_key *item = keys->items;
        while (item->slot != slot) item++;
        *item = keys->items[--keys->count];
    }
    keys->slots_used -= *count > 0;
    *count = 0;
}

static void list_key(struct blind_keys *keys, uint32_t slot, struct key key)
{
    if (keys->count == keys->capacity) {
        keys->capacity = 2 * keys->capacity + 1;
        keys->items = mem_realloc_array(keys->items, keys->capacity, sizeof *keys->items);
    }
    struct blind_key *item = &keys->items[keys->count++];
    size_t bytes = (size_t)key.length + key.extra_length;
    *item = (struct blind_key){.slot = (uint16_t)slot, .length = UINT16_MAX};
    keys->slots->counts[slot] = LISTED;
    if (bytes > sizeof item->data) return;
    item->length = (uint16_t)key.length;
    item->extra_length = (uint16_t)key.extra_length;
    if (bytes > 0) memcpy(item->data, key.data, bytes);
}

void blind_keys_update(struct blind_keys *keys, struct key key, uint64_t seed, bool is_judged)
{
    if (keys->slots == NULL) keys->slots = mem_zalloc(sizeof *keys->slots);
    uint8_t *counts = keys->slots->counts;
    uint64_t hash = key_hash(key, seed);
    uint32_t tag = (uint32_t)(hash >> 32), first = (uint32_t)(hash % SETS) * SET_SLOTS, slot = first;
    bool is_found = false;
    for (uint32_t i = first; i < first + SET_SLOTS && !is_found; i++) {
        is_found = keys->slots->tags[i] == tag && counts[i] > 0;
        if (is_found || counts[i] < counts[slot]) slot = i;
    }
    if (is_judged) {
        if (is_found) release_slot(keys, slot);
        return;
    }
    if (!is_found) {
        release_slot(keys, slot);
        keys->slots->tags[slot] = tag;
        keys->slots_used++;
    }
    if (counts[slot] < LIMIT_BLIND_EVENTS) counts[slot]++;
    if (counts[slot] == LIMIT_BLIND_EVENTS && keys->count < LIMIT_BLIND_KEYS_MAX) list_key(keys, slot, key);
}

bool blind_key_get(const struct blind_key *item, struct key *out)
{
    *out = (struct key){.data = item->data, .length = item->length, .extra_length = item->extra_length};
    return item->length <= sizeof item->data;
}

void blind_keys_free(struct blind_keys *keys)
{
    free(keys->items);
    free(keys->slots);
}
