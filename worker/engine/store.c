/* The keyed state store, with its hash table, LRU eviction, row queues, timers and serialization. */
#include "worker/engine/store.h"

#include "common/base/err.h"
#include "common/base/mem.h"

#define SLOTS_MIN 8u
#define NOT_QUEUED 0u
#define TIMERS_OLD_MIN 64u /* Number of stale timer entries that are always tolerated before a purge. */
#define FETCHED_AHEAD 6u /* Processing this many timers takes about as long as one cache miss. */
#define CELLS_KEPT 16384u /* An empty store keeps its index arrays up to this capacity. */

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
    for (; at > 0 && is_before(&entry, &heap->items[(at - 1) / 2]); at = (at - 1) / 2) heap->items[at] = heap->items[(at - 1) / 2];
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
    return record.values * sizeof(struct held) + record.bytes;
}
void store_init(struct store *store, const struct store_form *form, uint64_t seed)
{
    *store = (struct store){ .form = *form, .head_bytes = record_bytes(form->head), .row_bytes = record_bytes(form->row), .seed = seed, .tickets = 1 };
    store->row_step = form->is_row_apart ? store->row_bytes - form->row.bytes : store->row_bytes;
    store->key_at = store->head_bytes + (store->row_bytes > 0 ? sizeof(struct cell_rows) : 0);
}
static size_t cell_size(const struct store *store, uint32_t key_bytes)
{
    return sizeof(struct cell) + store->key_at + key_bytes;
}
static void clear_rows(struct store *store, const struct cell *cell, uint32_t count)
{
    if (!held_may_have_block(&store->pool)) return;
    for (uint32_t i = 0; i < count; i++) held_release_all(&store->pool, cell_row(store, cell, i), store->form.row.values);
}
static void cell_free(struct store *store, struct cell *cell)
{
    store->pool.held_bytes -= cell_size(store, cell->key_length + cell->key_more) + cell->rows_count * store->row_bytes;
    clear_rows(store, cell, cell->rows_count);
    if (store->row_bytes > 0) pool_free(&store->pool, cell_rows(store, cell)->data, cell_rows(store, cell)->capacity * store->row_bytes);
    held_release_all(&store->pool, cell->head, store->form.head.values);
    pool_free(&store->pool, cell, cell_size(store, cell->key_length + cell->key_more));
}
/* Frees the cell index, the timer queue and the LRU heap. The store must have no cells. */
static void free_places(struct store *store)
{
    bool is_much = store->cells_capacity > CELLS_KEPT;
    free(store->cells);
    free(store->free);
    free(store->timers.row);
    free(store->timers.heap.items);
    free(store->ages.items);
    store->cells = NULL;
    store->free = NULL;
    store->cells_used = store->cells_capacity = store->free_count = 0;
    store->timers = (struct store_timers){ 0 };
    store->ages = (struct store_heap){ 0 };
    if (is_much) mem_trim();
}
void store_free(struct store *store)
{
    for (uint32_t i = 0; i < store->cells_used; i++)
        if (store->cells[i] != NULL) cell_free(store, store->cells[i]);
    pool_close(&store->pool);
    free(store->slots);
    free_places(store);
    *store = (struct store){ 0 };
}

/* ---- Hash table with linear probing and backward-shift deletion ---- */
__attribute__((always_inline)) static inline uint32_t slot_of(const struct store *store, struct key key, uint32_t hash)
{
    uint32_t mask = store->slots_count - 1, slot = hash & mask;
    for (; store->slots[slot].cell != NULL; slot = (slot + 1) & mask)
        if (store->slots[slot].hash == hash && key_equal(key, cell_key(store, store->slots[slot].cell))) break;
    return slot;
}
static void table_resize(struct store *store, uint32_t slots_count)
{
    struct store_slot *old = store->slots;
    uint32_t old_count = store->slots_count, mask = slots_count - 1;
    store->slots = mem_zalloc_array(slots_count, sizeof *store->slots);
    store->slots_count = slots_count;
    for (uint32_t i = 0; i < old_count; i++) {
        uint32_t slot = old[i].hash & mask;
        if (old[i].cell == NULL) continue;
        while (store->slots[slot].cell != NULL) slot = (slot + 1) & mask;
        store->slots[slot] = old[i];
    }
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
    if (store->slots_count > SLOTS_MIN && store->count < store->slots_count / 8) table_resize(store, store->slots_count / 2);
}

