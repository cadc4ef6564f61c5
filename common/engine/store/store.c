/* The keyed state store, with its hash table, row queues, timers and serialization. */
#include "common/engine/store/store.h"

#include "common/base/err.h"
#include "common/base/mem.h"

#define SLOTS_MIN 8u
#define NOT_QUEUED 0u
/* The average memory per cell in the hash table, the cell index and the timer queue. */
#define CELL_INDEX_BYTES 64u
#define STALE_TIMERS_MIN 64u /* Number of stale timer entries that are always tolerated before a purge. */
#define TIMER_PREFETCH_DISTANCE 6u /* Processing this many timers takes about as long as one cache miss. */
#define EMPTY_CAPACITY_MAX 16384u /* An empty store keeps its index arrays up to this capacity. */

/* ---- Binary min-heap ---- */
static bool is_before(const struct store_entry *a, const struct store_entry *b)
{
    return a->first != b->first ? a->first < b->first : a->second < b->second;
}
__attribute__((noinline)) static void heap_push(struct store_heap *heap, struct store_entry entry)
{
    if (heap->count == heap->capacity) {
        heap->capacity = heap->capacity == 0 ? 4 : heap->capacity * 2;
        heap->items = mem_realloc_array(heap->items, heap->capacity, sizeof *heap->items);
    }
    uint32_t at = heap->count++;
    for (; at > 0 && is_before(&entry, &heap->items[(at - 1) / 2]); at = (at - 1) / 2)
        heap->items[at] = heap->items[(at - 1) / 2];
    heap->items[at] = entry;
}
__attribute__((noinline)) static void heap_pop(struct store_heap *heap)
{
    struct store_entry last = heap->items[--heap->count];
    uint32_t at = 0;
    for (uint32_t child; (child = 2 * at + 1) < heap->count; at = child) {
        if (child + 1 < heap->count && is_before(&heap->items[child + 1], &heap->items[child])) child++;
        if (!is_before(&heap->items[child], &last)) break;
        heap->items[at] = heap->items[child];
    }
    heap->items[at] = last;
    if (heap->count >= heap->capacity / 8 || heap->capacity <= 64) return;
    heap->capacity /= 4;
    heap->items = mem_realloc_array(heap->items, heap->capacity, sizeof *heap->items);
}

/* ---- Creation and destruction ---- */
static size_t record_bytes(struct store_record record)
{
    return record.values * sizeof(struct retained) + record.bytes;
}
void store_init(struct store *store, const struct store_layout *layout, uint64_t seed)
{
    *store = (struct store){.layout = *layout,
                            .head_bytes = record_bytes(layout->head),
                            .row_bytes = record_bytes(layout->row),
                            .seed = seed,
                            .pool = {.budget = layout->budget},
                            .last_timer_id = 1};
    store->row_stride = layout->has_split_rows ? store->row_bytes - layout->row.bytes : store->row_bytes;
    store->key_offset = store->head_bytes + (store->row_bytes > 0 ? sizeof(struct cell_rows) : 0);
}
static size_t cell_size(const struct store *store, uint32_t key_bytes)
{
    return sizeof(struct cell) + store->key_offset + key_bytes;
}
static size_t summaries_size(const struct store *store, uint32_t capacity)
{
    if (LIKELY(capacity <= STORE_SUMMARIZED_ROWS_MIN)) return 0;
    return 2 * (size_t)store_tree_rows(capacity) / STORE_LEAF_ROWS * store->layout.summary_bytes;
}
static size_t rows_size(const struct store *store, uint32_t capacity)
{
    return capacity * store->row_bytes + summaries_size(store, capacity);
}
static void clear_rows(struct store *store, const struct cell *cell, uint32_t count)
{
    if (!retained_may_have_block(&store->pool)) return;
    for (uint32_t i = 0; i < count; i++)
        retained_release_all(&store->pool, cell_row(store, cell, i), store->layout.row.values);
}
static void cell_free(struct store *store, struct cell *cell)
{
    pool_refund(&store->pool, CELL_INDEX_BYTES + cell_size(store, cell->key_length + cell->key_extra_length) +
                                  cell->rows_count * store->row_bytes);
    clear_rows(store, cell, cell->rows_count);
    if (store->row_bytes > 0)
        pool_free(&store->pool, cell_rows(store, cell)->data, rows_size(store, cell_rows(store, cell)->capacity));
    retained_release_all(&store->pool, cell->head, store->layout.head.values);
    pool_free(&store->pool, cell, cell_size(store, cell->key_length + cell->key_extra_length));
}
/* Frees the cell index and the timer queue. The store must have no cells. */
static void free_indexes(struct store *store)
{
    bool is_large = store->cells_capacity > EMPTY_CAPACITY_MAX;
    free(store->cells);
    free(store->free);
    free(store->timers.fifo);
    free(store->timers.heap.items);
    store->cells = NULL;
    store->free = NULL;
    store->cells_used = store->cells_capacity = store->free_count = 0;
    store->timers = (struct store_timers){0};
    if (is_large) mem_trim();
}
void store_free(struct store *store)
{
    for (uint32_t i = 0; i < store->cells_used; i++)
        if (store->cells[i] != NULL) cell_free(store, store->cells[i]);
    pool_close(&store->pool);
    free(store->slots);
    free(store->losses);
    free_indexes(store);
    *store = (struct store){0};
}
void store_clear(struct store *store)
{
    struct store_layout layout = store->layout;
    uint64_t seed = store->seed;
    store_free(store);
    store_init(store, &layout, seed);
}
void store_move(struct store *store, struct store *from)
{
    struct store_layout layout = store->layout, from_layout = from->layout;
    size_t bytes = from->pool.logical_bytes;
    pool_refund(&from->pool, bytes);
    store_free(store);
    *store = *from;
    store->layout = layout;
    store->rejected = 0;
    store->pool.budget = layout.budget;
    pool_charge(&store->pool, bytes);
    store_init(from, &from_layout, store->seed);
}

