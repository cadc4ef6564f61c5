/* The tables that a program writes on one database connection, or the query that it runs there. The connector verifies
 * them when it connects or probes, so that a mistake is reported at deployment. */
#pragma once

#include "common/base/text.h"

struct target_table {
    char *topic; /* The topic of its outputs: "table", or "table(key,key)" for an upsert. */
    char *fields; /* The fields that need a column, each followed by a line break. Empty if they are unknown. */
};

struct targets { /* Owns its strings. A zeroed struct is empty. */
    struct target_table *tables;
    uint32_t tables_count;
    char *query; /* May be NULL. */
};

void targets_add_table(struct targets *targets, struct text topic, const struct text *fields, uint32_t fields_count);
void targets_append(struct text_builder *out, const struct targets *targets); /* Appends a string for comparisons. */
struct targets targets_copy(const struct targets *targets); /* NULL yields an empty struct. */
void targets_free(struct targets *targets);