/* ---- Cells ---- */
/* Adds the LRU entry for a cell index. Entries are updated lazily, so an entry's tick may be older than the cell's last
 * access. If `cell` is NULL, the entry is a placeholder for the next cell at that index. */
static void push_age(struct store *store, uint32_t at, const struct cell *cell)
{
    heap_push(&store->ages, (struct store_entry){ .first = (int64_t)(cell == NULL ? store->turn + 1 : cell->used), .at = at });
}
__attribute__((noinline)) static void evict(struct store *store)
{
    for (uint32_t i = 0; store->ages.count < store->cells_used; i++) push_age(store, i, store->cells[i]);
    for (;;) {
        struct store_entry oldest = store->ages.items[0];
        struct cell *cell = store->cells[oldest.at];
        bool is_found = cell != NULL && (int64_t)cell->used == oldest.first;
        heap_pop(&store->ages);
        push_age(store, oldest.at, is_found ? NULL : cell);
        if (!is_found) continue;
        store->evicted++;
        store_remove(store, cell);
        return;
    }
}
static uint32_t take_place(struct store *store)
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
    if (cell != NULL) cell->used = ++store->turn;
    return cell;
}
__attribute__((noinline)) static struct cell *find_any(struct store *store, struct key key) { return find(store, key); }
/* find() is inlined separately for numeric keys, whose constant length removes all byte loops and calls. */
struct cell *store_find(struct store *store, struct key key)
{
    return key.length == KEY_NUMBER_BYTES ? find(store, (struct key){ .data = key.data, .length = KEY_NUMBER_BYTES }) : find_any(store, key);
}
/* Guesses the cell for a hash without unpredictable branches. May return the wrong cell or NULL. */
static inline const struct cell *likely_cell(const struct store *store, uint32_t hash)
{
    uint32_t mask = store->slots_count - 1, slot = hash & mask;
    for (int i = 0; i < 3; i++) slot = (slot + (store->slots[slot].hash != hash)) & mask;
    return store->slots[slot].cell;
}
void store_fetch_ahead(const struct store *store, struct key key, uint32_t hashes[STORE_FETCH_STEPS - 1])
{
    if (store->count == 0) return;
    uint32_t hash = (uint32_t)key_hash(key, store->seed), mask = store->slots_count - 1;
    const struct cell *next = likely_cell(store, hashes[1]);
    __builtin_prefetch(&store->slots[hash & mask]);
    __builtin_prefetch(&store->slots[(hash + 3) & mask]); /* The probe may extend into the next cache line. */
    store_fetch(likely_cell(store, hashes[0]));
    hashes[1] = hashes[0];
    hashes[0] = hash;
    if (next == NULL || next->rows_count == 0) return;
    store_fetch(cell_row(store, next, next->rows_count - 1));
    if (store->form.is_row_apart) store_fetch(cell_row_bytes(store, next, 0));
}
static struct cell *add(struct store *store, struct key key, uint32_t hash)
{
    if (key.length == 0) key.more = 0; /* An empty key may carry a stale extra length from an earlier event. */
    size_t size = cell_size(store, key.length + key.more);
    struct cell *cell = pool_alloc(&store->pool, size);
    store->pool.held_bytes += size;
    memset(cell, 0, sizeof *cell + store->key_at);
    cell->at = take_place(store);
    cell->key_length = key.length;
    cell->key_more = (uint16_t)key.more;
    cell->used = cell->born = ++store->turn;
    cell->due_ms = STORE_NEVER;
    if (key.length > 0) memcpy((char *)cell->head + store->key_at, key.data, key.length + key.more);
    store->cells[cell->at] = cell;
    store->slots[slot_of(store, key, hash)] = (struct store_slot){ .cell = cell, .hash = hash };
    store->count++;
    if (store->ages.count > 0 && store->ages.count < store->cells_used) push_age(store, cell->at, cell);
    return cell;
}
__attribute__((noinline)) static struct cell *make(struct store *store, struct key key)
{
    if (store->count == store->form.cells_max) evict(store);
    bool is_full = store->count >= store->slots_count / 4 * 3;
    if (is_full) table_resize(store, store->slots_count == 0 ? SLOTS_MIN : store->slots_count * 2);
    return add(store, key, (uint32_t)key_hash(key, store->seed));
}
struct cell *store_make(struct store *store, struct key key)
{
    struct cell *cell = store_find(store, key);
    return LIKELY(cell != NULL) ? cell : make(store, key);
}
/* Resets an empty store so that it serializes exactly like a new one. */
static void begin_anew(struct store *store)
{
    store->turn = store->ages.count = 0;
    if (store->cells_capacity > CELLS_KEPT) free_places(store);
}
void store_remove(struct store *store, struct cell *cell)
{
    store->cells[cell->at] = NULL;
    store->free[store->free_count++] = cell->at;
    store->count--;
    table_remove(store, cell);
    cell_free(store, cell);
    if (store->count == 0) begin_anew(store);
}

