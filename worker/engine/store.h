/* What one operator remembers, by partition key. An operator keeps nothing else and no pointer from one turn to the next: so here alone is decided
 * how much there may be, who is forgotten, what is due next, and how all of it is written and read back.
 *
 * A cell belongs to one key. It has a head (values, then plain bytes) and a queue of rows of the same build, oldest first. Equal histories leave equal
 * bytes. */
#pragma once

#include "worker/engine/held.h"
#include "worker/engine/key.h"

#define STORE_NEVER INT64_MAX

struct store_record {         /* how a head or a row is built; `bytes` is a multiple of 8 */
    uint32_t values;          /* struct held */
    uint32_t bytes;           /* behind them: numbers, no pointers */
};
struct store_form {
    struct store_record head, row;
    bool is_row_apart;        /* the bytes of all rows stand side by side, not behind their values: for who looks at all of them each time */
    bool is_numbered;         /* the key of a cell is the store's turn before it was made */
    uint32_t cells_max;       /* the one that was used longest ago makes room */
    size_t bytes_max;         /* see store_keep_within */
};
struct cell {                 /* a million of them are not rare: each byte here is a megabyte */
    uint32_t at;              /* in store.cells */
    uint32_t key_length;
    uint16_t key_more;
    uint16_t ticket;          /* of its entry among the timers */
    uint32_t rows_count;
    uint64_t born;            /* partitions are numbered as they are made: the order of timers */
    uint64_t used;            /* the store's turn */
    int64_t due_ms;
    struct held head[];       /* then bytes, then struct cell_rows if there are any, then the key */
};
struct cell_rows {
    char *data;
    uint32_t first, capacity;
};
struct store_entry {          /* of a heap: what comes first, and whose it is if it still is */
    int64_t first;
    uint64_t second;
    uint32_t at;
    uint16_t ticket;
};
struct store_heap {
    struct store_entry *items;
    uint32_t count, capacity;
};
struct store_timers {         /* most are armed in the order in which they come due: those stand in a row, the others in a heap */
    struct store_entry *row;
    uint32_t first, end, capacity;
    struct store_heap heap;
};
struct store_slot {           /* of the table */
    struct cell *cell;        /* NULL: free */
    uint32_t hash;
};
struct store {
    struct store_form form;
    size_t head_bytes, row_bytes;                           /* values included */
    size_t row_step;          /* from the values of a row to those of the next: without bytes that stand apart */
    size_t key_at;            /* behind the head */
    uint64_t seed;
    struct pool pool;
    struct cell **cells;      /* by `at`; NULL: free */
    uint32_t *free;           /* places in `cells` */
    uint32_t free_count, cells_used, cells_capacity, count;
    struct store_slot *slots;
    uint32_t slots_count;
    struct store_timers timers;               /* (due, born): entries may be old, see cell.ticket */
    struct store_heap ages;   /* (used, 0) of each place; not made before it is needed */
    uint64_t turn;
    uint16_t tickets;
    uint64_t evicted;         /* counter */
};

void store_init(struct store *store, const struct store_form *form, uint64_t seed);
void store_free(struct store *store);

/* ---- cells: valid until they are removed, or another one is made ---- */
struct cell *store_find(struct store *store, struct key key);                  /* NULL: there is none */
struct cell *store_make(struct store *store, struct key key);                  /* or the one that is there; a new one is all zeros */
/* For keys that will be looked for soon, with other work in between: the slot of this one comes from memory, the cell of the one before, and the rows of
 * the one before that. `hashes` remembers these; any numbers do no harm. */
#define STORE_FETCH_STEPS 3u
void store_fetch_ahead(const struct store *store, struct key key, uint32_t hashes[STORE_FETCH_STEPS - 1]);
void store_remove(struct store *store, struct cell *cell);
/* Forgets those that were used longest ago, while all together have more than bytes_max. */
void store_keep_within(struct store *store);
static inline void *cell_bytes(const struct store *store, struct cell *cell) { return cell->head + store->form.head.values; }
static inline struct key cell_key(const struct store *store, const struct cell *cell)
{
    return (struct key){ .data = (const char *)cell->head + store->key_at, .length = cell->key_length, .more = cell->key_more };
}

/* All of them, the first made first. The caller frees the list. */
struct cell **store_by_age(const struct store *store);

/* ---- rows: values first, then bytes; valid until the next push ---- */
static inline struct cell_rows *cell_rows(const struct store *store, const struct cell *cell)
{
    return (struct cell_rows *)((uintptr_t)cell->head + store->head_bytes);
}
static inline struct held *cell_row(const struct store *store, const struct cell *cell, uint32_t index)
{
    const struct cell_rows *rows = cell_rows(store, cell);
    return (struct held *)(void *)(rows->data + (size_t)(rows->first + index) * store->row_step);
}
static inline void *row_bytes(const struct store *store, struct held *row) { return row + store->form.row.values; }   /* unless is_row_apart */
static inline void *cell_row_bytes(const struct store *store, const struct cell *cell, uint32_t index)
{
    const struct cell_rows *rows = cell_rows(store, cell);
    if (!store->form.is_row_apart) return row_bytes(store, cell_row(store, cell, index));
    return rows->data + rows->capacity * store->row_step + (size_t)(rows->first + index) * store->form.row.bytes;
}
struct held *cell_push(struct store *store, struct cell *cell);                /* all zeros */
void cell_shift(struct store *store, struct cell *cell, uint32_t count);       /* the oldest are forgotten */
/* Of the rows from `first` to `end` some go; the others keep their order. */
void cell_filter(struct store *store, struct cell *cell, uint32_t first, uint32_t end, bool (*is_gone)(const void *bytes));

/* Three lines of the cache come from memory meanwhile: a cell, or two usual rows. Inlined by force, as must be who does nothing else: gcc takes
 * such a function for one without effect, and leaves its calls out. */
__attribute__((always_inline)) static inline void store_fetch(const void *from)
{
    for (uintptr_t i = 0; i < 3; i++) __builtin_prefetch((const void *)((uintptr_t)from + i * 64));
}

/* ---- time ---- */
void cell_set_due(struct store *store, struct cell *cell, int64_t due_ms);
int64_t store_due_ms(struct store *store);                  /* STORE_NEVER: nothing is */
/* Is anything due, as far as that can be told at once? False is certain. */
static inline bool store_may_be_due(const struct store *store, int64_t now_ms)
{
    const struct store_timers *t = &store->timers;
    return (t->first < t->end && t->row[t->first].first <= now_ms) || (t->heap.count > 0 && t->heap.items[0].first <= now_ms);
}
/* The next cell that is due at `now_ms` or before: by time, then by age. It is due no more. NULL: none. */
struct cell *store_take_due(struct store *store, int64_t now_ms);

/* ---- elsewhere ---- */
void store_write(const struct store *store, struct bytes_buffer *out);
void store_write_cells(const struct store *store, struct cell *const *cells, uint32_t count, struct bytes_buffer *out);      /* as if it had only these */
/* Into a store of the same form, behind the cells that it has. ERR_CORRUPT: it holds a part then. */
MUST_CHECK int store_read(struct store *store, struct bytes *in);
