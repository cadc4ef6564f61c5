/* Memory of what operators remember: pieces of a few sizes, used again without asking the system; what is free beyond a part of what is in use is
 * given back. */
#pragma once

#include <stddef.h>
#include <stdint.h>

#define POOL_SIZES 113u                  /* of pieces up to 64 KiB; larger ones are the system's */

struct pool {                            /* zeroed is empty */
    void *free[POOL_SIZES];              /* by size: each piece begins with the next one */
    uint32_t hand;                       /* the size that is next to give a piece back */
    size_t free_bytes;
    size_t used_bytes;                   /* what operators hold */
    size_t held_bytes;                   /* the same without spare room, each copy counted: equal for equal states, so they reach a limit together */
    size_t most_bytes;                   /* of these, since the system got back what was free */
    size_t trimmed_bytes;                /* in use then; 0: hardly any */
};
/* What a piece of that size has room for. */
size_t pool_room(size_t size_bytes);
/* Not zeroed. */
void *pool_alloc(struct pool *pool, size_t size_bytes);
void pool_free(struct pool *pool, void *piece, size_t size_bytes);             /* with the size that was asked for; NULL allowed */
void pool_close(struct pool *pool);      /* everything was given back */
