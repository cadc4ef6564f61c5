/* The number of rows that a database has confirmed for each series of outputs. The list is part of the pipeline's
 * state. Comparing it with `perun_progress` reveals the rows that the database has lost since. This module does no
 * I/O. */
#pragma once

#include "common/base/bytes.h"

struct pg_position {
    uint64_t series, rows;
    /* Identifies the database. It stays the same in a failover and in a restore of the data directory. */
    uint64_t database;
    uint64_t address; /* A hash of the connector's address and user, or 0 if the connector has moved on. */
};

struct pg_confirmed { /* A zeroed struct is empty. */
    struct pg_position *items; /* Oldest first. At most LIMIT_SINK_POSITIONS_MAX. */
    uint32_t count;
    uint64_t database, address; /* These describe the current connection. */
};

struct pg_stored { /* A row of `perun_progress`. */
    uint64_t series, rows;
    bool is_expired; /* The series was superseded so long ago that its row may be deleted. */
};

void pg_confirmed_load(struct pg_confirmed *confirmed, struct bytes saved); /* Accepts several saved lists in a row. */
struct bytes pg_confirmed_save(const struct pg_confirmed *confirmed); /* Valid until the list changes. */
void pg_confirmed_free(struct pg_confirmed *confirmed);

/* Records that the current database has stored `rows` rows of the series in total. */
void pg_confirmed_set(struct pg_confirmed *confirmed, uint64_t series, uint64_t rows);
/* Returns the number of rows that the database has stored after the last position in the list, or 0 if the list has
 * none for this database. `stored` is in the order of the last update. */
uint64_t pg_confirmed_count_later(const struct pg_confirmed *confirmed, const struct pg_stored *stored,
                                  uint32_t stored_count);
/* Updates the list to what the current database has stored. Returns the number of confirmed rows that it lacks. */
uint64_t pg_confirmed_reconcile(struct pg_confirmed *confirmed, const struct pg_stored *stored, uint32_t stored_count);
