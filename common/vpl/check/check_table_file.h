/* The state of a CSV table that check_table_file.c and check_table_column.c share. It lives in front.arena. */
#pragma once

#include "common/base/csv.h"
#include "common/vpl/check/check.h"

struct table_column {
    struct csv_column *csv;
    /* The first use that requires numbers or sortable text, and the first that requires times. NULL if there is none,
     * or once it has been reported. */
    const struct expr *calculation, *time_use;
    bool is_date; /* The cells are compared with the result of date(). */
    bool has_time_warning;
    bool has_number; /* Among the rows that check_cells() has seen. */
    struct text string; /* The first string among those rows. Its line is 0 if there is none. */
    uint64_t string_line;
};

struct table_csv {
    struct csv_reader reader;
    struct csv_position start; /* The first row. */
    struct table_column *columns; /* Indexed like reader.columns. */
};

/* Reports E136 if the current row of the table's typed reader has a cell that a use of its column cannot handle. */
void check_cells(struct checker *c, const struct table_decl *table);
