/* Hash map from string keys to pointers. It iterates in insertion order, which keeps replicated state machines
 * deterministic. Not thread-safe. */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "common/base/text.h"

struct map_entry {
    char *key; /* Owned by the map. NULL marks a removed entry. */
    size_t key_length;
    uint64_t hash;
    void *value; /* Not owned by the map. The caller frees the values before map_free. */
};

struct map { /* A zeroed struct is an empty map. */
    struct map_entry *entries;
    size_t used; /* Used elements of `entries`, including removed ones. */
    size_t capacity;
    uint32_t *slots; /* Each slot holds an entry index plus 1, or 0 if it is free. */
    size_t slots_count;
    size_t count; /* Number of live entries. */
};

void *map_get(const struct map *map, struct text key); /* Returns NULL if the key is missing. */
void *map_get_cstr(const struct map *map, const char *key);
/* Inserts or replaces a value, copying the key. Returns the previous value, or NULL. */
void *map_put(struct map *map, struct text key, void *value);
void *map_put_cstr(struct map *map, const char *key, void *value);
/* Returns the removed value, or NULL. */
void *map_remove(struct map *map, struct text key);
void *map_remove_cstr(struct map *map, const char *key);
/* Returns the next entry and advances *position, which must start at 0. Returns NULL at the end. Entries may be removed
 * during iteration, but not added. */
struct map_entry *map_next(const struct map *map, size_t *position);
#define MAP_EACH(entry, map) \
    for (size_t entry##_at = 0, entry##_once = 1; entry##_once; entry##_once = 0) \
        for (struct map_entry * entry; (entry = map_next((map), &entry##_at)) != NULL;)
void map_free(struct map *map);
