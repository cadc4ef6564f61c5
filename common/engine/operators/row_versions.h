/* The versions of a table row, ordered by the time from which they apply.
 *
 * The head of the row's cell is the newest version, and the cell's queue holds the earlier ones. Both have the same
 * layout. Pointers to versions are valid until the
 * cell changes. Use these functions only on the pipeline's thread. */
#pragma once

#include "common/engine/conversion.h"
#include "common/engine/store/string_index.h"

/* The values of a version. They are null for a deletion. For a file, ROW_FIELDS is an index into program_table.rows. */
enum { ROW_TOPIC = STRING_INDEX_VALUE, ROW_FIELDS, ROW_HAS_PARTS, ROW_VALUES };

struct row_origin {
    uint64_t source_id; /* The source that stores a message for the row's topic, or 0 if none is known. */
    /* The time of the last load that supplied the row, or 0. It is negative if an input has written the row since the
     * table became partial. In the cell with LOADED_KEY, it is 1 for a partial table. */
    int64_t load_ms;
};
struct row_version { /* The raw bytes of a version. The rows of a file have none. */
    struct row_origin origin;
    uint64_t start; /* Milliseconds since CLOCK_MS_MIN, so that a zeroed version always applies. */
    uint64_t event_number; /* The pipeline.current.number of the event that wrote the version. 0 for a load. */
    uint64_t position; /* The position of that write among the events that entered reorder buffers. */
};

static inline struct row_version *version_of(const struct retained *values)
{
    return (struct row_version *)(uintptr_t)(values + ROW_VALUES);
}
static inline int64_t version_start_ms(const struct retained *values)
{
    return CLOCK_MS_MIN + (int64_t)version_of(values)->start;
}
static inline bool version_is_deletion(const struct retained *values)
{
    return values[ROW_FIELDS].kind == VALUE_NULL;
}
/* Returns the values of a version. Index 0 is the oldest, and cell->rows_count is the newest. */
static inline struct retained *versions_get(const struct store *store, struct cell *cell, uint32_t index)
{
    return index == cell->rows_count ? cell->head : cell_row(store, cell, index);
}

void versions_layout(struct store_layout *layout);
void versions_describe(struct schema *schema);
bool versions_are_valid(const struct store *store, struct cell *cell);
/* Returns the number of versions that start at or before `time_ms`. The last of them applies at that time. */
uint32_t versions_up_to(const struct store *store, struct cell *cell, int64_t time_ms);
/* Returns the version that starts at `start_ms`. If there is none, inserts a deletion for the caller to fill in. */
struct retained *versions_put(struct store *store, struct cell *cell, int64_t start_ms);
/* Adds a copy of the newest version that starts later, at `start_ms`. Only the copy has the origin. */
void versions_repeat(struct store *store, struct cell *cell, int64_t start_ms);
/* Makes the version that starts at `start_ms` a deletion, and returns it. */
struct retained *versions_end(struct store *store, struct cell *cell, int64_t start_ms);
void versions_remove(struct store *store, struct cell *cell, uint32_t index); /* The cell must have another version. */
/* Keeps the last `count` versions that start at or before `time_ms`, and all later ones. `count` is at least 1. */
void versions_trim(struct store *store, struct cell *cell, int64_t time_ms, uint32_t count);
