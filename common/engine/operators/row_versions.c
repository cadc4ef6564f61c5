/* Stores the versions of a table row in a cell. See row_versions.h. */
#include "common/engine/operators/row_versions.h"

#include "common/base/clock.h"

#define COLUMN_VERSION 1u

static const struct store_record record = {.values = ROW_VALUES, .bytes = sizeof(struct row_version)};

void versions_layout(struct store_layout *layout)
{
    layout->head = layout->row = record;
}

/* A stored row that lacks these columns becomes a single version that always applies. */
void versions_describe(struct schema *schema)
{
    uint32_t offset = offsetof(struct row_version, start);
    schema_add(schema, (struct column){.id = COLUMN_VERSION, .at.bytes = offset, .size.bytes = record.bytes - offset});
    schema_add(schema, (struct column){.id = COLUMN_VERSION, .area = AREA_ROW, .size = record});
}

bool versions_are_valid(const struct store *store, struct cell *cell)
{
    for (uint32_t i = 0; i < cell->rows_count; i++)
        if (version_of(cell_row(store, cell, i))->start >= version_of(versions_get(store, cell, i + 1))->start)
            return false;
    return version_of(cell->head)->start <= (uint64_t)(CLOCK_MS_MAX - CLOCK_MS_MIN);
}

uint32_t versions_up_to(const struct store *store, struct cell *cell, int64_t time_ms)
{
    uint32_t low = 0, high = cell->rows_count;
    if (LIKELY(version_start_ms(cell->head) <= time_ms)) return high + 1;
    while (low < high) {
        uint32_t middle = low + (high - low) / 2;
        if (version_start_ms(cell_row(store, cell, middle)) <= time_ms)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

/* Moves a version into a record that holds no values, and zeroes the original. */
static struct retained *move_version(const struct store *store, struct retained *to, struct retained *from)
{
    memcpy(to, from, store->head_bytes);
    return memset(from, 0, store->head_bytes);
}

struct retained *versions_put(struct store *store, struct cell *cell, int64_t start_ms)
{
    uint32_t count = versions_up_to(store, cell, start_ms);
    struct retained *values = count == 0 ? NULL : versions_get(store, cell, count - 1);
    if (values != NULL && version_start_ms(values) == start_ms) return values;
    if (cell->rows_count == 0 && version_is_deletion(cell->head)) /* The cell is new. */
        values = cell->head;
    else if (count > cell->rows_count)
        values = move_version(store, cell_push(store, cell), cell->head);
    else
        values = cell_insert(store, cell, count);
    version_of(values)->start = (uint64_t)(start_ms - CLOCK_MS_MIN);
    return values;
}

void versions_repeat(struct store *store, struct cell *cell, int64_t start_ms)
{
    struct retained *copy = cell_push(store, cell);
    for (uint32_t i = 0; i < ROW_VALUES; i++) retained_copy(&store->pool, &copy[i], &cell->head[i]);
    *version_of(copy) = *version_of(cell->head);
    version_of(copy)->origin = (struct row_origin){0};
    version_of(cell->head)->start = (uint64_t)(start_ms - CLOCK_MS_MIN);
}

struct retained *versions_end(struct store *store, struct cell *cell, int64_t start_ms)
{
    struct retained *values = versions_put(store, cell, start_ms);
    for (uint32_t i = 0; i < ROW_VALUES; i++) retained_clear(&store->pool, &values[i]);
    version_of(values)->origin = (struct row_origin){0};
    return values;
}

static bool is_any(const void *bytes UNUSED)
{
    return true;
}
void versions_remove(struct store *store, struct cell *cell, uint32_t index)
{
    if (index == cell->rows_count) {
        retained_release_all(&store->pool, cell->head, ROW_VALUES);
        (void)move_version(store, cell->head, cell_row(store, cell, --index));
    }
    cell_filter(store, cell, index, index + 1, is_any);
}

void versions_trim(struct store *store, struct cell *cell, int64_t time_ms, uint32_t count)
{
    uint32_t past = versions_up_to(store, cell, time_ms);
    if (past > count) cell_shift(store, cell, past - count);
}
