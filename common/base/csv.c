/* Splits CSV text into cells, and finds its header. */
#include "common/base/csv.h"

#include <ctype.h>
#include <inttypes.h>
#include <stdio.h>

#include "common/base/limits.h"
#include "common/base/mem.h"

#define DELIMITERS ",;\t|"
#define NAMES_SHOWN_MAX 32u
#define TITLE_ROWS_MAX 32u /* The header is searched among this many rows. */

PRINTF_LIKE(2, 3) static int fail(struct csv_reader *reader, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    vsnprintf(reader->error, sizeof reader->error, format, args);
    va_end(args);
    return ERR_PARSE;
}

/* ---- Rows ---- */
static bool is_line_break(char c)
{
    return c == '\n' || c == '\r';
}

/* Consumes the input up to and including the first line break at or after `at`. */
static inline void end_line(struct csv_reader *reader, const char *at)
{
    const char *end = reader->rest.data + reader->rest.length;
    while (at < end && !is_line_break(*at)) at++;
    if (at < end && *at++ == '\r' && at < end && *at == '\n') at++;
    reader->rest = text_slice(at, (size_t)(end - at));
    reader->lines_read++;
}

/* Returns the first byte that is `delimiter`, a quote, a backslash, a control character or not ASCII, or else `end`. */
static inline const char *find_special(const char *at, const char *end, char delimiter)
{
    for (int8_t chunk __attribute__((vector_size(16))); end - at >= 16; at += 16) {
        uint64_t halves[2]; /* Little-endian. */
        memcpy(&chunk, at, sizeof chunk);
        chunk = (chunk < ' ') | (chunk == '"') | (chunk == '\\') | (chunk == (int8_t)delimiter);
        memcpy(halves, &chunk, sizeof halves);
        if (halves[0] != 0) return at + __builtin_ctzll(halves[0]) / 8;
        if (halves[1] != 0) return at + 8 + __builtin_ctzll(halves[1]) / 8;
    }
    while (at < end && (int8_t)*at >= ' ' && *at != '"' && *at != '\\' && *at != delimiter) at++;
    return at;
}

/* Reads an unquoted cell and returns its end. */
static inline const char *read_bare(char delimiter, const char *start, const char *end, struct csv_cell *cell)
{
    const char *at = start;
    bool is_plain = true;
    for (;; at++, is_plain = false) {
        at = find_special(at, end, delimiter);
        if (at == end || *at == delimiter || is_line_break(*at)) break;
    }
    size_t length = (size_t)(at - start);
    while (length > 0 && start[length - 1] == ' ') length--;
    *cell = (struct csv_cell){.text = text_slice(start, length), .is_plain = is_plain};
    return at;
}

/* Reads a cell whose opening quote precedes `start`. Returns its end, or NULL if the closing quote is missing. */
static const char *read_quoted(const char *start, const char *end, struct csv_cell *cell, uint64_t *line_breaks)
{
    bool is_plain = true;
    for (const char *at = start; (at = find_special(at, end, '"')) < end; at++) {
        if (*at == '"' && (++at == end || *at != '"')) {
            *cell = (struct csv_cell){text_slice(start, (size_t)(at - 1 - start)), true, is_plain};
            while (at < end && *at == ' ') at++;
            return at;
        }
        *line_breaks += *at == '\n';
        is_plain = false;
    }
    return NULL;
}

/* Reads one row and stores its first `cells_max` cells. After a quoting error, reading resumes on the row's second
 * line, so that a stray quote does not swallow the rows that follow. */
