/* Reads CSV (RFC 4180) with a header row, and converts its rows to JSON objects.
 *
 * The reader also accepts what spreadsheets and databases export: titles above the header, a "sep=;" or "#TYPE" line,
 * InfluxDB annotations, any line ending, blank lines, repeated headers and spaces around cells. The delimiter is a
 * comma, semicolon, tab or vertical bar, whichever is most frequent in the header.
 *
 * A column is typed as a whole, so the rows are read twice:
 *
 *     OWNED(csv_reader) csv = {.rest = source};
 *     int rc = csv_read_header(&csv);
 *     struct csv_position start = csv_position(&csv);
 *     while (rc == 0 && (rc = csv_next(&csv)) == 0) csv_survey_row(&csv);
 *     if (rc == ERR_PARSE) report(csv.line, csv.error);
 *     csv_decide_types(&csv, CSV_TABLE);
 *     for (csv_rewind(&csv, start); csv_next(&csv) == 0;) csv_append_object(&csv, &json);
 */
#pragma once

#include "common/base/arena.h"
#include "common/base/err.h"
#include "common/base/map.h"
#include "common/base/text.h"

#define CSV_KEY_COPY_BYTES 16u /* Keys are padded, so that short keys can be copied with a constant size. */

struct csv_column { /* Owned by the reader. */
    struct text name;
    struct text key; /* The name as JSON, preceded by a comma and followed by a colon. */
    bool is_omitted; /* csv_append_object leaves the column out. True for unnamed columns. The caller may set it. */
    /* The caller sets what it knows about the use of the column, before csv_decide_types. */
    bool is_calculated; /* The values are used as numbers. */
    bool is_string; /* The values are passed to a function for strings. */
    bool is_key;
    bool is_string_key; /* A key that is compared with strings, such as the levels of a topic. */
    /* The results of csv_decide_types. */
    bool is_text; /* Numbers are strings. */
    char mark; /* The decimal mark, or 0 if the cells do not determine it. */
    bool is_ambiguous; /* The mark is unknown, and the value of a cell such as 1.250 depends on it. */
    struct text ambiguous; /* The first such cell. */
    uint64_t ambiguous_line;

    /* Private. */
    uint32_t facts; /* A set of enum fact in csv_types.c. */
    uint32_t fraction_digits; /* Of the latest decimal number. */
    struct map decimals; /* Maps decimal numbers without their trailing zeros to the length that they had. */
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
    /* The set of names that the caller will read, or NULL. They identify the header below a title. Borrowed. */
    const struct map *expected;
    uint64_t line; /* The line on which the last row or error starts, counted from 1. */
    char error[200]; /* The problem and its fix, after ERR_PARSE. */
    struct csv_column *columns;
    struct csv_cell *cells; /* The last row, with one cell per column. */
    uint32_t columns_count;

    /* Private. */
    uint64_t lines_read, header_line;
    char delimiter;
    bool is_typed; /* csv_decide_types has been called. */
    struct arena arena;
};

/* Reads the column names. Returns ERR_PARSE if they are missing or invalid. With `has_more`, returns ERR_NOT_FOUND if
 * the header is still incomplete. */
MUST_CHECK int csv_read_header(struct csv_reader *reader);
/* Reads the next row into reader->cells. Returns ERR_NOT_FOUND if no complete row remains. Returns ERR_PARSE for an
 * invalid row, after which the caller may continue with the next row. */
MUST_CHECK int csv_next(struct csv_reader *reader);
/* Returns the index of the column called `name`, or CSV_NO_COLUMN. */
#define CSV_NO_COLUMN UINT32_MAX
uint32_t csv_find_column(const struct csv_reader *reader, struct text name);
/* Appends a clause for the error about a `missing` column. It shows the header and any name in another letter case. */
void csv_describe_header(const struct csv_reader *reader, struct text missing, struct text_builder *out);
void csv_reader_free(struct csv_reader *reader);

struct csv_position {
    struct text rest;
    uint64_t lines_read;
};
static inline struct csv_position csv_position(const struct csv_reader *reader)
{
    return (struct csv_position){reader->rest, reader->lines_read};
}
static inline void csv_rewind(struct csv_reader *reader, struct csv_position position)
{
    reader->rest = position.rest;
    reader->lines_read = position.lines_read;
}

/* ---- Types (csv_types.c) ---- */
void csv_survey_row(struct csv_reader *reader); /* Records what the last row shows about the types of its columns. */
/* In a table, a column that has text or ambiguous numbers is text, unless it is calculated with. Events keep their
 * numbers beside text, because devices report states such as "unavailable" in the same field. */
enum csv_use { CSV_TABLE, CSV_EVENTS };
void csv_decide_types(struct csv_reader *reader, enum csv_use use); /* May be repeated after further rows. */

enum csv_kind { CSV_MISSING, CSV_BOOL, CSV_NUMBER, CSV_STRING };
/* Returns the type of a cell of the last row, whether or not it is quoted:
 *
 * - Empty cells are missing, as are the unquoted cells NULL, NaN and \N.
 * - true and false, in any letter case, are booleans.
 * - Decimal numbers are numbers, unless the column is text. They may have a decimal comma and groups of three digits.
 * - All other cells are strings, including identifiers such as 007, 12e3 and integers beyond 64 bits.
 *
 * Before csv_decide_types, each cell is typed alone. It then has no groups, and a decimal comma requires semicolons. */
enum csv_kind csv_kind_of(const struct csv_reader *reader, uint32_t column);
/* True for a number such as 46086.25, with which a spreadsheet counts the days of the years 1970 to 2099. */
bool csv_is_serial_date(struct text cell);
/* Appends the content of a cell, with doubled quotes decoded. */
void csv_append_text(const struct csv_cell *cell, struct text_builder *out);
void csv_append_string(const struct csv_cell *cell, struct text_builder *out); /* Appends a cell as a JSON string. */
void csv_append_object(const struct csv_reader *reader, struct text_builder *out); /* Omits the missing cells. */