void store_keep_within(struct store *store)
{
    while (store->count > 0 && store->pool.held_bytes > store->form.bytes_max) evict(store);
}

/* ---- Rows ---- */
/* Moves `count` rows. Positions are relative to the start of the buffer, not to the first row. */
static void rows_move(const struct store *store, const struct cell_rows *to, uint32_t to_place, const struct cell_rows *from, uint32_t place, uint32_t count)
{
    size_t step = store->row_step, apart = store->row_bytes - step;
    if (count == 0) return;
    memmove(to->data + to_place * step, from->data + place * step, count * step);
    if (apart > 0) memmove(to->data + to->capacity * step + to_place * apart, from->data + from->capacity * step + place * apart, count * apart);
}
__attribute__((noinline)) static void rows_resize(struct store *store, struct cell *cell, uint32_t capacity)
{
    struct cell_rows *rows = cell_rows(store, cell), old = *rows;
    *rows = (struct cell_rows){ .data = pool_alloc(&store->pool, capacity * store->row_bytes), .capacity = capacity };
    rows_move(store, rows, 0, &old, old.first, cell->rows_count);
    pool_free(&store->pool, old.data, old.capacity * store->row_bytes);
}
/* Resizes or compacts the row buffer when the queue reaches its end. The queue moves through the whole buffer over
 * time, so at most half of it is left free to limit the cache footprint. */