/* ---- Hash table with linear probing and backward-shift deletion ---- */
__attribute__((always_inline)) static inline uint32_t slot_of(const struct store *store, struct key key, uint32_t hash)
{
    uint32_t mask = store->slots_count - 1, slot = hash & mask;
    for (; store->slots[slot].cell != NULL; slot = (slot + 1) & mask)
        if (store->slots[slot].hash == hash && key_equal(key, cell_key(store, store->slots[slot].cell))) break;
    return slot;
}
static void table_insert(struct store *store, struct store_slot entry)
{
    uint32_t mask = store->slots_count - 1, slot = entry.hash & mask;
    while (store->slots[slot].cell != NULL) slot = (slot + 1) & mask;
    store->slots[slot] = entry;
}
static void table_resize(struct store *store, uint32_t slots_count)
{
    struct store_slot *old = store->slots;
    uint32_t old_count = store->slots_count;
    store->slots = mem_zalloc_array(slots_count, sizeof *store->slots);
    store->slots_count = slots_count;
    for (uint32_t i = 0; i < old_count; i++)
        if (old[i].cell != NULL) table_insert(store, old[i]);
    free(old);
}
static void table_remove(struct store *store, const struct cell *cell)
{
    uint32_t mask = store->slots_count - 1, hole = (uint32_t)key_hash(cell_key(store, cell), store->seed) & mask;
    while (store->slots[hole].cell != cell) hole = (hole + 1) & mask;
    for (uint32_t next = (hole + 1) & mask; store->slots[next].cell != NULL; next = (next + 1) & mask) {
        uint32_t home = store->slots[next].hash & mask;
        /* An entry must not move to before its home slot. */
        if (((next - home) & mask) < ((next - hole) & mask)) continue;
        store->slots[hole] = store->slots[next];
        hole = next;
    }
    store->slots[hole].cell = NULL;
    if (store->slots_count > SLOTS_MIN && store->count < store->slots_count / 8)
        table_resize(store, store->slots_count / 2);
}

