/* The state of a CSV table that check_table_file.c and check_table_column.c share. It lives in front.arena. */
#pragma once

#include "common/base/csv.h"
#include "common/vpl/check/check.h"

struct table_column {
    struct csv_column *csv;
    const struct table_csv *file;
    /* The first use that requires numbers or sortable text, the first that requires times, and the first argument of
     * to_int or to_float. NULL if there is none, or once it has been reported. */
    const struct expr *calculation, *time_use, *conversion;
    bool is_date; /* The cells are compared with the result of date(). */
    bool has_time_warning;
    bool has_number, has_time; /* Among the rows that check_cells() has seen. */
    struct text string; /* The first string among those rows. Its line is 0 if there is none. */
    uint64_t string_line;
};

struct table_csv {
    struct csv_reader reader;
    struct csv_position start; /* The first row. */
    /* Indexed like reader.columns. The second half has the uses of a parameter's field with the same name, which count
     * only if a function receives a row of this table. */
    struct table_column *columns;
    bool is_passed;
};

/* Returns the code for a cell, column or row that gives wrong results. It stops a deployed rule only with a new file.
 */
static inline enum code check_code_for_file(const struct checker *c)
{
    return c->front->options->has_new_files ? E095 : E136;
}
/* Reports an error if the current row of the table's typed reader has a cell that a use of its column cannot handle. */
void check_cells(struct checker *c, const struct table_decl *table);
