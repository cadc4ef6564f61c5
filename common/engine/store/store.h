/* Keyed state of one operator.
 *
 * An operator keeps all of its state in its store and holds no pointers into it between events. Size accounting,
 * timers and serialization are therefore implemented only here. Identical histories serialize to identical bytes.
 *
 * A cell holds the state of one key. It has a head record and a queue of row records, oldest first. Each record
 * consists of retained values followed by raw bytes. The store owns its cells and is not thread-safe. */
#pragma once

#include "common/engine/store/retained.h"
#include "common/engine/store/key.h"
#include "common/engine/store/losses.h"

#define STORE_NEVER INT64_MAX

struct store_record { /* Layout of a head or row record. */
    uint32_t values; /* Number of retained values. */
    uint32_t bytes; /* Number of raw bytes after the values, a multiple of 8. They must not contain pointers. */
};
struct store_layout {
    struct store_record head, row;
    /* Store the raw bytes of all rows in a separate array, for operators that scan all rows per event. */
    bool has_split_rows;
    uint32_t summary_bytes; /* The size of a summary of rows, a multiple of 8, or 0. See cell_summary(). */
    bool has_tick_keys; /* Each cell's key is the store's tick just before the cell was created. */
    struct budget *budget; /* The budget that the state is charged to. Borrowed. May be NULL. */
};
struct cell { /* Keep this struct small, because stores with a million cells are common. */
    uint32_t index; /* Index in store.cells. */
    uint32_t key_length;
    uint16_t key_extra_length;
    uint16_t timer_id; /* Identifies the cell's current entry in the timer queue. */
    uint32_t rows_count;
    uint64_t created_tick; /* Store tick at creation. Breaks ties between timers. */
    /* Results are incomplete up to this time, and then for `renewals_left` calls of stage_renew(). See budget.h. */
    int64_t incomplete_until_ms;
    uint32_t renewals_left;
    bool has_advisory; /* The open window may lack inputs. Only windows without time bounds use it. See advisory.h. */
    int64_t due_ms;
    /* Followed by the head's raw bytes, struct cell_rows (if the layout has rows) and the key. */
    struct retained head[];
};
struct cell_rows {
    char *data;
    uint32_t first, capacity;
};
/* Entry of the timer queue, ordered by (first, second). It may refer to a cell that was removed. */
struct store_entry {
    int64_t first;
    uint64_t second;
    uint32_t cell_index;
    uint16_t timer_id;
};
struct store_heap {
    struct store_entry *items;
    uint32_t count, capacity;
};
/* Most timers are set in the order in which they fire and go into a FIFO. The others go into a heap. */
struct store_timers {
    struct store_entry *fifo;
    uint32_t first, end, capacity;
    struct store_heap heap;
};
struct store_slot { /* A hash table slot. */
    struct cell *cell; /* NULL if the slot is free. */
    uint32_t hash;
};
struct store {
    struct store_layout layout;
    size_t head_bytes, row_bytes; /* Record sizes, including the retained values. */
    size_t row_stride; /* Distance in bytes between the values of consecutive rows. */
    size_t key_offset; /* Byte offset of the key from the start of the head. */
    uint64_t seed;
    struct pool pool;
    struct cell **cells; /* Indexed by cell.index. Unused entries are NULL. */
    uint32_t *free; /* Stack of unused indexes in `cells`. */
    uint32_t free_count, cells_used, cells_capacity, count;
    struct store_slot *slots;
    uint32_t slots_count;
    /* Ordered by due time, then creation tick. May contain stale entries (see cell.timer_id). */
    struct store_timers timers;
    uint32_t timers_count; /* Number of cells whose timer is set. */
    uint64_t tick; /* Logical clock, incremented whenever a cell is created or accessed. */
    uint16_t last_timer_id;
    bool has_equal_keys; /* store_read() has added another spelling of a key. See key_merge.h. */
    uint64_t rejected; /* Number of events dropped at the state budget. Not part of the snapshot. */
    struct losses *losses; /* NULL if the operator has never missed an event. */
};