/* ---- Cells ---- */
static uint32_t alloc_cell_index(struct store *store)
{
    if (store->free_count > 0) return store->free[--store->free_count];
    if (store->cells_used == store->cells_capacity) {
        store->cells_capacity = store->cells_capacity == 0 ? 4 : store->cells_capacity * 2;
        store->cells = mem_realloc_array(store->cells, store->cells_capacity, sizeof(struct cell *));
        store->free = mem_realloc_array(store->free, store->cells_capacity, sizeof *store->free);
    }
    return store->cells_used++;
}
__attribute__((always_inline)) static inline struct cell *find(struct store *store, struct key key)
{
    if (UNLIKELY(store->count == 0)) return NULL;
    struct cell *cell = store->slots[slot_of(store, key, (uint32_t)key_hash(key, store->seed))].cell;
    store->tick += cell != NULL;
    return cell;
}
__attribute__((noinline)) static struct cell *find_generic(struct store *store, struct key key)
{
    return find(store, key);
}
/* find() is inlined separately for numeric keys, whose constant length removes all byte loops and calls. */
struct cell *store_find(struct store *store, struct key key)
{
    return key.length == KEY_NUMBER_BYTES ? find(store, (struct key){.data = key.data, .length = KEY_NUMBER_BYTES})
                                          : find_generic(store, key);
}
struct cell *store_peek(const struct store *store, struct key key)
{
    return store->count == 0 ? NULL : store->slots[slot_of(store, key, (uint32_t)key_hash(key, store->seed))].cell;
}
struct cell *store_next_equal(const struct store *store, struct key key, uint32_t *at)
{
    uint32_t hash = (uint32_t)key_hash(key, store->seed);
    while (store->count > 0) {
        const struct store_slot *slot = &store->slots[(hash + (*at)++) & (store->slots_count - 1)];
        if (slot->cell == NULL || (slot->hash == hash && key_equal(key, cell_key(store, slot->cell))))
            return slot->cell;
    }
    return NULL;
}
/* Guesses the cell for a hash without unpredictable branches. May return the wrong cell or NULL. */
static inline const struct cell *likely_cell(const struct store *store, uint32_t hash)
{
    uint32_t mask = store->slots_count - 1, slot = hash & mask;
    for (int i = 0; i < 3; i++) slot = (slot + (store->slots[slot].hash != hash)) & mask;
    return store->slots[slot].cell;
}
void store_prefetch_key(const struct store *store, struct key key, uint32_t hashes[STORE_PREFETCH_STAGES - 1])
{
    if (store->count == 0) return;
    uint32_t hash = (uint32_t)key_hash(key, store->seed), mask = store->slots_count - 1;
    const struct cell *next = likely_cell(store, hashes[1]);
    __builtin_prefetch(&store->slots[hash & mask]);
    __builtin_prefetch(&store->slots[(hash + 3) & mask]); /* The probe may extend into the next cache line. */
    store_prefetch(likely_cell(store, hashes[0]));
    hashes[1] = hashes[0];
    hashes[0] = hash;
    if (next == NULL || next->rows_count == 0) return;
    store_prefetch(cell_row(store, next, next->rows_count - 1));
    if (store->layout.has_split_rows) store_prefetch(cell_row_bytes(store, next, 0));
}
static struct cell *add(struct store *store, struct key key, uint32_t hash)
{
    size_t size = cell_size(store, key.length + key.extra_length);
    struct cell *cell = pool_alloc(&store->pool, size);
    pool_charge(&store->pool, CELL_INDEX_BYTES + size);
    memset(cell, 0, sizeof *cell + store->key_offset);
    cell->index = alloc_cell_index(store);
    cell->key_length = key.length;
    cell->key_extra_length = (uint16_t)key.extra_length;
    cell->incomplete_until_ms = LOSSES_NONE;
    cell->created_tick = ++store->tick;
    cell->due_ms = STORE_NEVER;
    if (key.length > 0) memcpy((char *)cell->head + store->key_offset, key.data, key.length + key.extra_length);
    store->cells[cell->index] = cell;
    table_insert(store, (struct store_slot){.cell = cell, .hash = hash});
    store->count++;
    return cell;
}
__attribute__((noinline)) struct cell *store_create(struct store *store, struct key key)
{
    bool is_full = store->count >= store->slots_count / 4 * 3;
    if (is_full) table_resize(store, store->slots_count == 0 ? SLOTS_MIN : store->slots_count * 2);
    return add(store, key, (uint32_t)key_hash(key, store->seed));
}
struct cell *store_get_or_create(struct store *store, struct key key)
{
    struct cell *cell = store_find(store, key);
    return LIKELY(cell != NULL) ? cell : store_create(store, key);
}
/* Resets an empty store so that it serializes exactly like a new one. */
static void reset_empty_store(struct store *store)
{
    store->tick = 0;
    if (store->cells_capacity > EMPTY_CAPACITY_MAX) free_indexes(store);
}
void store_remove(struct store *store, struct cell *cell)
{
    store->timers_count -= cell->due_ms != STORE_NEVER;
    store->cells[cell->index] = NULL;
    store->free[store->free_count++] = cell->index;
    store->count--;
    table_remove(store, cell);
    cell_free(store, cell);
    if (store->count == 0) reset_empty_store(store);
}