__attribute__((noinline)) static void rows_make_room(struct store *store, struct cell *cell)
{
    struct cell_rows *rows = cell_rows(store, cell);
    uint32_t wanted = cell->rows_count + cell->rows_count / 2 + 2;
    /* Compact only if that moves at most three rows per appended row. Otherwise grow. */
    bool is_tight = cell->rows_count + cell->rows_count / 3 + 1 > rows->capacity;
    if (is_tight || wanted < rows->capacity - rows->capacity / 4) {
        rows_resize(store, cell, wanted);
        return;
    }
    rows_move(store, rows, 0, rows, rows->first, cell->rows_count);
    rows->first = 0;
}
struct held *cell_push(struct store *store, struct cell *cell)
{
    const struct cell_rows *rows = cell_rows(store, cell);
    if (rows->first + cell->rows_count == rows->capacity) rows_make_room(store, cell);
    struct held *row = cell_row(store, cell, cell->rows_count);
    memset(row, 0, store->row_step);
    if (store->form.is_row_apart) memset(cell_row_bytes(store, cell, cell->rows_count), 0, store->form.row.bytes);
    cell->rows_count++;
    store->pool.held_bytes += store->row_bytes;
    return row;
}
void cell_shift(struct store *store, struct cell *cell, uint32_t count)
{
    if (store->row_bytes == 0) return;
    struct cell_rows *rows = cell_rows(store, cell);
    clear_rows(store, cell, count);
    rows->first += count;
    cell->rows_count -= count;
    store->pool.held_bytes -= count * store->row_bytes;
    if (cell->rows_count == 0) rows->first = 0;
    if (rows->capacity > 16 && cell->rows_count < rows->capacity / 8) rows_resize(store, cell, rows->capacity / 4);
}
void cell_filter(struct store *store, struct cell *cell, uint32_t first, uint32_t end, bool (*is_gone)(const void *bytes))
{
    const struct cell_rows *rows = cell_rows(store, cell);
    uint32_t oldest = 0; /* Leading rows can be removed without moving the others. */
    while (first == 0 && oldest < end && is_gone(cell_row_bytes(store, cell, oldest))) oldest++;
    uint32_t kept = first += oldest;
    for (uint32_t i = first; i < end; i++) {
        if (is_gone(cell_row_bytes(store, cell, i))) held_release_all(&store->pool, cell_row(store, cell, i), store->form.row.values);
        else if (kept++ < i) rows_move(store, rows, rows->first + kept - 1, rows, rows->first + i, 1);
    }
    if (kept < end) rows_move(store, rows, rows->first + kept, rows, rows->first + end, cell->rows_count - end);
    cell->rows_count -= end - kept;
    store->pool.held_bytes -= (end - kept) * store->row_bytes;
    cell_shift(store, cell, oldest);
}

/* ---- Timers ---- */
/* Returns true if the entry is the cell's current timer entry. Such an entry may be earlier than the cell's due time,
 * and is then requeued when it reaches the front. Postponing a timer, as a session window does on every event,
 * therefore only updates due_ms. */
