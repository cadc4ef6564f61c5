/* Size-class allocator for operator state, and its policy for returning memory to the system. */
#include "worker/engine/pool.h"

#include "common/base/mem.h"

/* Free memory that may always be cached. Enough for a few thousand windows that close and reopen together. */
#define FREE_BYTES_MIN (1u << 20)
#define FREE_PART 4u /* In addition, 1/4 of the memory in use may be cached. */
/* Caps spare_bytes at this multiple of the peak usage. Growing rows pass through several size classes and need more
 * than the peak. The cap is needed because some key sizes may never recur. */
#define SPARE_TIMES_MAX 2u
#define LARGE_BYTES_MIN (1u << 20)
#define HEAP_PAGES 32u /* Huge pages per malloc thread heap. The thread's next heap may be at a lower address. */
#define FALLEN_BYTES_MIN (8u << 20)
#define FALLING_BYTES_MIN (32u << 10) /* Below this usage, too few pages are pinned to justify another trim. */

#define HEADER_BYTES 8u /* malloc's overhead per chunk. Size classes include it so that no padding is wasted. */

/* Size classes are 16 bytes apart up to 1 KiB. Above that, there are eight classes per doubling. */
#define STEP_BYTES 16u
#define SMALL_BYTES 1024u
#define SMALL_SIZES (SMALL_BYTES / STEP_BYTES)

/* Returns the smallest size class that fits. The result is POOL_SIZES or more if no class fits. */
static inline size_t index_of(size_t size_bytes)
{
    size_t last = size_bytes + HEADER_BYTES - 1;
    if (last < SMALL_BYTES) return last / STEP_BYTES + 1;
    size_t doublings = (size_t)(__builtin_clzll(SMALL_BYTES) - __builtin_clzll(last));
    return SMALL_SIZES + 8 * doublings + ((last >> doublings) - SMALL_BYTES) / (SMALL_BYTES / 8) + 1;
}
static inline size_t room_at(size_t index)
{
    if (index <= SMALL_SIZES) return index * STEP_BYTES - HEADER_BYTES;
    size_t steps = index - SMALL_SIZES;
    return ((SMALL_BYTES + steps % 8 * (SMALL_BYTES / 8)) << steps / 8) - HEADER_BYTES;
}
size_t pool_room(size_t size_bytes)
{
    size_t index = index_of(size_bytes);
    return index < POOL_SIZES ? room_at(index) : size_bytes;
}

/* Converts the previous region to a huge page once the heap has filled it and grown past it. With small pages, a large
 * state causes a TLB miss on each event, and fork() blocks for longer while it copies the page tables. */
static void note_page(struct pool *pool, uintptr_t page)
{
    if (page == pool->last_page + 1 && pool->used_bytes > LARGE_BYTES_MIN) mem_make_huge_page(pool->last_page);
    if (page > pool->last_page || page + HEAP_PAGES <= pool->last_page) pool->last_page = page;
}
__attribute__((noinline)) static void *new_piece(struct pool *pool, size_t size_bytes)
{
    void *piece = mem_alloc(size_bytes);
    note_page(pool, (uintptr_t)piece / MEM_HUGE_PAGE_BYTES);
    return piece;
}
__attribute__((noinline)) static void *ask_system(struct pool *pool, size_t index)
{
    size_t size_bytes = room_at(index), again = pool->sizes[index].given > 0 ? size_bytes : 0;
    pool->sizes[index].given -= again > 0;
    if (pool->spare_bytes < SPARE_TIMES_MAX * pool->most_bytes) pool->spare_bytes += again;
    /* Account for the allocation as if a free list had served it. */
    pool->least_free_bytes -= size_bytes < pool->least_free_bytes ? size_bytes : pool->least_free_bytes;
    return new_piece(pool, size_bytes);
}
void *pool_alloc(struct pool *pool, size_t size_bytes)
{
    size_t index = index_of(size_bytes), size = pool_room(size_bytes);
    if (UNLIKELY(pool->sizes == NULL)) pool->sizes = mem_zalloc_array(POOL_SIZES, sizeof *pool->sizes);
    void **first = index < POOL_SIZES ? &pool->sizes[index].free : NULL;
    pool->used_bytes += size;
    if (pool->used_bytes > pool->most_bytes) pool->most_bytes = pool->used_bytes;
    if (first == NULL) return new_piece(pool, size);
    if (*first == NULL) return ask_system(pool, index);
    void *piece = *first;
    *first = *(void **)piece;
    pool->free_bytes -= size;
    if (pool->free_bytes < pool->least_free_bytes) pool->least_free_bytes = pool->free_bytes;
    return piece;
}