/* ---- Rows ---- */
__attribute__((noinline)) static void mark_stale(const struct store *store, const struct cell *cell, uint32_t first,
                                                 uint32_t end)
{
    const struct cell_rows *rows = cell_rows(store, cell);
    int64_t base = store_tree_rows(rows->capacity) + rows->first;
    for (int64_t low = (base + first) / STORE_LEAF_ROWS, high = (base + end - 1) / STORE_LEAF_ROWS; low > 0;
         low /= 2, high /= 2)
        for (int64_t node = low; node <= high; node++) *(uint8_t *)cell_summary(store, cell, (uint32_t)node) = 0;
}
void cell_touch_rows(const struct store *store, const struct cell *cell, uint32_t first, uint32_t end)
{
    if (UNLIKELY(store->layout.summary_bytes > 0) && cell_rows(store, cell)->capacity > STORE_SUMMARIZED_ROWS_MIN &&
        first < end)
        mark_stale(store, cell, first, end);
}
/* Moves `count` rows. Positions are relative to the start of the buffer, not to the first row. */
static void rows_move(const struct store *store, const struct cell_rows *to, uint32_t to_position,
                      const struct cell_rows *from, uint32_t from_position, uint32_t count)
{
    size_t step = store->row_stride, split_bytes = store->row_bytes - step;
    if (count == 0) return;
    memmove(to->data + to_position * step, from->data + from_position * step, count * step);
    if (split_bytes > 0)
        memmove(to->data + to->capacity * step + to_position * split_bytes,
                from->data + from->capacity * step + from_position * split_bytes, count * split_bytes);
}
__attribute__((noinline)) static void rows_resize(struct store *store, struct cell *cell, uint32_t capacity)
{
    struct cell_rows *rows = cell_rows(store, cell), old = *rows;
    *rows = (struct cell_rows){.data = pool_alloc(&store->pool, rows_size(store, capacity)), .capacity = capacity};
    rows_move(store, rows, 0, &old, old.first, cell->rows_count);
    pool_free(&store->pool, old.data, rows_size(store, old.capacity));
    cell_touch_rows(store, cell, 0, capacity);
}
/* Resizes or compacts the row buffer when the queue reaches its end. The queue moves through the whole buffer over
 * time, so at most half of it is left free to limit the cache footprint. */