static int read_row(struct csv_reader *reader, uint32_t cells_max, uint32_t *count)
{
    while (reader->rest.length > 0 && is_line_break(*reader->rest.data)) end_line(reader, reader->rest.data);
    reader->line = reader->lines_read + 1;
    if (reader->rest.length == 0) return ERR_NOT_FOUND;
    const char *at = reader->rest.data, *end = at + reader->rest.length;
    const char delimiter = reader->delimiter;
    uint64_t line_breaks = 0;
    uint32_t index = 0;
    bool is_utf8 = true;
    for (struct csv_cell surplus;; at++, index++) {
        struct csv_cell *cell = index < cells_max ? &reader->cells[index] : &surplus;
        while (at < end && *at == ' ') at++;
        bool is_quoted = at < end && *at == '"';
        at = is_quoted ? read_quoted(at + 1, end, cell, &line_breaks) : read_bare(delimiter, at, end, cell);
        if (at == NULL) break;
        if (UNLIKELY(!cell->is_plain)) is_utf8 &= text_is_utf8_without_nul(cell->text);
        if (at == end || *at != delimiter) break;
    }
    if (at == NULL && reader->has_more && reader->rest.length <= LIMIT_PAYLOAD_BYTES_MAX) return ERR_NOT_FOUND;
    if (at == NULL || (at < end && !is_line_break(*at))) {
        end_line(reader, reader->rest.data);
        return fail(reader, "cell %u has an unmatched quote; end the cell with \" and write inner quotes as \"\"",
                    index + 1);
    }
    bool is_too_long = (size_t)(at - reader->rest.data) > LIMIT_PAYLOAD_BYTES_MAX;
    reader->lines_read += line_breaks;
    end_line(reader, at);
    *count = index + 1;
    if (is_too_long) return fail(reader, "the row exceeds %u bytes; remove large cells", LIMIT_PAYLOAD_BYTES_MAX);
    return is_utf8 ? 0 : fail(reader, TEXT_ENCODING_ERROR);
}

/* Spreadsheets export unused rows as a line of delimiters. */
static bool is_blank(const struct csv_reader *reader, uint32_t count)
{
    for (uint32_t i = 0; i < count; i++)
        if (i == reader->columns_count || reader->cells[i].text.length > 0) return false;
    return true;
}

/* The header is repeated where several exports were concatenated. A single cell could be a real value. */
static bool is_header(const struct csv_reader *reader, uint32_t count)
{
    if (count != reader->columns_count || count == 1) return false;
    for (uint32_t i = 0; i < count; i++)
        if (!text_equal_short(text_without_mark(reader->cells[i].text), reader->columns[i].name)) return false;
    return true;
}

int csv_next(struct csv_reader *reader)
{
    uint32_t count = 0;
    int rc;
    do rc = read_row(reader, reader->columns_count, &count);
    while (rc == 0 && (is_blank(reader, count) || is_header(reader, count)));
    if (rc != 0 || count == reader->columns_count) return rc;
    return fail(reader, "the row has %u cell%s, but the header has %u; %s", count, count == 1 ? "" : "s",
                reader->columns_count,
                count > reader->columns_count ? "put cells that contain the delimiter in quotes"
                                              : "add a delimiter for each empty cell");
}

/* ---- Header ---- */
static void skip_preamble(struct csv_reader *reader)
{
    struct text *rest = &reader->rest;
    while (rest->length > 0 && (is_line_break(*rest->data) || text_starts_with(*rest, "sep=") ||
                                text_starts_with(*rest, "#group,") || text_starts_with(*rest, "#datatype,") ||
                                text_starts_with(*rest, "#default,") || text_starts_with(*rest, "#TYPE ")))
        end_line(reader, rest->data);
}

static void detect_delimiter(struct csv_reader *reader)
{
    size_t counts[256] = {0};
    bool is_in_quotes = false;
    for (size_t i = 0; i < reader->rest.length && (is_in_quotes || !is_line_break(reader->rest.data[i])); i++) {
        is_in_quotes ^= reader->rest.data[i] == '"';
        counts[(uint8_t)reader->rest.data[i]] += !is_in_quotes;
    }
    reader->delimiter = ',';
    for (const char *c = DELIMITERS; *c != '\0'; c++)
        if (counts[(uint8_t)*c] > counts[(uint8_t)reader->delimiter]) reader->delimiter = *c;
}

/* Returns 2 for an expected name, 1 if it is expected in lowercase, and otherwise 0. */
static uint32_t rate_name(const struct csv_reader *reader, struct text name)
{
    char lower[64];
    if (reader->expected == NULL) return 0;
    if (map_get(reader->expected, name) != NULL) return 2;
    if (name.length > sizeof lower) return 0;
    for (size_t i = 0; i < name.length; i++) lower[i] = (char)tolower((uint8_t)name.data[i]);
    return map_get(reader->expected, text_slice(lower, name.length)) != NULL;
}

/* Rates the last row as the header. An expected name counts most. Further ones do not count, because data can contain
 * the names of fields too. Unlike most titles, a header has several cells. Unlike most data, none starts with a digit.
 */
