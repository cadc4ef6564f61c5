/* Describes a target table and builds its INSERT statements. All identifiers in them come from the server's catalog. */
#pragma once

#include "common/base/map.h"
#include "common/base/zone.h"
#include "common/json/scan.h"
#include "worker/connectors/postgres/session.h"

#define PG_ID_COLUMN "perun_id" /* Receives the output's identity. */

/* For an array column, the conversion applies to the elements. */
enum pg_conversion { PG_AS_IS, PG_NUMBER, PG_TIMESTAMP, PG_INTERVAL, PG_BYTES };

struct pg_column {
    char *name;
    char *identifier, *type; /* As SQL. */
    char *denied_sequence; /* A sequence that the default needs and the user may not use, or empty. */
    enum pg_conversion conversion;
    bool is_date; /* A PG_TIMESTAMP column that stores only dates. */
    bool is_zoneless; /* A PG_TIMESTAMP column without a time zone, which includes dates. */
    bool is_not_null, has_default, is_key;
    struct scan_value value; /* The value in the current row, or SCAN_MISSING. */
};

struct pg_table {
    char *identifier; /* As SQL. */
    char *version; /* Changes whenever a column is added, altered or dropped. */
    struct pg_column *columns; /* Only those that the user may write. */
    uint32_t columns_count;
    struct map by_name;
    struct pg_column *time; /* Receives the event's time. May be NULL. */
    const struct zone *zone; /* The zone of the current row's dates. NULL means UTC. */
    bool has_local_days; /* The current row is the result of whole days in that zone. */
    bool is_upsert;
};

struct pg_tables { /* A cache of descriptions. A zeroed struct is empty. */
    struct map by_topic;
};

/* Returns NULL after a failure. The result is valid until pg_tables_verify or pg_tables_free. */
struct pg_table *pg_tables_get(struct pg_tables *tables, struct pg_session *session, const char *topic);
/* Empties the cache, and checks without writing that the database accepts the session's targets. */
bool pg_tables_verify(struct pg_tables *tables, struct pg_session *session);
void pg_tables_free(struct pg_tables *tables);

/* Queues a statement that fails the transaction if the description is outdated. Send it after the inserts, whose locks
 * prevent a later change. pg_table_has_changed recognizes that failure. */
void pg_table_send_guard(const struct pg_table *table, struct pg_session *session);
bool pg_table_has_changed(const struct pg_session *session);
/* Fails if row-level security allows no row at all. */
bool pg_table_check_policies(const struct pg_table *table, struct pg_session *session);
/* Makes the server parse `rows` as for pg_table_append_insert, without storing them. */
bool pg_table_parse(const struct pg_table *table, struct pg_session *session, const char *rows);

/* Finds a column by its exact name, or else in lower case like an unquoted identifier. Returns NULL if there is none.
 */
struct pg_column *pg_table_column(const struct pg_table *table, struct text field);
/* Appends an INSERT for the columns that have a value. $1 is a JSON array of objects, keyed by column index. */
void pg_table_append_insert(struct text_builder *sql, const struct pg_table *table, bool skips_conflicts);
/* Starts a read-only transaction with the cursor `perun_rows`, which yields the rows of the session's query as JSON. */
void pg_send_query(struct pg_session *session);