__attribute__((noinline)) static void rows_reserve(struct store *store, struct cell *cell)
{
    struct cell_rows *rows = cell_rows(store, cell);
    uint32_t target_capacity = cell->rows_count + cell->rows_count / 2 + 2;
    /* Compact only if that moves at most three rows per appended row. Otherwise grow. */
    bool is_tight = cell->rows_count + cell->rows_count / 3 + 1 > rows->capacity;
    if (is_tight || target_capacity < rows->capacity - rows->capacity / 4) {
        rows_resize(store, cell, target_capacity);
        return;
    }
    rows_move(store, rows, 0, rows, rows->first, cell->rows_count);
    rows->first = 0;
    cell_touch_rows(store, cell, 0, rows->capacity);
}
struct retained *cell_push(struct store *store, struct cell *cell)
{
    const struct cell_rows *rows = cell_rows(store, cell);
    if (rows->first + cell->rows_count == rows->capacity) rows_reserve(store, cell);
    struct retained *row = cell_row(store, cell, cell->rows_count);
    memset(row, 0, store->row_stride);
    if (store->layout.has_split_rows) memset(cell_row_bytes(store, cell, cell->rows_count), 0, store->layout.row.bytes);
    cell->rows_count++;
    cell_touch_rows(store, cell, cell->rows_count - 1, cell->rows_count);
    pool_charge(&store->pool, store->row_bytes);
    return row;
}
struct retained *cell_insert(struct store *store, struct cell *cell, uint32_t index)
{
    struct retained *last = cell_push(store, cell);
    const struct cell_rows *rows = cell_rows(store, cell);
    if (LIKELY(index + 1 == cell->rows_count)) return last;
    rows_move(store, rows, rows->first + index + 1, rows, rows->first + index, cell->rows_count - 1 - index);
    cell_touch_rows(store, cell, index, cell->rows_count);
    memset(cell_row_bytes(store, cell, index), 0, store->layout.row.bytes);
    return memset(cell_row(store, cell, index), 0, store->row_stride);
}
void cell_shift(struct store *store, struct cell *cell, uint32_t count)
{
    if (store->row_bytes == 0) return;
    struct cell_rows *rows = cell_rows(store, cell);
    clear_rows(store, cell, count);
    cell_touch_rows(store, cell, 0, count);
    rows->first += count;
    cell->rows_count -= count;
    pool_refund(&store->pool, count * store->row_bytes);
    if (cell->rows_count == 0) rows->first = 0;
    if (rows->capacity > 16 && cell->rows_count < rows->capacity / 3)
        rows_resize(store, cell, cell->rows_count + cell->rows_count / 2 + 2);
}
void cell_filter(struct store *store, struct cell *cell, uint32_t first, uint32_t end,
                 bool (*should_remove)(const void *bytes))
{
    struct cell_rows *rows = cell_rows(store, cell);
    uint32_t oldest = 0; /* Leading rows can be removed without moving the others. */
    while (first == 0 && oldest < end && should_remove(cell_row_bytes(store, cell, oldest))) oldest++;
    uint32_t kept = first += oldest;
    for (uint32_t i = first; i < end; i++) {
        if (should_remove(cell_row_bytes(store, cell, i)))
            retained_release_all(&store->pool, cell_row(store, cell, i), store->layout.row.values);
        else if (kept++ < i)
            rows_move(store, rows, rows->first + kept - 1, rows, rows->first + i, 1);
    }
    cell_touch_rows(store, cell, first, end);
    if (kept < end && kept < cell->rows_count - end) { /* Close the gap from its shorter side. */
        cell_touch_rows(store, cell, 0, first);
        rows_move(store, rows, rows->first + end - kept, rows, rows->first, kept);
        rows->first += end - kept;
    } else if (kept < end) {
        cell_touch_rows(store, cell, end, cell->rows_count);
        rows_move(store, rows, rows->first + kept, rows, rows->first + end, cell->rows_count - end);
    }
    cell->rows_count -= end - kept;
    pool_refund(&store->pool, (end - kept) * store->row_bytes);
    cell_shift(store, cell, oldest);
}

/* ---- Timers ---- */
/* Returns true if the entry is the cell's current timer entry. Such an entry may be earlier than the cell's due time,
 * and is then requeued when it reaches the front. Postponing a timer, as a session window does on every event,
 * therefore only updates due_ms. */
