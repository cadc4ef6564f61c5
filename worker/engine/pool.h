/* Memory of what operators remember: pieces of a few sizes, used again without asking the system; what is free beyond a part of what is in use is
 * given back. Where windows of many devices end together and begin again, what was given back is soon asked for again: so much stays then, for as long as
 * it is used from one pool_review to the next. */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#define POOL_SIZES 113u                  /* of pieces up to 64 KiB; larger ones are the system's */

struct pool_size {
    void *free;                          /* each piece begins with the next one */
    uint32_t given;                      /* pieces that were given back, and not asked for again */
};
struct pool {                            /* zeroed is empty */
    struct pool_size *sizes;             /* POOL_SIZES; NULL before the first piece: most operators never want one */
    uint32_t hand;                       /* the size that is next to give a piece back */
    size_t free_bytes;
    size_t used_bytes;                   /* what operators hold */
    size_t held_bytes;                   /* the same without spare room, each copy counted: equal for equal states, so they reach a limit together */
    size_t blocks;                       /* pieces that values hold (held.h) */
    size_t most_bytes;                   /* of these, since the system got back what was free */
    size_t trimmed_bytes;                /* in use then; 0: hardly any */
    size_t spare_bytes;                  /* of the pieces that were asked for again: so many more may be free */
    size_t least_free_bytes;             /* since the last review */
    uintptr_t last_page;                 /* the highest huge page on which a piece lies */
};
/* What a piece of that size has room for. */
size_t pool_room(size_t size_bytes);
/* Not zeroed. */
void *pool_alloc(struct pool *pool, size_t size_bytes);
void pool_free(struct pool *pool, void *piece, size_t size_bytes);             /* with the size that was asked for; NULL allowed */
bool pool_has_spare(const struct pool *pool);                                  /* a review may give it back */
void pool_review(struct pool *pool);     /* if some of it was not used since the last one */
void pool_close(struct pool *pool);      /* everything was given back */
