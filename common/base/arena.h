/* Arena allocator for objects that are freed together, for example after a compilation or a batch of events. Not
 * thread-safe. Allocation failure aborts the process. */
#pragma once

#include <stddef.h>

#include "common/base/text.h"

#define ARENA_ALIGNMENT 16u

struct arena_block {
    struct arena_block *next;
    size_t capacity; /* A multiple of ARENA_ALIGNMENT. Without REUSES_MEMORY, the size of the only allocation. */
    size_t used;
    _Alignas(ARENA_ALIGNMENT) unsigned char data[];
};
struct arena { /* A zeroed struct is an empty arena. */
    struct arena_block *first;
    struct arena_block *current;
    size_t block_bytes; /* Size of new blocks. 0 selects 8 KiB. */
};

static inline size_t arena_aligned(size_t size_bytes)
{
    return (size_bytes + ARENA_ALIGNMENT - 1) & ~(size_t)(ARENA_ALIGNMENT - 1);
}
/* Slow path of arena_alloc, used when the current block has too little space. */
__attribute__((returns_nonnull)) void *arena_alloc_slow(struct arena *arena, size_t size_bytes);
/* Returns uninitialized, 16-byte aligned memory that is valid until arena_reset or arena_free. */
__attribute__((returns_nonnull)) static inline void *arena_alloc(struct arena *arena, size_t size_bytes)
{
    struct arena_block *block = arena->current;
    if (block == NULL || block->capacity - block->used < size_bytes) return arena_alloc_slow(arena, size_bytes);
    void *memory = block->data + block->used;
    block->used += arena_aligned(size_bytes);
    return memory;
}
__attribute__((returns_nonnull)) void *arena_zalloc(struct arena *arena, size_t size_bytes);
/* Returns a NUL-terminated copy of `source`. */
__attribute__((returns_nonnull)) char *arena_strndup(struct arena *arena, const char *source, size_t length_bytes);
struct text arena_text(struct arena *arena, struct text source);
/* Returns the total size of all blocks, including unused space. */
size_t arena_capacity_bytes(const struct arena *arena);
/* Invalidates all allocations and keeps the blocks for reuse. The capacity stays below one default block plus three
 * times the most that was allocated between two resets. */
void arena_reset(struct arena *arena);
struct arena_mark {
    struct arena_block *block;
    size_t used;
};
static inline struct arena_mark arena_mark(const struct arena *arena)
{
    return (struct arena_mark){.block = arena->current, .used = arena->current == NULL ? 0 : arena->current->used};
}
/* Invalidates all allocations made since `mark` and frees the blocks that follow it. */
void arena_rewind(struct arena *arena, struct arena_mark mark);
void arena_free(struct arena *arena);
