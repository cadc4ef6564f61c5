/* A table for the terminal: cells are collected, then printed with aligned columns. */
#pragma once

#include <stdio.h>

#include "common/base/text.h"

struct table {                               /* zeroed is empty */
    char **cells;                            /* owned, row by row */
    size_t count;
    size_t columns;
    unsigned hidden;                         /* columns that are not printed, a bit each */
};

/* Starts with the header; `header` is column names separated by "|". */
void table_open(struct table *table, const char *header);
void table_cell(struct table *table, const char *format, ...) PRINTF_LIKE(2, 3);
void table_print(const struct table *table, FILE *out);
void table_append(const struct table *table, struct text_builder *out);
size_t table_rows(const struct table *table);              /* without the header */
void table_free(struct table *table);
