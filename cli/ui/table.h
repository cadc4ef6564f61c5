/* Collects table cells and prints them in aligned columns. Main thread only. */
#pragma once

#include <stdio.h>

#include "common/base/text.h"

struct table { /* A zeroed struct is an empty table. */
    char **cells; /* Owned strings in row-major order. */
    size_t count;
    size_t columns;
    unsigned hidden; /* Bit mask of the columns to omit. */
};

/* Initializes a table. `header` contains the column names, separated by "|". */
void table_open(struct table *table, const char *header);
/* Adds the next cell and sanitizes its text. A new row starts automatically after the last column. */
void table_cell(struct table *table, const char *format, ...) PRINTF_LIKE(2, 3);
void table_print(const struct table *table, FILE *out);
void table_append(const struct table *table, struct text_builder *out);
size_t table_rows(const struct table *table); /* Returns the number of rows, excluding the header. */
void table_free(struct table *table);
