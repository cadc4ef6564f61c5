/* Decides the types of CSV columns, and converts rows to JSON. See csv.h. */
#include "common/base/csv.h"

#define SERIAL_DATE_MIN 25569u /* 1970-01-01 */
#define SERIAL_DATE_MAX 73050u /* 2099-12-31 */
/* The different decimal numbers that are compared to find ids. Each column has an equal share. */
#define DECIMALS_MAX 32768u

/* ---- Numerals ---- */
enum fact { /* What a cell shows about its column. */
            HAS_TEXT = 1 << 0,
            HAS_POINT = 1 << 1, /* A number such as 65.5, which can only have a decimal point. */
            HAS_COMMA = 1 << 2,
            MAYBE_POINT = 1 << 3, /* A number such as 1.250, whose point is a decimal mark or separates thousands. */
            MAYBE_COMMA = 1 << 4,
            HAS_GROUPS =
                1 << 5, /* An integer such as 1 250 or 1.250.000, which can also be a phone number or a version. */
            GROUPS_IMPLY_POINT = 1 << 6,
            GROUPS_IMPLY_COMMA = 1 << 7,
            HAS_PADDING = 1 << 8, /* A cell such as 1.10 or 1.5E3, whose number is written differently. */
            HAS_VARYING_DIGITS = 1 << 9, /* The fractions differ in length, so no number format has padded them. */
            HAS_LONG_INTEGER =
                1 << 10, /* It exceeds 64 bits. Only this cell is a string, so that it keeps its digits. */
            HAS_TWO_SPELLINGS = 1 << 11, /* Two cells such as 1.1 and 1.10 are the same number. */
};

struct numeral {
    uint32_t facts;
    const char *mark; /* The decimal mark, or the separator of a MAYBE_ fact. NULL if there is none. */
    bool has_groups, has_exponent;
};

static inline const char *skip_digits(const char *at, const char *end)
{
    while (at < end && *at >= '0' && *at <= '9') at++;
    return at;
}

/* Returns the end of the groups of three digits that start at `at`, each after the same separator. */
static const char *skip_groups(const char *at, const char *end)
{
    static const char *const separators[] = {".", ",", " ", "'", "\u00a0", "\u202f", "\u2019"};
    for (size_t i = 0; i < ARRAY_COUNT(separators); i++) {
        const char *next = at;
        size_t length = strlen(separators[i]);
        while ((size_t)(end - next) >= length + 3 && memcmp(next, separators[i], length) == 0 &&
               skip_digits(next + length, end) == next + length + 3)
            next += length + 3;
        if (next > at) return next;
    }
    return at;
}

static inline bool is_int(const char *digits, const char *end, bool is_negative)
{
    struct text limit = is_negative ? TEXT("9223372036854775808") : TEXT("18446744073709551615");
    size_t length = (size_t)(end - digits);
    return length < limit.length || (length == limit.length && memcmp(digits, limit.data, length) <= 0);
}

/* Without a fraction or a sign, a cell such as 12e3 is more likely a hexadecimal identifier. */
static bool is_exponent(const char *at, const char *end, bool has_fraction)
{
    if ((*at != 'e' && *at != 'E') || ++at == end) return false;
    bool has_sign = *at == '+' || *at == '-';
    return (has_sign || has_fraction) && at + has_sign < end && skip_digits(at + has_sign, end) == end;
}

/* Parses a cell that is not empty. The result has the fact HAS_TEXT if it is no number with any decimal mark. */
static inline struct numeral parse_numeral(struct text cell)
{
    const struct numeral text = {.facts = HAS_TEXT};
    const char *end = cell.data + cell.length, *digits = cell.data + (*cell.data == '-');
    const char *first = skip_digits(digits, end), *at = first;
    if (at == digits || (*digits == '0' && at - digits > 1)) return text;
    if (at == end) return (struct numeral){.facts = is_int(digits, end, digits > cell.data) ? 0 : HAS_LONG_INTEGER};
    bool is_mark = *at == '.' || *at == ',';
    const char *group_end = skip_digits(at + 1, end);
    bool may_group = at - digits <= 3 && *digits != '0' && (!is_mark || group_end == at + 4);
    if (may_group && is_mark && group_end == end)
        return (struct numeral){.facts = *at == '.' ? MAYBE_POINT : MAYBE_COMMA, .mark = at};
    if (may_group && !(is_mark && (*group_end | ' ') == 'e')) at = skip_groups(at, end);
    struct numeral numeral = {.has_groups = at > first};
    if (at == end && *first == '.' && end - first == (ptrdiff_t)strlen(".168.178.101")) return text; /* An address. */
    if (at == end) {
        numeral.facts = HAS_GROUPS | (*first == ',' ? GROUPS_IMPLY_POINT : *first == '.' ? GROUPS_IMPLY_COMMA : 0);
        return numeral;
    }
    if ((*at == '.' || *at == ',') && !(numeral.has_groups && *at == *first)) {
        numeral.facts = *at == '.' ? HAS_POINT : HAS_COMMA;
        numeral.mark = at;
        at = skip_digits(at + 1, end);
        if (at == numeral.mark + 1) return text;
    }
    numeral.has_exponent = at < end;
    return at == end || (!numeral.has_groups && is_exponent(at, end, numeral.mark != NULL)) ? numeral : text;
}

