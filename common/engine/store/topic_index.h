/* Finds the cells of a store by a string in their heads: table rows by their topic, and alarm keys by their row. The
 * index is a chained hash table over cell indexes. It is derived from the store on first use and is not part of
 * snapshots. */
#pragma once

#include "common/engine/store/store.h"

#define TOPIC_INDEX_VALUE 0 /* The default of topic_index.value. */

struct topic_index { /* A zeroed struct is an index that has not been built. */
    struct topic_link *links; /* One circular list node per cell index, followed by one list head per bucket. */
    uint32_t value; /* The head value that holds the topic. Cells without a string there are not indexed. */
    uint32_t capacity; /* The store's cells_capacity when the index was built. */
};

/* Call after writing a cell's topic. Cells may be removed from the store without updating the index. */
void topic_index_update(struct topic_index *index, const struct store *store, const struct cell *cell);
/* Returns the topic's cell after `previous`, or its first one if that is NULL. Returns NULL at the end. The order is
 * not reproducible. */
struct cell *topic_index_next(struct topic_index *index, const struct store *store, struct text topic,
                              const struct cell *previous);
/* Takes one of the topic's cells out of the index and returns it, or NULL. The caller removes it from the store. */
struct cell *topic_index_take(struct topic_index *index, const struct store *store, struct text topic);
/* Discards the index. Call this whenever cells are added to the store in any other way. */
void topic_index_free(struct topic_index *index);
