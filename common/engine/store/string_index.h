/* Finds the cells of a store by a string in their heads: table rows by their topic, and alarm keys by their row. The
 * index is a chained hash table over cell indexes. It is derived from the store on first use and is not part of
 * snapshots. */
#pragma once

#include "common/engine/store/store.h"

#define STRING_INDEX_VALUE 0 /* The default of string_index.value. */

struct string_index { /* A zeroed struct is an index that has not been built. */
    struct string_link *links; /* One circular list node per cell index, followed by one list head per bucket. */
    uint32_t value; /* The head value that holds the string. Cells without a string there are not indexed. */
    uint32_t capacity; /* The store's cells_capacity when the index was built. */
};

/* Call after writing a cell's string. Cells may be removed from the store without updating the index. */
void string_index_update(struct string_index *index, const struct store *store, const struct cell *cell);
/* Returns the cell with that string after `previous`, or the first one if that is NULL. Returns NULL at the end. The
 * order is not reproducible. */
struct cell *string_index_next(struct string_index *index, const struct store *store, struct text string,
                               const struct cell *previous);
/* Takes a cell that string_index_next() has returned out of the index. A rebuild can add it again. */
void string_index_remove(struct string_index *index, const struct cell *cell);
/* Takes a cell with that string out of the index and returns it, or NULL. The caller removes it from the store. */
struct cell *string_index_take(struct string_index *index, const struct store *store, struct text string);
/* Discards the index. Call this whenever cells are added to the store in any other way. */
void string_index_free(struct string_index *index);