static bool is_current(const struct store *store, const struct store_entry *entry)
{
    const struct cell *cell = store->cells[entry->at];
    return LIKELY(cell != NULL && cell->ticket == entry->ticket);
}
__attribute__((noinline)) static void row_make_room(struct store_timers *t)
{
    uint32_t count = t->end - t->first;
    if (t->first > 0) memmove(t->row, t->row + t->first, count * sizeof *t->row);
    t->first = 0;
    t->end = count;
    bool is_good = count < t->capacity - t->capacity / 6 && (count >= t->capacity / 8 || t->capacity <= TIMERS_OLD_MIN);
    if (is_good) return;
    /* Leave enough slack that the same number of timers causes no further resize. */
    t->capacity = count < TIMERS_OLD_MIN / 8 ? TIMERS_OLD_MIN / 4 : count + count / 4 + TIMERS_OLD_MIN / 8;
    t->row = mem_realloc_array(t->row, t->capacity, sizeof *t->row);
}
static inline void timers_push(struct store_timers *t, struct store_entry entry)
{
    if (UNLIKELY(t->first < t->end && is_before(&entry, &t->row[t->end - 1]))) {
        heap_push(&t->heap, entry);
        return;
    }
    if (UNLIKELY(t->end == t->capacity)) row_make_room(t);
    t->row[t->end++] = entry;
}
/* Returns the earliest entry of the FIFO and the heap, or NULL if both are empty. */
static const struct store_entry *timers_first(const struct store_timers *t)
{
    const struct store_entry *row = t->first < t->end ? &t->row[t->first] : NULL, *heap = t->heap.count > 0 ? t->heap.items : NULL;
    return row == NULL || (heap != NULL && is_before(heap, row)) ? heap : row;
}
static void timers_pop(struct store_timers *t, const struct store_entry *first)
{
    if (first == t->heap.items) heap_pop(&t->heap);
    else t->first++;
}
__attribute__((noinline)) static void forget_old_timers(struct store *store)
{
    struct store_timers old = store->timers;
    store->timers = (struct store_timers){ 0 };
    for (uint32_t i = old.first; i < old.end; i++)
        if (is_current(store, &old.row[i])) timers_push(&store->timers, old.row[i]);
    for (uint32_t i = 0; i < old.heap.count; i++)
        if (is_current(store, &old.heap.items[i])) timers_push(&store->timers, old.heap.items[i]);
    free(old.row);
    free(old.heap.items);
}
static void enqueue(struct store *store, struct cell *cell)
{
    const struct store_timers *t = &store->timers;
    if (UNLIKELY(t->end - t->first + t->heap.count > 2 * store->count + TIMERS_OLD_MIN)) forget_old_timers(store);
    store->tickets = (uint16_t)(store->tickets + 2); /* Ids stay odd, so they never equal NOT_QUEUED. */
    cell->ticket = store->tickets;
    timers_push(&store->timers, (struct store_entry){ .first = cell->due_ms, .second = cell->born, .at = cell->at, .ticket = cell->ticket });
}
void cell_set_due(struct store *store, struct cell *cell, int64_t due_ms)
{
    bool is_later = cell->ticket != NOT_QUEUED && due_ms >= cell->due_ms;
    cell->due_ms = due_ms;
    if (!is_later && due_ms != STORE_NEVER) enqueue(store, cell);
}
static bool is_on_time(const struct store *store, const struct store_entry *entry)
{
    return is_current(store, entry) && store->cells[entry->at]->due_ms == entry->first && store->cells[entry->at]->born == entry->second;
}
__attribute__((noinline)) static const struct store_entry *search_timer(struct store *store)
{
    const struct store_entry *first;
    while ((first = timers_first(&store->timers)) != NULL && !is_on_time(store, first)) {
        struct cell *cell = is_current(store, first) ? store->cells[first->at] : NULL;
        timers_pop(&store->timers, first);
        if (cell == NULL) continue;
        cell->ticket = NOT_QUEUED;
        if (cell->due_ms != STORE_NEVER) enqueue(store, cell);
    }
    return first;
}
/* Returns the earliest up-to-date timer entry, or NULL. Stale entries before it are dropped or requeued. */
static inline const struct store_entry *next_timer(struct store *store)
{
    const struct store_entry *first = timers_first(&store->timers);
    return LIKELY(first == NULL || is_on_time(store, first)) ? first : search_timer(store);
}
int64_t store_due_ms(struct store *store)
{
    const struct store_entry *next = next_timer(store);
    return next == NULL ? STORE_NEVER : next->first;
}
/* Prefetches the state of upcoming timers, because the windows of all devices tend to close together. The cell is
 * fetched first. A later call fetches the ends of its two oldest rows and of its next new row. The starts of those rows
 * were used recently and are skipped, since every prefetch takes time. */
__attribute__((always_inline)) static inline void fetch_next(const struct store *store)
{
    const struct store_timers *t = &store->timers;
    if (t->end - t->first <= 2 * FETCHED_AHEAD) return;
    const struct cell *near = store->cells[t->row[t->first + FETCHED_AHEAD].at], *far = store->cells[t->row[t->first + 2 * FETCHED_AHEAD].at];
    if (far != NULL) store_fetch(far);
    if (near == NULL || near->rows_count == 0) return;
    uintptr_t first_end = (uintptr_t)cell_row(store, near, 0) + store->row_step - 1;
    __builtin_prefetch((const void *)first_end);
    __builtin_prefetch((const void *)(first_end + store->row_step));
    __builtin_prefetch((const void *)(first_end + near->rows_count * store->row_step));
}
struct cell *store_take_due(struct store *store, int64_t now_ms)
{
    const struct store_entry *next = next_timer(store);
    if (next == NULL || next->first > now_ms) return NULL;
    struct cell *cell = store->cells[next->at];
    fetch_next(store);
    timers_pop(&store->timers, next);
    cell->ticket = NOT_QUEUED;
    cell->due_ms = STORE_NEVER;
    return cell;
}