static bool is_current(const struct store *store, const struct store_entry *entry)
{
    const struct cell *cell = store->cells[entry->cell_index];
    return LIKELY(cell != NULL && cell->timer_id == entry->timer_id);
}
__attribute__((noinline)) static void fifo_reserve(struct store_timers *t)
{
    uint32_t count = t->end - t->first;
    if (t->first > 0) memmove(t->fifo, t->fifo + t->first, count * sizeof *t->fifo);
    t->first = 0;
    t->end = count;
    bool is_capacity_ok =
        count < t->capacity - t->capacity / 6 && (count >= t->capacity / 8 || t->capacity <= STALE_TIMERS_MIN);
    if (is_capacity_ok) return;
    /* Leave enough slack that the same number of timers causes no further resize. */
    t->capacity = count < STALE_TIMERS_MIN / 8 ? STALE_TIMERS_MIN / 4 : count + count / 4 + STALE_TIMERS_MIN / 8;
    t->fifo = mem_realloc_array(t->fifo, t->capacity, sizeof *t->fifo);
}
static inline void timers_push(struct store_timers *t, struct store_entry entry)
{
    if (UNLIKELY(t->first < t->end && is_before(&entry, &t->fifo[t->end - 1]))) {
        heap_push(&t->heap, entry);
        return;
    }
    if (UNLIKELY(t->end == t->capacity)) fifo_reserve(t);
    t->fifo[t->end++] = entry;
}
/* Returns the earliest entry of the FIFO and the heap, or NULL if both are empty. */
static const struct store_entry *timers_first(const struct store_timers *t)
{
    const struct store_entry *fifo = t->first < t->end ? &t->fifo[t->first] : NULL,
                             *heap = t->heap.count > 0 ? t->heap.items : NULL;
    return fifo == NULL || (heap != NULL && is_before(heap, fifo)) ? heap : fifo;
}
static void timers_pop(struct store_timers *t, const struct store_entry *first)
{
    if (first == t->heap.items)
        heap_pop(&t->heap);
    else
        t->first++;
}
__attribute__((noinline)) static void purge_stale_timers(struct store *store)
{
    struct store_timers old = store->timers;
    store->timers = (struct store_timers){0};
    for (uint32_t i = old.first; i < old.end; i++)
        if (is_current(store, &old.fifo[i])) timers_push(&store->timers, old.fifo[i]);
    for (uint32_t i = 0; i < old.heap.count; i++)
        if (is_current(store, &old.heap.items[i])) timers_push(&store->timers, old.heap.items[i]);
    free(old.fifo);
    free(old.heap.items);
}
static void enqueue(struct store *store, struct cell *cell)
{
    const struct store_timers *t = &store->timers;
    if (UNLIKELY(t->end - t->first + t->heap.count > 2 * store->count + STALE_TIMERS_MIN)) purge_stale_timers(store);
    store->last_timer_id = (uint16_t)(store->last_timer_id + 2); /* Ids stay odd, so they never equal NOT_QUEUED. */
    cell->timer_id = store->last_timer_id;
    timers_push(&store->timers, (struct store_entry){.first = cell->due_ms,
                                                     .second = cell->created_tick,
                                                     .cell_index = cell->index,
                                                     .timer_id = cell->timer_id});
}
void cell_set_due(struct store *store, struct cell *cell, int64_t due_ms)
{
    bool is_later = cell->timer_id != NOT_QUEUED && due_ms >= cell->due_ms;
    store->timers_count += (uint32_t)((due_ms != STORE_NEVER) - (cell->due_ms != STORE_NEVER));
    cell->due_ms = due_ms;
    if (!is_later && due_ms != STORE_NEVER) enqueue(store, cell);
}
static bool is_up_to_date(const struct store *store, const struct store_entry *entry)
{
    return is_current(store, entry) && store->cells[entry->cell_index]->due_ms == entry->first &&
           store->cells[entry->cell_index]->created_tick == entry->second;
}
__attribute__((noinline)) static const struct store_entry *search_timer(struct store *store)
{
    const struct store_entry *first;
    while ((first = timers_first(&store->timers)) != NULL && !is_up_to_date(store, first)) {
        struct cell *cell = is_current(store, first) ? store->cells[first->cell_index] : NULL;
        timers_pop(&store->timers, first);
        if (cell == NULL) continue;
        cell->timer_id = NOT_QUEUED;
        if (cell->due_ms != STORE_NEVER) enqueue(store, cell);
    }
    return first;
}
/* Returns the earliest up-to-date timer entry, or NULL. Stale entries before it are dropped or requeued. */
static inline const struct store_entry *next_timer(struct store *store)
{
    const struct store_entry *first = timers_first(&store->timers);
    return LIKELY(first == NULL || is_up_to_date(store, first)) ? first : search_timer(store);
}
int64_t store_due_ms(struct store *store)
{
    const struct store_entry *next = next_timer(store);
    return next == NULL ? STORE_NEVER : next->first;
}
struct cell *store_next_due(struct store *store)
{
    return store->cells[next_timer(store)->cell_index];
}
/* Prefetches the state of upcoming timers, because the windows of all devices tend to close together. The cell is
 * fetched first. A later call fetches the ends of its two oldest rows and of its next new row. The starts of those rows
 * were used recently and are skipped, since every prefetch takes time. */
