/* Converts the JSON payload of an output to a row. These functions do no I/O. */
#pragma once

#include "worker/connectors/postgres/table.h"

/* Sets the value of each column. The values borrow `payload` and `id`, which may be empty. `keys` is an empty set.
 * Returns NULL, or the reason why the payload cannot be stored. */
const char *pg_row_bind(struct pg_table *table, struct scan_keys *keys, struct text payload, struct text id);
/* Returns a timestamp column whose value appears to be in seconds instead of milliseconds, or NULL. */
const struct pg_column *pg_row_find_seconds(const struct pg_table *table);
/* Appends the values as one object for the statement of pg_table_append_insert. */
void pg_row_append(struct text_builder *out, const struct pg_table *table);