static void give_back_one(struct pool *pool, size_t index)
{
    void *piece = pool->sizes[index].free;
    if (piece == NULL) return;
    pool->sizes[index].free = *(void **)piece;
    pool->free_bytes -= room_at(index);
    pool->sizes[index].given += pool->sizes[index].given < UINT32_MAX;
    free(piece);
}
static void give_back_all(struct pool *pool)
{
    for (size_t i = 0; pool->sizes != NULL && i < POOL_SIZES; i++)
        while (pool->sizes[i].free != NULL) give_back_one(pool, i);
}
/* Returns true if usage has dropped enough to trim the heap. free() alone cannot return memory below a chunk that is
 * still in use. Memory that is reused regularly (spare_bytes) counts as needed.
 *
 * Partitions expire in any order and each chunk pins its page, so most pages become free only near the end of a
 * decline. Trimming is therefore repeated while usage keeps falling. */
static bool has_fallen(const struct pool *pool)
{
    size_t wanted = pool->used_bytes + pool->spare_bytes;
    return (wanted <= pool->most_bytes / 2 && pool->most_bytes - wanted >= FALLEN_BYTES_MIN) || wanted < pool->trimmed_bytes / 4;
}
__attribute__((noinline)) static void trim(struct pool *pool)
{
    give_back_all(pool);
    mem_trim();
    pool->last_page = 0;
    pool->most_bytes = pool->used_bytes;
    pool->trimmed_bytes = pool->used_bytes < FALLING_BYTES_MIN ? 0 : pool->used_bytes;
}
static size_t usual_free_bytes(const struct pool *pool) { return FREE_BYTES_MIN + pool->used_bytes / FREE_PART; }
static bool has_too_much(const struct pool *pool) { return pool->free_bytes > usual_free_bytes(pool) + pool->spare_bytes; }
static void keep(struct pool *pool, void *piece, size_t index)
{
    *(void **)piece = pool->sizes[index].free;
    pool->sizes[index].free = piece;
    pool->free_bytes += room_at(index);
    if (!has_too_much(pool)) return;
    /* Shrink all size classes in rotation, so that unused classes do not crowd out active ones. */
    pool->hand = (pool->hand + 1) % POOL_SIZES;
    give_back_one(pool, pool->hand);
    /* Release up to two chunks, because each free also lowers the cache limit. */
    for (int i = 0; i < 2 && has_too_much(pool); i++) give_back_one(pool, index);
}
void pool_free(struct pool *pool, void *piece, size_t size_bytes)
{
    size_t index = index_of(size_bytes);
    if (piece == NULL) return;
    pool->used_bytes -= pool_room(size_bytes);
    if (index < POOL_SIZES) keep(pool, piece, index);
    else free(piece);
    if (has_fallen(pool)) trim(pool);
}

bool pool_has_spare(const struct pool *pool) { return pool->spare_bytes > 0 && pool->free_bytes > usual_free_bytes(pool); }
void pool_review(struct pool *pool)
{
    if (pool_has_spare(pool) && pool->least_free_bytes > usual_free_bytes(pool)) {
        pool->spare_bytes = 0;
        trim(pool);
    }
    pool->least_free_bytes = pool->free_bytes;
}

void pool_close(struct pool *pool)
{
    INVARIANT(pool->used_bytes == 0 && pool->held_bytes == 0 && pool->blocks == 0);
    give_back_all(pool);
    free(pool->sizes);
    pool->sizes = NULL;
}