/* ---- Serialization ---- */
static void write_record(struct store_record form, const struct held *values, const void *bytes, struct bytes_buffer *out)
{
    for (uint32_t i = 0; i < form.values; i++) held_write(&values[i], out);
    bytes_buffer_append(out, bytes, form.bytes);
}
static int compare_age(const void *a, const void *b)
{
    const struct cell *const *x = a, *const *y = b;
    return (*x)->born < (*y)->born ? -1 : 1;
}
struct cell_header { /* The serialized form of struct cell. */
    uint64_t born, used;
    int64_t due_ms;
    uint32_t key_length, key_more, rows_count, unused;
};
static void write_cell(const struct store *store, const struct cell *cell, struct bytes_buffer *out)
{
    struct cell_header header = { .born = cell->born, .used = cell->used, .due_ms = cell->due_ms, .key_length = cell->key_length,
                                  .key_more = cell->key_more, .rows_count = cell->rows_count };
    bytes_buffer_append(out, &header, sizeof header);
    bytes_buffer_append(out, cell_key(store, cell).data, cell->key_length + cell->key_more);
    write_record(store->form.head, cell->head, cell->head + store->form.head.values, out);
    for (uint32_t i = 0; i < cell->rows_count; i++) write_record(store->form.row, cell_row(store, cell, i), cell_row_bytes(store, cell, i), out);
}
struct cell **store_by_age(const struct store *store)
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
    uint64_t numbers[2] = { store->turn, count };
    bytes_buffer_append(out, numbers, sizeof numbers);
    for (uint32_t i = 0; i < count; i++) write_cell(store, cells[i], out);
}
void store_write(const struct store *store, struct bytes_buffer *out)
{
    struct cell **cells = store_by_age(store);
    store_write_cells(store, cells, store->count, out);
    free(cells);
}
static bool read_record(struct store *store, struct store_record form, struct held *values, void *bytes, struct bytes *in)
{
    for (uint32_t i = 0; i < form.values; i++)
        if (!held_read(&store->pool, &values[i], in)) return false;
    return bytes_take(in, bytes, form.bytes);
}
static bool read_cell(struct store *store, struct bytes *in, uint64_t turns_before)
{
    struct cell_header header;
    struct bytes name;
    if (!bytes_take(in, &header, sizeof header) || !bytes_cut(in, (size_t)header.key_length + header.key_more, &name)) return false;
    if (header.key_more > UINT16_MAX || (header.rows_count > 0 && store->row_bytes == 0)) return false;
    struct key key = { .data = (const char *)name.data, .length = header.key_length, .more = header.key_more };
    uint64_t number = turns_before + header.born - 1;
    if (store->form.is_numbered && turns_before > 0) key = (struct key){ .data = (const char *)&number, .length = sizeof number };
    if (store_find(store, key) != NULL || store->count == store->form.cells_max) return false;
    struct cell *cell = store_make(store, key);
    cell->born = turns_before + header.born;
    cell->used = turns_before + header.used;
    if (header.due_ms != STORE_NEVER) cell_set_due(store, cell, header.due_ms);
    if (!read_record(store, store->form.head, cell->head, cell_bytes(store, cell), in)) return false;
    for (uint32_t i = 0; i < header.rows_count; i++) {
        struct held *row = cell_push(store, cell);
        if (!read_record(store, store->form.row, row, cell_row_bytes(store, cell, i), in)) return false;
    }
    return true;
}
int store_read(struct store *store, struct bytes *in)
{
    uint64_t numbers[2], turns_before = store->turn;
    if (!bytes_take(in, numbers, sizeof numbers)) return ERR_CORRUPT;
    for (uint64_t i = 0; i < numbers[1]; i++)
        if (!read_cell(store, in, turns_before)) return ERR_CORRUPT;
    store->turn = turns_before + numbers[0];
    return 0;
}
