/* Splits CSV text into cells and converts rows to JSON. */
#include "common/base/csv.h"

#include <stdio.h>

#include "common/base/limits.h"
#include "common/base/mem.h"

#define DELIMITERS ",;\t|"
#define KEY_COPY_BYTES 16u /* Keys are padded, so that short keys can be copied with a constant size. */
#define NOT_UTF8 "the text is not UTF-8; export the file as UTF-8 or convert it with iconv"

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
    return is_utf8 ? 0 : fail(reader, NOT_UTF8);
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
        if (!text_equal_short(reader->cells[i].text, reader->columns[i].name)) return false;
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

int csv_skim(struct csv_reader *reader, uint32_t column)
{
    if (reader->rest.length == 0) return ERR_NOT_FOUND;
    const char *at = reader->rest.data, *end = at + reader->rest.length, *line_end = find_special(at, end, '"');
    if (line_end == end || !is_line_break(*line_end)) return csv_next(reader);
    for (uint32_t i = 0; i < column && at < line_end; i++) at = find_special(at, end, reader->delimiter) + 1;
    if (at >= line_end || *at == ' ' || *at == reader->delimiter) return csv_next(reader);
    (void)read_bare(reader->delimiter, at, end, &reader->cells[column]);
    end_line(reader, line_end);
    reader->line = reader->lines_read;
    return 0;
}

/* ---- Cells ---- */
void csv_append_text(const struct csv_cell *cell, struct text_builder *out)
{
    char *to = text_builder_reserve(out, cell->text.length);
    for (size_t i = 0; i < cell->text.length; i++) {
        *to++ = cell->text.data[i];
        i += cell->is_quoted && cell->text.data[i] == '"';
    }
    *to = '\0';
    out->length = (size_t)(to - out->data);
}

static void append_string(const struct csv_cell *cell, struct text_builder *out)
{
    char escape[8];
    text_append_char(out, '"');
    for (size_t i = 0; i < cell->text.length; i++) {
        unsigned char c = (unsigned char)cell->text.data[i];
        if (c < ' ' || c == '"' || c == '\\')
            text_append(out, text_escape_json(escape, c));
        else
            text_append_char(out, (char)c);
        i += cell->is_quoted && c == '"';
    }
    text_append_char(out, '"');
}

static inline const char *skip_digits(const char *at, const char *end)
{
    while (at < end && *at >= '0' && *at <= '9') at++;
    return at;
}

/* True if the non-empty `cell` is a number. Sets *point to its decimal separator, if it has one. */
static inline bool is_number(struct text cell, bool allows_comma, const char **point)
{
    const char *end = cell.data + cell.length, *digits = cell.data + (*cell.data == '-');
    const char *at = skip_digits(digits, end);
    if (at == digits || (*digits == '0' && at - digits > 1)) return false;
    if (at == end) { /* An integer beyond the range of an int stays a string, so that it keeps its digits. */
        struct text limit = digits == cell.data ? TEXT("18446744073709551615") : TEXT("9223372036854775808");
        size_t length = (size_t)(at - digits);
        return length < limit.length || (length == limit.length && memcmp(digits, limit.data, length) <= 0);
    }
    if (*at == '.' || (*at == ',' && allows_comma)) {
        *point = at;
        at = skip_digits(at + 1, end);
        if (at == *point + 1) return false;
        if (at == end) return true;
    }
    if ((*at != 'e' && *at != 'E') || ++at == end) return false;
    bool has_sign = *at == '+' || *at == '-';
    /* Without a fraction or a sign, the cell is more likely a hexadecimal identifier. */
    return (has_sign || *point != NULL) && at + has_sign < end && skip_digits(at + has_sign, end) == end;
}

/* Compares a cell with a lowercase word, ignoring letter case. */
static inline bool is_word(struct text cell, struct text word)
{
    return cell.length == word.length && (*cell.data | ' ') == *word.data && text_equal_ignore_case(cell, word);
}

static inline bool is_missing(const struct csv_cell *cell)
{
    struct text text = cell->text;
    if (text.length == 0) return true;
    return !cell->is_quoted && (is_word(text, TEXT("null")) || text_is(text, "NaN") || text_is(text, "\\N"));
}

/* Writes a plain cell as a JSON value, which is at most two bytes longer. Returns the end of the value. */
static inline char *write_plain(struct text cell, bool allows_comma, char *to)
{
    const char *point = NULL;
    if (is_number(cell, allows_comma, &point)) {
        memcpy(to, cell.data, cell.length);
        if (point != NULL) to[point - cell.data] = '.';
        return to + cell.length;
    }
    if (is_word(cell, TEXT("true"))) return stpcpy(to, "true");
    if (is_word(cell, TEXT("false"))) return stpcpy(to, "false");
    to[0] = to[cell.length + 1] = '"';
    memcpy(to + 1, cell.data, cell.length);
    return to + cell.length + 2;
}

void csv_append_object(const struct csv_reader *reader, struct text_builder *out)
{
    size_t start = out->length;
    for (uint32_t i = 0; i < reader->columns_count; i++) {
        const struct csv_cell *cell = &reader->cells[i];
        struct text key = reader->columns[i].key;
        if (reader->columns[i].is_omitted || is_missing(cell)) continue;
        char *to = text_builder_reserve(out, key.length + cell->text.length + KEY_COPY_BYTES);
        memcpy(to, key.data, KEY_COPY_BYTES);
        if (key.length > KEY_COPY_BYTES) memcpy(to, key.data, key.length);
        to += key.length;
        if (cell->is_plain) to = write_plain(cell->text, reader->delimiter == ';', to);
        out->length = (size_t)(to - out->data);
        if (!cell->is_plain) append_string(cell, out);
    }
    if (out->length == start) text_append_char(out, '{');
    out->data[start] = '{'; /* Replaces the comma of the first key. */
    text_append_char(out, '}');
}

/* ---- Header ---- */
static void skip_preamble(struct csv_reader *reader)
{
    struct text *rest = &reader->rest;
    if (text_starts_with(*rest, "\xef\xbb\xbf")) *rest = text_slice(rest->data + 3, rest->length - 3);
    while (rest->length > 0 &&
           (is_line_break(*rest->data) || text_starts_with(*rest, "sep=") || text_starts_with(*rest, "#group,") ||
            text_starts_with(*rest, "#datatype,") || text_starts_with(*rest, "#default,")))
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
    append_string(cell, &key);
    text_append_format(&key, ":%*s", (int)KEY_COPY_BYTES, "");
    column->key = arena_text(&reader->arena, text_builder_view(&key));
    column->key.length -= KEY_COPY_BYTES;
    reader->columns_count++;
    return 0;
}

int csv_read_header(struct csv_reader *reader)
{
    uint32_t count = 0;
    skip_preamble(reader);
    detect_delimiter(reader);
    reader->cells = mem_realloc_array(reader->cells, LIMIT_PAYLOAD_FIELDS_MAX, sizeof *reader->cells);
    int rc = read_row(reader, LIMIT_PAYLOAD_FIELDS_MAX, &count);
    if (rc == ERR_NOT_FOUND && !reader->has_more)
        return fail(reader, "the file is empty; the first row must name the columns");
    if (rc != 0) return rc;
    if (count > LIMIT_PAYLOAD_FIELDS_MAX)
        return fail(reader, "the header has %u columns; export at most %u", count, LIMIT_PAYLOAD_FIELDS_MAX);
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

void csv_reader_free(struct csv_reader *reader)
{
    free(reader->columns);
    free(reader->cells);
    arena_free(&reader->arena);
}
