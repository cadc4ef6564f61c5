/* Allocator for operator state, with one free list per size class.
 *
 * Free memory beyond a fraction of the memory in use is returned to the system. When many windows close and reopen
 * together, that memory is soon needed again. The pool detects this and caches more memory, until pool_review() finds
 * that it went unused.
 *
 * A pool is not thread-safe. Allocation never returns NULL. */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#define POOL_SIZES 113u /* Number of size classes. Chunks above 64 KiB bypass the free lists. */

enum eviction_purpose { EVICTION_FOR_KEYS = 0, EVICTION_FOR_WATERMARK = 1, EVICTION_PURPOSES = 2 };
struct eviction_waits { /* How much the operators must grow before the next eviction. See eviction.h. */
    uint64_t bytes[EVICTION_PURPOSES];
};
struct budget { /* The state budget of a pipeline. See budget.h. */
    size_t used_bytes; /* The sum of logical_bytes over the pipeline's pools. */
    size_t limit_bytes;
    struct eviction_waits waits;
};
struct pool_size_class {
    void *free; /* Free list. The first word of each chunk points to the next chunk. */
    uint32_t released; /* Chunks that were returned to the system and not yet allocated again. */
};
struct pool { /* A zeroed pool is ready for use. */
    /* POOL_SIZES entries. Allocated on first use because most operators never need them. */
    struct pool_size_class *sizes;
    uint32_t release_cursor; /* Round-robin cursor that selects the size class to shrink. */
    size_t free_bytes;
    size_t used_bytes; /* Memory currently allocated to operators. */
    /* Size of the state without unused capacity, counting shared blocks once per reference. Equal states have equal
     * sizes, so they reach the state budget at the same point. */
    size_t logical_bytes;
    struct budget *budget; /* Borrowed. May be NULL. */
    size_t blocks; /* Number of blocks owned by retained values. */
    size_t peak_bytes; /* Maximum of used_bytes since the last trim. */
    size_t trimmed_bytes; /* used_bytes at the last trim, or 0 if that was negligible. */
    size_t spare_bytes; /* Extra free memory that the pool may cache. Grows when released chunks are needed again. */
    size_t min_free_bytes; /* Minimum of free_bytes since the last pool_review(). */
    uintptr_t last_page; /* Number of the highest huge page that contains a chunk. */
};
/* These two functions change the logical size of the state. */
static inline void pool_charge(struct pool *pool, size_t bytes)
{
    pool->logical_bytes += bytes;
    if (pool->budget != NULL) pool->budget->used_bytes += bytes;
}
static inline void pool_refund(struct pool *pool, size_t bytes)
{
    pool->logical_bytes -= bytes;
    if (pool->budget != NULL) pool->budget->used_bytes -= bytes;
}
/* Returns the usable size of a chunk allocated with `size_bytes`. */
size_t pool_usable_size(size_t size_bytes);
/* Returns uninitialized memory. */
void *pool_alloc(struct pool *pool, size_t size_bytes);
/* Frees a chunk. Pass the size that it was allocated with. Accepts NULL. */
void pool_free(struct pool *pool, void *chunk, size_t size_bytes);
/* True if the pool caches extra memory that pool_review() may release. */
bool pool_has_spare(const struct pool *pool);
/* Releases the cached memory if too much of it went unused since the last call. */
void pool_review(struct pool *pool);
void pool_close(struct pool *pool); /* Destroys the pool. All chunks must have been freed. */
