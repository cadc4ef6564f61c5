/* Memory that is freed all at once: per compilation, per batch of events. */
#pragma once

#include <stddef.h>

#include "common/base/text.h"

#define ARENA_ALIGNMENT 16u

struct arena_block {
    struct arena_block *next;
    size_t capacity;          /* a multiple of the alignment */
    size_t used;
    _Alignas(ARENA_ALIGNMENT) unsigned char data[];
};
struct arena {                /* zeroed is empty */
    struct arena_block *first;
    struct arena_block *current;
    size_t block_bytes;       /* size of new blocks; 0 means 8 KiB */
};

static inline size_t arena_aligned(size_t size_bytes) { return (size_bytes + ARENA_ALIGNMENT - 1) & ~(size_t)(ARENA_ALIGNMENT - 1); }
/* arena_alloc of what the current block has no room for. */
__attribute__((returns_nonnull)) void *arena_alloc_behind(struct arena *arena, size_t size_bytes);
/* Aligned to 16, not zeroed, valid until arena_reset or arena_free. */
__attribute__((returns_nonnull)) static inline void *arena_alloc(struct arena *arena, size_t size_bytes)
{
    struct arena_block *block = arena->current;
    if (block == NULL || block->capacity - block->used < size_bytes) return arena_alloc_behind(arena, size_bytes);
    void *memory = block->data + block->used;
    block->used += arena_aligned(size_bytes);
    return memory;
}
__attribute__((returns_nonnull)) void *arena_zalloc(struct arena *arena, size_t size_bytes);
/* A NUL-terminated copy. */
__attribute__((returns_nonnull)) char *arena_strndup(struct arena *arena, const char *source, size_t length_bytes);
struct text arena_text(struct arena *arena, struct text source);
/* Of all its blocks, used or not. */
size_t arena_capacity_bytes(const struct arena *arena);
/* Everything allocated becomes invalid; the blocks are kept for reuse.
 * The capacity stays below one default block plus three times the most that was allocated between two resets. */
void arena_reset(struct arena *arena);
struct arena_mark {
    struct arena_block *block;
    size_t used;
};
static inline struct arena_mark arena_mark(const struct arena *arena)
{
    return (struct arena_mark){ .block = arena->current, .used = arena->current == NULL ? 0 : arena->current->used };
}
/* What was allocated since the mark becomes invalid; its blocks are freed. */
void arena_rewind(struct arena *arena, struct arena_mark mark);
void arena_free(struct arena *arena);