/* Compares a cell with a lowercase word, ignoring letter case. */
static inline bool is_word(struct text cell, struct text word)
{
    return cell.length == word.length && (*cell.data | ' ') == *word.data && text_equal_ignore_case(cell, word);
}

static inline bool is_bool(struct text cell)
{
    return is_word(cell, TEXT("true")) || is_word(cell, TEXT("false"));
}

static inline bool is_missing(const struct csv_cell *cell)
{
    struct text text = cell->text;
    if (text.length == 0) return true;
    return !cell->is_quoted && (is_word(text, TEXT("null")) || text_is(text, "NaN") || text_is(text, "\\N"));
}

/* ---- Columns ---- */
/* Looks for signs that the decimal numbers of a column are ids. */
static void survey_fraction(const struct csv_reader *reader, struct csv_column *column, struct text cell,
                            const char *mark)
{
    struct text value = cell;
    uint32_t digits = (uint32_t)(cell.data + cell.length - mark - 1);
    while (value.data[value.length - 1] == '0') value.length--;
    if (value.data + value.length == mark + 1) return;
    if (value.length < cell.length) column->facts |= HAS_PADDING;
    if (column->fraction_digits != 0 && column->fraction_digits != digits) column->facts |= HAS_VARYING_DIGITS;
    column->fraction_digits = digits;
    if (column->decimals.count * reader->columns_count >= DECIMALS_MAX || (column->is_calculated && !column->is_key))
        return;
    uintptr_t earlier = (uintptr_t)map_put(&column->decimals, value, (void *)(uintptr_t)cell.length);
    if (earlier != 0 && earlier != cell.length) column->facts |= HAS_TWO_SPELLINGS;
}

void csv_survey_row(struct csv_reader *reader)
{
    for (uint32_t i = 0; i < reader->columns_count; i++) {
        struct csv_column *column = &reader->columns[i];
        struct text cell = reader->cells[i].text;
        if (column->is_omitted || is_missing(&reader->cells[i]) || is_bool(cell)) continue;
        struct numeral numeral = parse_numeral(cell);
        column->facts |= numeral.facts;
        if (numeral.has_exponent) column->facts |= HAS_PADDING;
        if (numeral.mark != NULL && !numeral.has_exponent) survey_fraction(reader, column, cell, numeral.mark);
        if ((numeral.facts & (MAYBE_POINT | MAYBE_COMMA)) == 0 || column->ambiguous_line > 0) continue;
        column->ambiguous = arena_text(&reader->arena, cell);
        column->ambiguous_line = reader->line;
    }
}

/* Returns the decimal mark of a column, or 0. `file_marks` are the facts HAS_POINT and HAS_COMMA of the columns without
 * text. Points in other columns prove nothing, because ids and versions have them too. */
static char decide_mark(const struct csv_column *column, char delimiter, uint32_t file_marks)
{
    uint32_t facts = column->facts, implied = column->is_calculated ? facts : 0;
    bool has_point = (facts & HAS_POINT) != 0 || (implied & GROUPS_IMPLY_POINT) != 0;
    bool has_comma = (facts & HAS_COMMA) != 0 || (implied & GROUPS_IMPLY_COMMA) != 0;
    bool prefers_point = delimiter == ',' || delimiter == '|';
    if (prefers_point && has_comma && (facts & HAS_COMMA) == 0) return has_point ? '.' : '\0';
    if (has_point || has_comma) return has_point == has_comma ? '\0' : has_point ? '.' : ',';
    if (prefers_point) return (facts & MAYBE_COMMA) == 0 && (file_marks & HAS_COMMA) == 0 ? '.' : '\0';
    bool is_comma_file = file_marks == HAS_COMMA && !column->is_key;
    return is_comma_file || (delimiter == ';' && (facts & MAYBE_POINT) == 0) ? ',' : '\0';
}

/* True if the keys of a column would lose their spelling or their identity as numbers. */
static bool has_textual_keys(const struct csv_column *column, char delimiter)
{
    uint32_t facts = column->facts;
    return column->is_ambiguous || ((facts & HAS_COMMA) != 0 && delimiter != ';') || (facts & HAS_TWO_SPELLINGS) != 0 ||
           ((facts & HAS_PADDING) != 0 && column->mark != ',' &&
            (column->is_string_key || (facts & HAS_VARYING_DIGITS) != 0));
}

