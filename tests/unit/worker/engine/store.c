/* Tests the keyed state store against a simple reference model, with periodic snapshots and restores. */
#include "worker/engine/store.h"

#include <stdlib.h>

#include "common/base/err.h"
#include "common/base/rng.h"
#include "tests/unit/test.h"

#define KEYS 60u
#define NOBODY UINT32_MAX
static struct store_form form = { .head = { .values = 1, .bytes = 8 }, .row = { .values = 1, .bytes = 8 }, .cells_max = 40, .bytes_max = SIZE_MAX };

/* Reference model of a store, using arrays indexed by key and linear searches. */
struct plain {
    bool is_there[KEYS];
    uint64_t born[KEYS], used[KEYS], turn;
    int64_t due_ms[KEYS], number[KEYS], last_row[KEYS];
    uint32_t rows[KEYS], count;
};
static struct key key_at(uint32_t index, char text[32])
{
    int length = snprintf(text, 32, index % 2 == 0 ? "%u" : "a key that is longer %u", index);
    return (struct key){ .data = text, .length = (uint32_t)length };
}
/* Returns the key with the earliest deadline at or before now_ms, or NO_KEY. */
static uint32_t plain_first(const struct plain *plain, int64_t now_ms)
{
    uint32_t first = NOBODY;
    for (uint32_t i = 0; i < KEYS; i++) {
        if (!plain->is_there[i] || plain->due_ms[i] > now_ms) continue;
        bool is_older = first != NOBODY && plain->due_ms[i] == plain->due_ms[first] && plain->born[i] < plain->born[first];
        if (first == NOBODY || plain->due_ms[i] < plain->due_ms[first] || is_older) first = i;
    }
    return first;
}
static void plain_make(struct plain *plain, uint32_t index)
{
    uint32_t oldest = NOBODY;
    for (uint32_t i = 0; i < KEYS; i++)
        if (plain->is_there[i] && (oldest == NOBODY || plain->used[i] < plain->used[oldest])) oldest = i;
    if (!plain->is_there[index]) {
        if (plain->count == form.cells_max) plain->is_there[oldest] = false;
        else plain->count++;
        plain->is_there[index] = true;
        plain->born[index] = plain->turn + 1;
        plain->due_ms[index] = STORE_NEVER;
        plain->number[index] = plain->rows[index] = 0;
    }
    plain->used[index] = ++plain->turn;
}
static struct bytes_buffer written(const struct store *store)
{
    struct bytes_buffer out = { 0 };
    store_write(store, &out);
    return out;
}
/* Replaces the store with a new one restored from its snapshot. Returns false if the new store serializes differently
 * or accounts for a different amount of memory, which would change when eviction starts. */
static bool go_on_elsewhere(struct store *store, uint64_t seed)
{
    struct bytes_buffer before = written(store);
    struct bytes in = bytes_buffer_view(&before);
    size_t held_bytes = store->pool.held_bytes;
    store_free(store);
    store_init(store, &form, seed);
    bool is_read = store_read(store, &in) == 0 && in.length == 0;
    struct bytes_buffer after = written(store);
    bool is_same = before.length == after.length && memcmp(before.data, after.data, after.length) == 0;
    bytes_buffer_free(&before);
    bytes_buffer_free(&after);
    return is_read && is_same && store->pool.held_bytes == held_bytes;
}
static bool is_like(struct store *store, const struct plain *plain)
{
    char text[32];
    uint64_t turn = store->turn;
    bool is_same = store->count == plain->count;
    for (uint32_t i = 0; i < KEYS; i++) {
        struct cell *cell = store_find(store, key_at(i, text));
        is_same &= (cell != NULL) == plain->is_there[i];
        if (cell == NULL) continue;
        cell->used = plain->used[i]; /* Undo the lookup's effect on the LRU order. */
        is_same &= cell->rows_count == 0 || *(int64_t *)cell_row_bytes(store, cell, cell->rows_count - 1) == plain->last_row[i];
        is_same &= *(int64_t *)cell_bytes(store, cell) == plain->number[i] && cell->rows_count == plain->rows[i] && cell->due_ms == plain->due_ms[i];
    }
    store->turn = turn;
    return is_same;
}