static uint32_t rate_header(const struct csv_reader *reader, uint32_t count, bool is_first)
{
    uint32_t best = 0, filled = 0;
    bool has_digit = false;
    for (uint32_t i = 0; i < count && i < LIMIT_PAYLOAD_FIELDS_MAX; i++) {
        struct text name = reader->cells[i].text;
        if (name.length == 0) continue;
        uint32_t rating = rate_name(reader, name);
        if (rating > best) best = rating;
        filled++;
        has_digit |= isdigit((uint8_t)*name.data) != 0;
    }
    return filled == 0 ? 0 : 1 + 2 * best + (filled > 1 && (is_first || !has_digit));
}

/* Moves to the first row with the highest rating. A malformed row may be the header, so data does not outrank it. */
static void skip_titles(struct csv_reader *reader)
{
    struct csv_reader probe = *reader;
    for (uint32_t i = 0, count, best = 0; i<TITLE_ROWS_MAX; i += best> 0) {
        skip_preamble(&probe);
        detect_delimiter(&probe);
        struct csv_reader before = probe;
        int rc = read_row(&probe, LIMIT_PAYLOAD_FIELDS_MAX, &count);
        uint32_t rating = rc == 0 ? rate_header(&probe, count, best == 0) : rc == ERR_PARSE ? 2 : best == 0;
        if (rating > best) *reader = before, best = rating;
        if (rc == ERR_NOT_FOUND) return;
    }
}

static int add_column(struct csv_reader *reader, const struct csv_cell *cell)
{
    OWNED(text_builder) name = {0}, key = {0};
    struct csv_column *column = &reader->columns[reader->columns_count];
    csv_append_text(cell, &name);
    column->name = arena_text(&reader->arena, text_builder_view(&name));
    column->is_omitted = name.length == 0;
    if (name.length > 0 && csv_find_column(reader, column->name) != CSV_NO_COLUMN)
        return fail(reader, "two columns are called \"%.*s\"; the first row must give each column its own name",
                    TEXT_ARGS(text_prefix(column->name, 64)));
    text_append_char(&key, ',');
    csv_append_string(cell, &key);
    text_append_format(&key, ":%*s", (int)CSV_KEY_COPY_BYTES, "");
    column->key = arena_text(&reader->arena, text_builder_view(&key));
    column->key.length -= CSV_KEY_COPY_BYTES;
    reader->columns_count++;
    return 0;
}

int csv_read_header(struct csv_reader *reader)
{
    uint32_t count = 0;
    reader->cells = mem_realloc_array(reader->cells, LIMIT_PAYLOAD_FIELDS_MAX, sizeof *reader->cells);
    skip_titles(reader);
    int rc = read_row(reader, LIMIT_PAYLOAD_FIELDS_MAX, &count);
    if (rc == ERR_NOT_FOUND && !reader->has_more)
        return fail(reader, "the file is empty; the first row must name the columns");
    if (rc != 0) return rc;
    if (count > LIMIT_PAYLOAD_FIELDS_MAX)
        return fail(reader, "the header has %u columns; export at most %u", count, LIMIT_PAYLOAD_FIELDS_MAX);
    reader->header_line = reader->line;
    reader->columns = mem_zalloc_array(count, sizeof *reader->columns);
    for (uint32_t i = 0; i < count && rc == 0; i++) rc = add_column(reader, &reader->cells[i]);
    return rc;
}

uint32_t csv_find_column(const struct csv_reader *reader, struct text name)
{
    for (uint32_t i = 0; i < reader->columns_count; i++)
        if (text_equal(reader->columns[i].name, name)) return i;
    return CSV_NO_COLUMN;
}

void csv_describe_header(const struct csv_reader *reader, struct text missing, struct text_builder *out)
{
    for (uint32_t i = 0; i < reader->columns_count; i++)
        if (text_equal_ignore_case(reader->columns[i].name, missing))
            text_append_format(out, "`%.*s` differs only in letter case, and ", TEXT_ARGS(reader->columns[i].name));
    text_append_format(out, "the header on line %" PRIu64 " is `", reader->header_line);
    for (uint32_t i = 0; i < reader->columns_count && i < NAMES_SHOWN_MAX; i++) {
        if (i > 0) text_append_char(out, reader->delimiter == '\t' ? ',' : reader->delimiter);
        text_append(out, text_prefix(reader->columns[i].name, 64));
    }
    text_append_cstr(out, reader->columns_count > NAMES_SHOWN_MAX ? "...`" : "`");
}

void csv_reader_free(struct csv_reader *reader)
{
    for (uint32_t i = 0; i < reader->columns_count; i++) map_free(&reader->columns[i].decimals);
    free(reader->columns);
    free(reader->cells);
    arena_free(&reader->arena);
}
