/* Converts the JSON payload of an output to a row. These functions do no I/O. */
#pragma once

#include "common/base/clock.h"
#include "worker/connectors/postgres/table.h"

struct pg_binder { /* The memory that the current row borrows. */
    struct scan_keys *keys;
    char time[CLOCK_RFC3339_BYTES];
    struct arena arena;
    const struct zone *zone; /* The zone of the last row that had one. It belongs to `arena`. */
};
void pg_binder_init(struct pg_binder *binder);
void pg_binder_free(struct pg_binder *binder);

/* Sets the value of each column. The values borrow `binder`, `payload` and `id`. The headers (metadata.h) and the id
 * may be empty. Returns NULL, or the reason why the payload cannot be stored. */
const char *pg_row_bind(struct pg_table *table, struct pg_binder *binder, struct text payload, struct text headers,
                        struct text id);
/* Returns a timestamp column whose value appears to be in seconds instead of milliseconds, or NULL. */
const struct pg_column *pg_row_find_seconds(const struct pg_table *table);
/* Appends JSON with UTF-8 in place of its escapes above 127, which a database with the encoding SQL_ASCII refuses. */
void pg_append_json(struct text_builder *out, struct text json);
/* Appends the values as one object for the statement of pg_table_append_insert. */
void pg_row_append(struct text_builder *out, const struct pg_table *table);