void csv_decide_types(struct csv_reader *reader, enum csv_use use)
{
    uint32_t file_marks = 0;
    for (uint32_t i = 0; i < reader->columns_count; i++)
        if ((reader->columns[i].facts & HAS_TEXT) == 0)
            file_marks |= reader->columns[i].facts & (HAS_POINT | HAS_COMMA);
    for (uint32_t i = 0; i < reader->columns_count; i++) {
        struct csv_column *column = &reader->columns[i];
        if ((column->facts & (HAS_GROUPS | HAS_POINT | HAS_COMMA)) == HAS_GROUPS && !column->is_calculated)
            column->facts |= HAS_TEXT;
        else
            column->facts &= ~(uint32_t)HAS_GROUPS; /* The fact remains only where such cells are strings. */
        column->mark = decide_mark(column, reader->delimiter, file_marks);
        column->is_ambiguous = column->mark == '\0' && column->ambiguous_line > 0;
        bool is_mixed = use == CSV_TABLE && ((column->facts & HAS_TEXT) != 0 || column->is_ambiguous);
        column->is_text =
            (column->is_key && has_textual_keys(column, reader->delimiter)) ||
            (!column->is_calculated && (is_mixed || column->is_string || (column->facts & HAS_TWO_SPELLINGS) != 0));
    }
    reader->is_typed = true;
}

/* ---- Cells ---- */
/* Returns false if the cell is no number in its column. Otherwise *out describes how to write it. */
static inline bool read_number(const struct csv_reader *reader, const struct csv_column *column, struct text cell,
                               struct numeral *out)
{
    *out = parse_numeral(cell);
    if ((out->facts & (HAS_TEXT | HAS_LONG_INTEGER | (column->facts & HAS_GROUPS))) != 0 || column->is_text)
        return false;
    if ((out->facts & (column->mark == '.' ? GROUPS_IMPLY_COMMA : column->mark == ',' ? GROUPS_IMPLY_POINT : 0)) != 0)
        return false;
    if ((out->facts & (MAYBE_POINT | MAYBE_COMMA)) != 0 && column->mark != '\0') {
        if (*out->mark != column->mark) *out = (struct numeral){.has_groups = true};
        return true;
    }
    if (reader->is_typed && out->facts != MAYBE_COMMA) return true;
    return !out->has_groups && (out->mark == NULL || *out->mark == '.' || reader->delimiter == ';');
}

enum csv_kind csv_kind_of(const struct csv_reader *reader, uint32_t column)
{
    const struct csv_cell *cell = &reader->cells[column];
    if (is_missing(cell)) return CSV_MISSING;
    if (read_number(reader, &reader->columns[column], cell->text, &(struct numeral){0})) return CSV_NUMBER;
    return is_bool(cell->text) ? CSV_BOOL : CSV_STRING;
}

bool csv_is_serial_date(struct text cell)
{
    uint64_t days;
    if (cell.length < 5 || (cell.length > 5 && cell.data[5] != '.' && cell.data[5] != ',')) return false;
    return text_parse_u64(text_slice(cell.data, 5), SERIAL_DATE_MAX, &days) == 0 && days >= SERIAL_DATE_MIN;
}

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

void csv_append_string(const struct csv_cell *cell, struct text_builder *out)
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

/* Writes a number as JSON, which is not longer than the cell. Returns its end. */
static inline char *write_number(struct text cell, struct numeral numeral, char *to)
{
    if (!numeral.has_groups) {
        memcpy(to, cell.data, cell.length);
        if (numeral.mark != NULL) to[numeral.mark - cell.data] = '.';
        return to + cell.length;
    }
    for (const char *at = cell.data; at < cell.data + cell.length; at++)
        if (at == numeral.mark)
            *to++ = '.';
        else if (*at == '-' || (*at >= '0' && *at <= '9'))
            *to++ = *at;
    return to;
}

/* Writes a plain cell that is no number as a JSON value, which is at most two bytes longer. Returns its end. */
static inline char *write_word(struct text cell, char *to)
{
    if (is_bool(cell)) return stpcpy(to, cell.length == strlen("true") ? "true" : "false");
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
        struct numeral numeral;
        if (reader->columns[i].is_omitted || is_missing(cell)) continue;
        char *to = text_builder_reserve(out, key.length + cell->text.length + CSV_KEY_COPY_BYTES);
        memcpy(to, key.data, CSV_KEY_COPY_BYTES);
        if (key.length > CSV_KEY_COPY_BYTES) memcpy(to, key.data, key.length);
        to += key.length;
        bool is_number = read_number(reader, &reader->columns[i], cell->text, &numeral);
        if (is_number)
            to = write_number(cell->text, numeral, to);
        else if (cell->is_plain)
            to = write_word(cell->text, to);
        out->length = (size_t)(to - out->data);
        if (!is_number && !cell->is_plain) csv_append_string(cell, out);
    }
    if (out->length == start) text_append_char(out, '{');
    out->data[start] = '{'; /* Replaces the comma of the first key. */
    text_append_char(out, '}');
}
