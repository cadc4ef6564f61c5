/* Groups the rows of one transaction into few INSERT statements, and keeps the order of the rows in each table. */
#pragma once

#include "worker/connectors/postgres/table.h"

struct pg_inserts { /* A zeroed struct is empty. */
    struct pg_insert *items;
    uint32_t count;
    struct map latest; /* The index plus 1 of each table's last statement. */
    struct text_builder columns, key; /* Scratch space. */
};

void pg_inserts_add(struct pg_inserts *inserts, const struct pg_table *table,
                    bool skips_conflicts); /* Copies the table's current row. */
void pg_inserts_send(struct pg_inserts *inserts, struct pg_session *session); /* May be called once. */
void pg_inserts_free(struct pg_inserts *inserts);