__attribute__((always_inline)) static inline void prefetch_next_timers(const struct store *store)
{
    const struct store_timers *t = &store->timers;
    if (t->end - t->first <= 2 * TIMER_PREFETCH_DISTANCE) return;
    const struct cell *near = store->cells[t->fifo[t->first + TIMER_PREFETCH_DISTANCE].cell_index],
                      *far = store->cells[t->fifo[t->first + 2 * TIMER_PREFETCH_DISTANCE].cell_index];
    if (far != NULL) store_prefetch(far);
    if (near == NULL || near->rows_count == 0) return;
    uintptr_t first_end = (uintptr_t)cell_row(store, near, 0) + store->row_stride - 1;
    __builtin_prefetch((const void *)first_end);
    __builtin_prefetch((const void *)(first_end + store->row_stride));
    __builtin_prefetch((const void *)(first_end + near->rows_count * store->row_stride));
}
struct cell *store_pop_due(struct store *store, int64_t now_ms)
{
    const struct store_entry *next = next_timer(store);
    if (next == NULL || next->first > now_ms) return NULL;
    struct cell *cell = store->cells[next->cell_index];
    prefetch_next_timers(store);
    timers_pop(&store->timers, next);
    cell->timer_id = NOT_QUEUED;
    cell->due_ms = STORE_NEVER;
    store->timers_count--;
    return cell;
}

/* ---- Estimated sizes ---- */
size_t store_resident_bytes(const struct store *store)
{
    return store->pool.used_bytes + store->pool.free_bytes + store->pool.blocks * sizeof(size_t) +
           (size_t)store->count * CELL_INDEX_BYTES + store->timers_count * sizeof(struct store_entry);
}
size_t store_snapshot_bytes(const struct store *store)
{
    return store->pool.logical_bytes - store->count * (CELL_INDEX_BYTES - sizeof(struct cell *));
}