static void compare_with_list(bool is_row_apart)
{
    form.is_row_apart = is_row_apart;
    struct store store;
    struct plain plain = { 0 };
    struct work work = { 0 };
    struct rng rng;
    char text[32];
    int64_t now_ms = 0;
    rng_init(&rng, 5);
    store_init(&store, &form, 1);
    work_begin(&work);
    for (uint32_t round = 0; round < 30000; round++) {
        uint32_t index = (uint32_t)rng_below(&rng, KEYS);
        plain_make(&plain, index);
        struct cell *cell = store_make(&store, key_at(index, text));
        *(int64_t *)cell_bytes(&store, cell) = plain.number[index] = round;
        held_set(&store.pool, &cell->head[0], &work, value_string(text_slice(text, rng_below(&rng, 30))));
        /* Update the creation time, as sequence operators do for their next run. */
        if (rng_below(&rng, 6) == 0) cell->born = plain.born[index] = plain.turn;
        if (rng_below(&rng, 3) == 0) cell_set_due(&store, cell, plain.due_ms[index] = now_ms + (int64_t)rng_below(&rng, 50));
        if (rng_below(&rng, 2) == 0) {
            held_copy(&store.pool, cell_push(&store, cell), &cell->head[0]);
            *(int64_t *)cell_row_bytes(&store, cell, cell->rows_count - 1) = plain.last_row[index] = round;
            plain.rows[index]++;
        } else if (plain.rows[index] > 2) {
            cell_shift(&store, cell, 2);
            plain.rows[index] -= 2;
        }
        now_ms += rng_below(&rng, 4) == 0;
        for (uint32_t first; (first = plain_first(&plain, now_ms)) != NOBODY; plain.due_ms[first] = STORE_NEVER) {
            CHECK_INT(store_due_ms(&store), plain.due_ms[first]);
            cell = store_take_due(&store, now_ms);
            CHECK(cell != NULL && key_equal(cell_key(&store, cell), key_at(first, text)));
            if (rng_below(&rng, 3) > 0) continue;
            store_remove(&store, cell);
            plain.is_there[first] = false;
            plain.count--;
        }
        CHECK(store_take_due(&store, now_ms) == NULL);
        if (round % 500 == 0) CHECK(is_like(&store, &plain));
        if (round % 700 == 0) CHECK(go_on_elsewhere(&store, round));
    }
    store_free(&store);
    work_free(&work);
}
TEST(store_matches_the_model_across_snapshots) { compare_with_list(false); }
TEST(store_with_separate_row_storage_matches_the_model) { compare_with_list(true); }
TEST(least_recently_used_cells_are_evicted_at_the_byte_limit)
{
    struct store_form small = form;
    struct store store;
    char text[32];
    small.bytes_max = 2000;
    store_init(&store, &small, 1);
    for (uint32_t i = 0; i < 39; i++) {
        (void)store_make(&store, key_at(i, text));
        (void)store_find(&store, key_at(0, text));
        store_keep_within(&store);
        CHECK(store.pool.held_bytes <= small.bytes_max);
    }
    CHECK(store.evicted > 0 && store.count + store.evicted == 39);
    CHECK(store_find(&store, key_at(0, text)) != NULL && store_find(&store, key_at(1, text)) == NULL && store_find(&store, key_at(38, text)) != NULL);
    store_free(&store);
}
TEST(truncated_store_snapshot_is_rejected)
{
    struct store store;
    char text[32];
    store_init(&store, &form, 1);
    for (uint32_t i = 0; i < 5; i++) (void)cell_push(&store, store_make(&store, key_at(i, text)));
    struct bytes_buffer bytes = written(&store);
    store_free(&store);
    for (size_t length = 0; length < bytes.length; length++) {
        struct bytes in = bytes_of(bytes.data, length);
        store_init(&store, &form, 1);
        CHECK_INT(store_read(&store, &in), ERR_CORRUPT);
        store_free(&store);
    }
    bytes_buffer_free(&bytes);
}

TEST(composite_key_hash_depends_on_later_values)
{
    static const uint64_t firsts[] = { 0, KEY_ODD_0, KEY_ODD_1, KEY_ODD_2 };
    for (size_t i = 0; i < ARRAY_COUNT(firsts); i++) {
        char bytes[17] = { VALUE_INT };
        struct key key = { .data = bytes, .length = sizeof bytes };
        memcpy(bytes + 1, &firsts[i], sizeof firsts[i]);
        uint64_t hash = key_hash(key, 42);
        bytes[16] = 1;
        CHECK(key_hash(key, 42) != hash);
    }
}
