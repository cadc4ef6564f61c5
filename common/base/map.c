/* The map uses open addressing with linear probing. Slots hold 32-bit indexes into a dense array of entries. A lookup
 * usually touches one cache line of slots, and iteration scans the entries in insertion order. */
#include "common/base/map.h"

#include "common/base/bytes.h"
#include "common/base/mem.h"

static size_t slot_of(const struct map *map, uint64_t hash)
{
    return (size_t)(hash ^ (hash >> 29)) & (map->slots_count - 1);
}

static size_t find_slot(const struct map *map, struct text key, uint64_t hash)
{
    size_t slot = slot_of(map, hash);
    while (map->slots[slot] != 0) {
        const struct map_entry *entry = &map->entries[map->slots[slot] - 1];
        if (entry->key != NULL && entry->hash == hash && text_equal(text_slice(entry->key, entry->key_length), key))
            return slot;
        slot = (slot + 1) & (map->slots_count - 1);
    }
    return slot;
}

static void rebuild(struct map *map)
{
    size_t live = 0;
    for (size_t i = 0; i < map->used; i++)
        if (map->entries[i].key != NULL) map->entries[live++] = map->entries[i];
    map->used = live;
    if (map->count * 2 >= map->capacity) {
        map->capacity = map->capacity == 0 ? 8 : map->capacity * 2;
        map->entries = mem_realloc_array(map->entries, map->capacity, sizeof *map->entries);
    }
    free(map->slots);
    map->slots_count = map->capacity * 2;
    map->slots = mem_zalloc_array(map->slots_count, sizeof *map->slots);
    for (size_t i = 0; i < map->used; i++) {
        size_t slot = slot_of(map, map->entries[i].hash);
        while (map->slots[slot] != 0) slot = (slot + 1) & (map->slots_count - 1);
        map->slots[slot] = (uint32_t)(i + 1);
    }
}

void *map_get(const struct map *map, struct text key)
{
    if (map->count == 0) return NULL;
    size_t slot = find_slot(map, key, bytes_hash(BYTES_HASH_SEED, key.data, key.length));
    return map->slots[slot] == 0 ? NULL : map->entries[map->slots[slot] - 1].value;
}

void *map_get_cstr(const struct map *map, const char *key)
{
    return map_get(map, text_of(key));
}

void *map_put(struct map *map, struct text key, void *value)
{
    uint64_t hash = bytes_hash(BYTES_HASH_SEED, key.data, key.length);
    if (map->used == map->capacity) rebuild(map);
    size_t slot = find_slot(map, key, hash);
    if (map->slots[slot] != 0) {
        struct map_entry *entry = &map->entries[map->slots[slot] - 1];
        void *old = entry->value;
        entry->value = value;
        return old;
    }
    map->entries[map->used++] = (struct map_entry){
        .key = mem_strndup(key.data, key.length), .key_length = key.length, .hash = hash, .value = value};
    map->slots[slot] = (uint32_t)map->used;
    map->count++;
    return NULL;
}

void *map_put_cstr(struct map *map, const char *key, void *value)
{
    return map_put(map, text_of(key), value);
}

void *map_remove(struct map *map, struct text key)
{
    if (map->count == 0) return NULL;
    size_t slot = find_slot(map, key, bytes_hash(BYTES_HASH_SEED, key.data, key.length));
    if (map->slots[slot] == 0) return NULL;
    struct map_entry *entry = &map->entries[map->slots[slot] - 1];
    void *value = entry->value;
    free(entry->key);
    entry->key = NULL; /* The slot remains as a tombstone until the next rebuild, so that probing continues past it. */
    entry->value = NULL;
    map->count--;
    return value;
}

void *map_remove_cstr(struct map *map, const char *key)
{
    return map_remove(map, text_of(key));
}

struct map_entry *map_next(const struct map *map, size_t *position)
{
    while (*position < map->used) {
        struct map_entry *entry = &map->entries[(*position)++];
        if (entry->key != NULL) return entry;
    }
    return NULL;
}

void map_free(struct map *map)
{
    for (size_t i = 0; i < map->used; i++) free(map->entries[i].key);
    free(map->entries);
    free(map->slots);
    *map = (struct map){0};
}
