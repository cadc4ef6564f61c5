/* Tests the keyed state store against a simple reference model, with periodic snapshots and restores. */
#include "common/engine/store/store.h"

#include <stdlib.h>

#include "common/base/err.h"
#include "common/base/rng.h"
#include "tests/unit/test.h"

#define KEYS 60u
#define NO_KEY UINT32_MAX
static struct budget budget;
static struct store_layout form = {
    .head = {.values = 1, .bytes = 8}, .row = {.values = 1, .bytes = 8}, .budget = &budget};

/* Reference model of a store, using arrays indexed by key and linear searches. */
struct model {
    bool exists[KEYS];
    uint64_t created[KEYS], tick;
    int64_t due_ms[KEYS], number[KEYS], last_row[KEYS];
    uint32_t rows[KEYS], count;
};
static struct key key_at(uint32_t index, char text[32])
{
    int length = snprintf(text, 32, index % 2 == 0 ? "%u" : "a key that is longer %u", index);
    return (struct key){.data = text, .length = (uint32_t)length};
}
/* Returns the key with the earliest deadline at or before now_ms, or NO_KEY. */
static uint32_t model_first_due(const struct model *model, int64_t now_ms)
{
    uint32_t first = NO_KEY;
    for (uint32_t i = 0; i < KEYS; i++) {
        if (!model->exists[i] || model->due_ms[i] > now_ms) continue;
        bool is_older =
            first != NO_KEY && model->due_ms[i] == model->due_ms[first] && model->created[i] < model->created[first];
        if (first == NO_KEY || model->due_ms[i] < model->due_ms[first] || is_older) first = i;
    }
    return first;
}
static void model_touch(struct model *model, uint32_t index)
{
    if (!model->exists[index]) {
        model->count++;
        model->exists[index] = true;
        model->created[index] = model->tick + 1;
        model->due_ms[index] = STORE_NEVER;
        model->number[index] = model->rows[index] = 0;
    }
    model->tick++;
}
static struct bytes_buffer snapshot_of(const struct store *store)
{
    struct bytes_buffer out = {0};
    store_write(store, &out);
    return out;
}
/* Replaces the store with a new one restored from its snapshot. Returns false if the new store serializes differently
 * or accounts for a different amount of memory, which would change when keys are rejected. */
static bool restore_from_snapshot(struct store *store, uint64_t seed)
{
    struct bytes_buffer before = snapshot_of(store);
    struct bytes in = bytes_buffer_view(&before);
    size_t used_bytes = budget.used_bytes;
    store_free(store);
    store_init(store, &form, seed);
    bool is_read = store_read(store, &in) == 0 && in.length == 0;
    struct bytes_buffer after = snapshot_of(store);
    bool is_same = before.length == after.length && memcmp(before.data, after.data, after.length) == 0;
    bytes_buffer_free(&before);
    bytes_buffer_free(&after);
    return is_read && is_same && budget.used_bytes == used_bytes;
}
static bool matches_model(struct store *store, const struct model *model)
{
    char text[32];
    uint64_t tick = store->tick;
    bool is_same = store->count == model->count;
    for (uint32_t i = 0; i < KEYS; i++) {
        struct cell *cell = store_find(store, key_at(i, text));
        is_same &= (cell != NULL) == model->exists[i];
        if (cell == NULL) continue;
        is_same &= cell->rows_count == 0 ||
                   *(int64_t *)cell_row_bytes(store, cell, cell->rows_count - 1) == model->last_row[i];
        is_same &= *(int64_t *)cell_bytes(store, cell) == model->number[i] && cell->rows_count == model->rows[i] &&
                   cell->due_ms == model->due_ms[i];
    }
    store->tick = tick;
    return is_same;
}

static void compare_with_model(bool has_separate_rows)
{
    form.has_split_rows = has_separate_rows;
    struct store store;
    struct model model = {0};
    struct work work = {0};
    struct rng rng;
    char text[32];
    int64_t now_ms = 0;
    rng_init(&rng, 5);
    store_init(&store, &form, 1);
    work_begin(&work);
    for (uint32_t round = 0; round < 30000; round++) {
        uint32_t index = (uint32_t)rng_below(&rng, KEYS);
        model_touch(&model, index);
        struct cell *cell = store_get_or_create(&store, key_at(index, text));
        *(int64_t *)cell_bytes(&store, cell) = model.number[index] = round;
        retained_set(&store.pool, &cell->head[0], &work, value_string(text_slice(text, rng_below(&rng, 30))));
        /* Update the creation time, as sequence operators do for their next run. */
        if (rng_below(&rng, 6) == 0) cell->created_tick = model.created[index] = model.tick;
        if (rng_below(&rng, 3) == 0)
            cell_set_due(&store, cell, model.due_ms[index] = now_ms + (int64_t)rng_below(&rng, 50));
        if (rng_below(&rng, 2) == 0) {
            retained_copy(&store.pool, cell_push(&store, cell), &cell->head[0]);
            *(int64_t *)cell_row_bytes(&store, cell, cell->rows_count - 1) = model.last_row[index] = round;
            model.rows[index]++;
        } else if (model.rows[index] > 2) {
            cell_shift(&store, cell, 2);
            model.rows[index] -= 2;
        }
        now_ms += rng_below(&rng, 4) == 0;
        for (uint32_t first; (first = model_first_due(&model, now_ms)) != NO_KEY; model.due_ms[first] = STORE_NEVER) {
            CHECK_INT(store_due_ms(&store), model.due_ms[first]);
            cell = store_pop_due(&store, now_ms);
            CHECK(cell != NULL && key_equal(cell_key(&store, cell), key_at(first, text)));
            if (rng_below(&rng, 3) > 0) continue;
            store_remove(&store, cell);
            model.exists[first] = false;
            model.count--;
        }
        CHECK(store_pop_due(&store, now_ms) == NULL);
        if (round % 500 == 0) CHECK(matches_model(&store, &model));
        if (round % 700 == 0) CHECK(restore_from_snapshot(&store, round));
    }
    store_free(&store);
    work_free(&work);
}
TEST(store_matches_the_model_across_snapshots)
{
    compare_with_model(false);
}
TEST(store_with_separate_row_storage_matches_the_model)
{
    compare_with_model(true);
}
TEST(truncated_store_snapshot_is_rejected)
{
    struct store store;
    char text[32];
    store_init(&store, &form, 1);
    for (uint32_t i = 0; i < 5; i++) (void)cell_push(&store, store_get_or_create(&store, key_at(i, text)));
    struct bytes_buffer bytes = snapshot_of(&store);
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
    static const uint64_t firsts[] = {0, FOLD_ODD_0, FOLD_ODD_1, FOLD_ODD_2};
    for (size_t i = 0; i < ARRAY_COUNT(firsts); i++) {
        char bytes[17] = {VALUE_INT};
        struct key key = {.data = bytes, .length = sizeof bytes};
        memcpy(bytes + 1, &firsts[i], sizeof firsts[i]);
        uint64_t hash = key_hash(key, 42);
        bytes[16] = 1;
        CHECK(key_hash(key, 42) != hash);
    }
}