/* ---- Serialization ---- */
static void write_record(struct store_record layout, const struct retained *values, const void *bytes,
                         struct bytes_buffer *out)
{
    for (uint32_t i = 0; i < layout.values; i++) retained_write(&values[i], out);
    bytes_buffer_append(out, bytes, layout.bytes);
}
static int compare_age(const void *a, const void *b)
{
    const struct cell *const *x = a, *const *y = b;
    return (*x)->created_tick < (*y)->created_tick ? -1 : 1;
}
enum { CELL_HAS_ADVISORY = 65536 }; /* Added to cell_header.key_extra_length, whose own value has 16 bits. */
struct cell_header { /* The serialized form of struct cell. */
    uint64_t created_tick;
    int64_t incomplete_until_ms, due_ms;
    uint32_t key_length, key_extra_length, rows_count, renewals_left;
};
static void write_cell(const struct store *store, const struct cell *cell, struct bytes_buffer *out)
{
    struct cell_header header = {.created_tick = cell->created_tick,
                                 .incomplete_until_ms = cell->incomplete_until_ms,
                                 .renewals_left = cell->renewals_left,
                                 .due_ms = cell->due_ms,
                                 .key_length = cell->key_length,
                                 .key_extra_length =
                                     cell->key_extra_length + (cell->has_advisory ? CELL_HAS_ADVISORY : 0u),
                                 .rows_count = cell->rows_count};
    bytes_buffer_append(out, &header, sizeof header);
    bytes_buffer_append(out, cell_key(store, cell).data, cell->key_length + cell->key_extra_length);
    write_record(store->layout.head, cell->head, cell->head + store->layout.head.values, out);
    for (uint32_t i = 0; i < cell->rows_count; i++)
        write_record(store->layout.row, cell_row(store, cell, i), cell_row_bytes(store, cell, i), out);
}
struct cell **store_cells_by_age(const struct store *store)
{
    struct cell **sorted = mem_zalloc_array(store->count + 1, sizeof(struct cell *));
    uint32_t count = 0;
    for (uint32_t i = 0; i < store->cells_used; i++)
        if (store->cells[i] != NULL) sorted[count++] = store->cells[i];
    qsort(sorted, count, sizeof(struct cell *), compare_age);
    return sorted;
}
void store_write_cells(const struct store *store, struct cell *const *cells, uint32_t count, struct bytes_buffer *out)
{
    uint64_t numbers[2] = {store->tick, count};
    bytes_buffer_append(out, numbers, sizeof numbers);
    for (uint32_t i = 0; i < count; i++) write_cell(store, cells[i], out);
    losses_write(store->losses, out);
}
void store_write(const struct store *store, struct bytes_buffer *out)
{
    struct cell **cells = store_cells_by_age(store);
    store_write_cells(store, cells, store->count, out);
    free(cells);
}
static bool read_record(struct store *store, struct store_record layout, struct retained *values, void *bytes,
                        struct bytes *in)
{
    for (uint32_t i = 0; i < layout.values; i++)
        if (!retained_read(&store->pool, &values[i], in)) return false;
    return bytes_take(in, bytes, layout.bytes);
}
static bool read_converted(struct store *store, const struct store_source *source, bool is_row, struct retained *values,
                           void *bytes, struct bytes *in)
{
    struct record_view new = {values, bytes, is_row ? store->layout.row : store->layout.head};
    if (source == NULL) return read_record(store, new.size, values, bytes, in);
    struct record_view old = {.size = is_row ? source->row : source->head};
    if (is_row && record_bytes(old.size) == 0) return false; /* Such rows would consume no input. */
    old.values = mem_zalloc(record_bytes(old.size) + 1);
    old.bytes = old.values + old.size.values;
    bool is_read = read_record(store, old.size, old.values, old.bytes, in);
    if (is_read) source->convert(source, is_row, old, new);
    retained_release_all(&store->pool, old.values, old.size.values);
    free(old.values);
    return is_read;
}
static bool read_cell(struct store *store, struct bytes *in, uint64_t tick_offset, const struct store_source *source)
{
    struct cell_header header;
    struct bytes name;
    if (!bytes_take(in, &header, sizeof header)) return false;
    bool has_advisory = (header.key_extra_length & CELL_HAS_ADVISORY) != 0;
    header.key_extra_length &= ~(uint32_t)CELL_HAS_ADVISORY;
    if (!bytes_cut(in, (size_t)header.key_length + header.key_extra_length, &name)) return false;
    if (header.key_extra_length > (header.key_length == 0 ? 0 : UINT16_MAX)) return false;
    if (header.rows_count > 0 && store->row_bytes == 0) return false;
    struct key key = {
        .data = (const char *)name.data, .length = header.key_length, .extra_length = header.key_extra_length};
    uint64_t number = tick_offset + header.created_tick - 1;
    if (store->layout.has_tick_keys && tick_offset > 0)
        key = (struct key){.data = (const char *)&number, .length = sizeof number};
    struct cell *cell;
    for (uint32_t at = 0; (cell = store_next_equal(store, key, &at)) != NULL; store->has_equal_keys = true)
        if (key_is_identical(key, cell_key(store, cell))) return false;
    cell = store_create(store, key);
    cell->created_tick = tick_offset + header.created_tick;
    cell->incomplete_until_ms = header.incomplete_until_ms;
    cell->renewals_left = header.renewals_left;
    cell->has_advisory = has_advisory;
    if (header.due_ms != STORE_NEVER) cell_set_due(store, cell, header.due_ms);
    if (!read_converted(store, source, false, cell->head, cell_bytes(store, cell), in)) return false;
    for (uint32_t i = 0; i < header.rows_count; i++) {
        struct retained *row = cell_push(store, cell);
        if (!read_converted(store, source, true, row, cell_row_bytes(store, cell, i), in)) return false;
    }
    return true;
}
int store_read(struct store *store, struct bytes *in)
{
    return store_read_from(store, in, NULL);
}
int store_read_from(struct store *store, struct bytes *in, const struct store_source *source)
{
    uint64_t numbers[2], tick_offset = store->tick;
    if (!bytes_take(in, numbers, sizeof numbers)) return ERR_CORRUPT;
    for (uint64_t i = 0; i < numbers[1]; i++)
        if (!read_cell(store, in, tick_offset, source)) return ERR_CORRUPT;
    store->tick = tick_offset + numbers[0];
    return losses_read(&store->losses, in) ? 0 : ERR_CORRUPT;
}