void store_init(struct store *store, const struct store_layout *layout, uint64_t seed);
void store_free(struct store *store);
void store_clear(struct store *store);
/* Moves the contents of `from` to `store` in constant time, and leaves `from` empty. The layouts may differ only in
 * their budgets. */
void store_move(struct store *store, struct store *from);
/* Returns true if a snapshot can omit the store. */
static inline bool store_is_empty(const struct store *store)
{
    return store->count == 0 && store->losses == NULL;
}

/* ---- Cells ----
 *
 * A cell pointer is valid until the cell is removed. */
struct cell *store_find(struct store *store, struct key key); /* Returns NULL if the key has no cell. */
/* Like store_find(), but does not advance the tick, so the search leaves no trace in snapshots. */
struct cell *store_peek(const struct store *store, struct key key);
/* Iterates over the cells with an equal key, of which there can be several if `has_equal_keys` is set. *at starts at 0.
 * Returns NULL after the last one. */
struct cell *store_next_equal(const struct store *store, struct key key, uint32_t *at);
/* Returns the cell for the key. If there is none, creates one with a zeroed head, regardless of the budget. */
struct cell *store_get_or_create(struct store *store, struct key key);
struct cell *store_create(struct store *store, struct key key); /* The key must not have a cell. */
/* store_prefetch_key() prefetches upcoming keys in three stages. Each call fetches the hash slot of `key`, the cell of
 * the previous key and the rows of the key before that. `hashes` carries the earlier keys between calls and may start
 * with any values. */
#define STORE_PREFETCH_STAGES 3u
void store_prefetch_key(const struct store *store, struct key key, uint32_t hashes[STORE_PREFETCH_STAGES - 1]);
void store_remove(struct store *store, struct cell *cell);
static inline void *cell_bytes(const struct store *store, struct cell *cell)
{
    return cell->head + store->layout.head.values;
}
static inline struct key cell_key(const struct store *store, const struct cell *cell)
{
    return (struct key){.data = (const char *)cell->head + store->key_offset,
                        .length = cell->key_length,
                        .extra_length = cell->key_extra_length};
}

/* Returns all cells in creation order. The caller frees the array. */
struct cell **store_cells_by_age(const struct store *store);

/* ---- Rows ----
 *
 * A row pointer is valid until rows are added to or removed from the cell. */
static inline struct cell_rows *cell_rows(const struct store *store, const struct cell *cell)
{
    return (struct cell_rows *)((uintptr_t)cell->head + store->head_bytes);
}
static inline struct retained *cell_row(const struct store *store, const struct cell *cell, uint32_t index)
{
    const struct cell_rows *rows = cell_rows(store, cell);
    return (struct retained *)(void *)(rows->data + (size_t)(rows->first + index) * store->row_stride);
}
/* Returns the raw bytes of a row. Not valid if the layout has `has_split_rows` set. */
static inline void *row_bytes(const struct store *store, struct retained *row)
{
    return row + store->layout.row.values;
}
static inline void *cell_row_bytes(const struct store *store, const struct cell *cell, uint32_t index)
{
    const struct cell_rows *rows = cell_rows(store, cell);
    if (!store->layout.has_split_rows) return row_bytes(store, cell_row(store, cell, index));
    return rows->data + rows->capacity * store->row_stride + (size_t)(rows->first + index) * store->layout.row.bytes;
}
struct retained *cell_push(struct store *store, struct cell *cell); /* Appends a zeroed row and returns it. */
/* Inserts a zeroed row before the row at `index`, which may equal the row count, and returns it. */
struct retained *cell_insert(struct store *store, struct cell *cell, uint32_t index);
void cell_shift(struct store *store, struct cell *cell, uint32_t count); /* Removes the `count` oldest rows. */
/* Removes the rows in [first, end) for which the callback returns true. The other rows keep their order. */
void cell_filter(struct store *store, struct cell *cell, uint32_t first, uint32_t end,
                 bool (*should_remove)(const void *bytes));

