/* Reads CSV (RFC 4180) with a header row, and converts its rows to JSON objects.
 *
 * The reader also accepts what spreadsheets and databases export: a byte order mark, a "sep=;" line, InfluxDB
 * annotations, any line ending, blank lines, repeated headers and spaces around cells. The delimiter is a comma,
 * semicolon, tab or vertical bar, whichever is most frequent in the header.
 *
 *     OWNED(csv_reader) csv = {.rest = source};
 *     int rc = csv_read_header(&csv);
 *     while (rc == 0 && (rc = csv_next(&csv)) == 0) csv_append_object(&csv, &json);
 *     if (rc == ERR_PARSE) report(csv.line, csv.error);
 */
#pragma once

#include "common/base/arena.h"
#include "common/base/err.h"
#include "common/base/text.h"

struct csv_column { /* Owned by the reader. */
    struct text name;
    struct text key; /* The name as JSON, preceded by a comma and followed by a colon. */
    bool is_omitted; /* csv_append_object leaves the column out. True for unnamed columns. The caller may set it. */
};

struct csv_cell {
    struct text text; /* Points into the source and excludes the enclosing quotes. Inner quotes are still doubled. */
    bool is_quoted;
    bool is_plain; /* Contains only printable ASCII characters, and no quote or backslash. */
};

struct csv_reader {
    /* The unread input, borrowed from the caller. To read a stream, set `has_more` and pass blocks that end with a line
     * break. After ERR_NOT_FOUND, `rest` holds any incomplete row, which must also start the next block. */
    struct text rest;
    bool has_more;
    uint64_t line; /* The line on which the last row or error starts, counted from 1. */
    char error[200]; /* The problem and its fix, after ERR_PARSE. */
    struct csv_column *columns;
    struct csv_cell *cells; /* The last row, with one cell per column. */
    uint32_t columns_count;

    /* Private. */
    uint64_t lines_read;
    char delimiter;
    struct arena arena;
};

/* Reads the column names. Returns ERR_PARSE if they are missing or invalid. With `has_more`, returns ERR_NOT_FOUND if
 * the header is still incomplete. */
MUST_CHECK int csv_read_header(struct csv_reader *reader);
/* Reads the next row into reader->cells. Returns ERR_NOT_FOUND if no complete row remains. Returns ERR_PARSE for an
 * invalid row, after which the caller may continue with the next row. */
MUST_CHECK int csv_next(struct csv_reader *reader);
/* A faster csv_next that may read only the cell of `column`, and may accept a row with the wrong number of cells. */
MUST_CHECK int csv_skim(struct csv_reader *reader, uint32_t column);
/* Returns the index of the column called `name`, or CSV_NO_COLUMN. */
#define CSV_NO_COLUMN UINT32_MAX
uint32_t csv_find_column(const struct csv_reader *reader, struct text name);
/* Appends the content of a cell, with doubled quotes decoded. */
void csv_append_text(const struct csv_cell *cell, struct text_builder *out);
/* Appends the last row as a JSON object. Each cell gets its own type, whether or not it is quoted:
 *
 * - Empty cells are omitted, as are the unquoted cells NULL, NaN and \N.
 * - true and false, in any letter case, are booleans.
 * - Decimal numbers are numbers. With semicolons as delimiters, they may have a decimal comma.
 * - All other cells are strings, including identifiers such as 007, 12e3 and integers beyond 64 bits. */
void csv_append_object(const struct csv_reader *reader, struct text_builder *out);
void csv_reader_free(struct csv_reader *reader);
