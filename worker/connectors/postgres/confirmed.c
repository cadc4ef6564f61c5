/* Positions belong to the database that confirmed them. They stay in the list while the connector uses another one. */
#include "worker/connectors/postgres/confirmed.h"

#include "common/base/limits.h"
#include "common/base/mem.h"

static void append(struct pg_confirmed *confirmed, struct pg_position position)
{
    if (confirmed->count == LIMIT_SINK_POSITIONS_MAX)
        memmove(confirmed->items, confirmed->items + 1, --confirmed->count * sizeof position);
    confirmed->items = mem_realloc_array(confirmed->items, confirmed->count + 1, sizeof position);
    confirmed->items[confirmed->count++] = position;
}

void pg_confirmed_load(struct pg_confirmed *confirmed, struct bytes saved)
{
    for (struct pg_position position; bytes_take(&saved, &position, sizeof position);) append(confirmed, position);
}

struct bytes pg_confirmed_save(const struct pg_confirmed *confirmed)
{
    return bytes_of(confirmed->items, confirmed->count * sizeof *confirmed->items);
}

void pg_confirmed_free(struct pg_confirmed *confirmed)
{
    free(confirmed->items);
}

static struct pg_position *find_position(const struct pg_confirmed *confirmed, uint64_t series)
{
    for (uint32_t i = confirmed->count; i-- > 0;)
        if (confirmed->items[i].series == series && confirmed->items[i].database == confirmed->database)
            return &confirmed->items[i];
    return NULL;
}

void pg_confirmed_set(struct pg_confirmed *confirmed, uint64_t series, uint64_t rows)
{
    struct pg_position *position = find_position(confirmed, series);
    if (position != NULL)
        position->rows = rows;
    else
        append(confirmed, (struct pg_position){series, rows, confirmed->database, confirmed->address});
}

/* ---- Comparing ---- */

static struct pg_stored find_stored(const struct pg_stored *stored, uint32_t stored_count, uint64_t series)
{
    for (uint32_t i = 0; i < stored_count; i++)
        if (stored[i].series == series) return stored[i];
    return (struct pg_stored){0};
}

/* Returns the database whose rows the current one must have. An unknown database replaces a known one if it has the
 * same address, or if it contains some of its rows, as after the restore of a dump. */
static uint64_t find_origin(const struct pg_confirmed *confirmed, const struct pg_stored *stored, uint32_t stored_count)
{
    uint64_t origin = confirmed->database;
    for (uint32_t i = 0; i < confirmed->count; i++) {
        const struct pg_position *position = &confirmed->items[i];
        if (position->database == confirmed->database) return confirmed->database;
        if (position->address == confirmed->address || find_stored(stored, stored_count, position->series).rows > 0)
            origin = position->database;
    }
    return origin;
}

uint64_t pg_confirmed_count_later(const struct pg_confirmed *confirmed, const struct pg_stored *stored,
                                  uint32_t stored_count)
{
    uint64_t later = 0;
    for (uint32_t i = stored_count; i-- > 0;) {
        const struct pg_position *position = find_position(confirmed, stored[i].series);
        if (position != NULL) return later + (stored[i].rows > position->rows ? stored[i].rows - position->rows : 0);
        later += stored[i].rows;
    }
    return 0;
}

uint64_t pg_confirmed_reconcile(struct pg_confirmed *confirmed, const struct pg_stored *stored, uint32_t stored_count)
{
    uint64_t origin = find_origin(confirmed, stored, stored_count), lost = 0;
    uint32_t retained = 0;
    for (uint32_t i = 0; i < confirmed->count; i++) {
        struct pg_position position = confirmed->items[i];
        position.address = 0;
        if (position.database == origin) {
            struct pg_stored now = find_stored(stored, stored_count, position.series);
            if (now.rows < position.rows) lost += position.rows - now.rows;
            if (now.rows == 0 || now.is_expired) continue;
            position = (struct pg_position){now.series, now.rows, confirmed->database, confirmed->address};
        }
        confirmed->items[retained++] = position;
    }
    confirmed->count = retained;
    /* The list lacks the series of a lost state, and of a commit whose response did not arrive. */
    for (uint32_t i = 0; i < stored_count && confirmed->count < LIMIT_SINK_POSITIONS_MAX; i++)
        if (stored[i].rows > 0 && !stored[i].is_expired) pg_confirmed_set(confirmed, stored[i].series, stored[i].rows);
    return lost;
}