/* ---- Summaries of rows ----
 *
 * If the layout has `summary_bytes`, a cell with many rows has space for a segment tree over its row buffer. Node 1 is
 * the root, the children of node n are 2n and 2n + 1, and a leaf covers STORE_LEAF_ROWS positions. The operator
 * computes the summaries. The store zeroes the first byte of those whose rows are added, removed or moved. Summaries
 * are neither serialized nor charged to the budget. */
#define STORE_SUMMARIZED_ROWS_MIN 64u /* Only cells with more rows than this have summaries. */
#define STORE_LEAF_ROWS 4u
/* Returns the number of positions that the root covers. */
static inline int64_t store_tree_rows(uint32_t capacity)
{
    return INT64_C(1) << (32 - __builtin_clz(capacity - 1));
}
static inline void *cell_summary(const struct store *store, const struct cell *cell, uint32_t node)
{
    const struct cell_rows *rows = cell_rows(store, cell);
    return rows->data + rows->capacity * store->row_bytes + (size_t)node * store->layout.summary_bytes;
}
/* Marks the summaries of the rows in [first, end) as stale. Call it after changing these rows. */
void cell_touch_rows(const struct store *store, const struct cell *cell, uint32_t first, uint32_t end);

/* Prefetches three cache lines, which covers a cell or two typical rows. Functions that only prefetch must be
 * force-inlined. GCC otherwise treats them as having no effect and removes the calls. */
__attribute__((always_inline)) static inline void store_prefetch(const void *from)
{
    for (uintptr_t i = 0; i < 3; i++) __builtin_prefetch((const void *)((uintptr_t)from + i * 64));
}

/* ---- Timers ---- */
void cell_set_due(struct store *store, struct cell *cell, int64_t due_ms);
/* Moves a timer that is set to `due_ms`, if that is later. */
static inline void cell_postpone(struct cell *cell, int64_t due_ms)
{
    if (due_ms > cell->due_ms) cell->due_ms = due_ms;
}
int64_t store_due_ms(struct store *store); /* Returns the time of the next timer, or STORE_NEVER. */
struct cell *store_next_due(struct store *store); /* Returns the cell of the next timer, which must exist. */
/* Quick check for due timers. It may return a false positive, but never a false negative. */
static inline bool store_may_be_due(const struct store *store, int64_t now_ms)
{
    const struct store_timers *t = &store->timers;
    return (t->first < t->end && t->fifo[t->first].first <= now_ms) ||
           (t->heap.count > 0 && t->heap.items[0].first <= now_ms);
}
/* Returns the next cell that is due at or before `now_ms` and clears its timer. Older cells come first on a tie.
 * Returns NULL if no cell is due. */
struct cell *store_pop_due(struct store *store, int64_t now_ms);

/* ---- Estimated sizes ---- */
/* Counts the indexes at their average size, so that the result does not jump when they double. */
size_t store_resident_bytes(const struct store *store);
size_t store_snapshot_bytes(const struct store *store); /* The memory that store_write needs. */

/* ---- Serialization ---- */
void store_write(const struct store *store, struct bytes_buffer *out);
/* Serializes the store as if it contained only the given cells. */
void store_write_cells(const struct store *store, struct cell *const *cells, uint32_t count, struct bytes_buffer *out);
/* Adds serialized cells to a store with the same layout. They count as newer than the existing cells. On ERR_CORRUPT,
 * some cells may already have been added. */
MUST_CHECK int store_read(struct store *store, struct bytes *in);

struct record_view { /* A head, a row or a part of one. */
    struct retained *values;
    void *bytes;
    struct store_record size;
};
struct store_source { /* The layout of serialized cells, if it differs from that of the store. */
    struct store_record head, row;
    /* Fills the zeroed record `new`. The values of `old` are in the store's pool and are released afterwards. */
    void (*convert)(const struct store_source *source, bool is_row, struct record_view old, struct record_view new);
};
/* Like store_read(), but converts each record if `source` is not NULL. */
MUST_CHECK int store_read_from(struct store *store, struct bytes *in, const struct store_source *source);
