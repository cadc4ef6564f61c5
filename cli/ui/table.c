/* Formats tables with aligned columns. */
#include "cli/ui/table.h"

#include "cli/ui/screen.h"
#include "common/base/mem.h"

/* On terminals narrower than this, a table that does not fit is printed with one cell per line. */
#define NARROW_COLUMNS 80u

static void add_cell(struct table *table, char *cell)
{
    table->cells = mem_realloc_array(table->cells, table->count + 1, sizeof *table->cells);
    table->cells[table->count++] = cell;
}

void table_open(struct table *table, const char *header)
{
    struct text rest = text_of(header), name;
    *table = (struct table){0};
    for (bool more = true; more; table->columns++) {
        more = text_cut(rest, '|', &name, &rest);
        add_cell(table, mem_strndup(name.data, name.length));
    }
}

void table_cell(struct table *table, const char *format, ...)
{
    struct text_builder cell = {0};
    va_list args;
    va_start(args, format);
    text_append_format_list(&cell, format, args);
    va_end(args);
    screen_sanitize(&cell);
    add_cell(table, text_builder_take(&cell));
}

static size_t cell_width(const char *cell)
{
    return screen_width(text_of(cell));
}

size_t table_rows(const struct table *table)
{
    return table->count == 0 ? 0 : table->count / table->columns - 1;
}

static size_t last_shown(const struct table *table)
{
    size_t column = table->columns - 1;
    while (column > 0 && (table->hidden >> column & 1) != 0) column--;
    return column;
}

void table_append(const struct table *table, struct text_builder *out)
{
    size_t cells = (table_rows(table) + 1) * table->columns;
    size_t last = last_shown(table), *widths = mem_zalloc_array(table->columns, sizeof *widths);
    for (size_t i = 0; i < cells; i++) {
        size_t width = cell_width(table->cells[i]);
        if (width > widths[i % table->columns]) widths[i % table->columns] = width;
    }
    for (size_t i = 0; i < cells; i++) {
        size_t column = i % table->columns;
        bool is_hidden = (table->hidden >> column & 1) != 0;
        if (!is_hidden) text_append_cstr(out, table->cells[i]);
        size_t padding = column == last || is_hidden ? 0 : widths[column] - cell_width(table->cells[i]) + 2;
        for (size_t n = 0; n < padding; n++) text_append_char(out, ' ');
        if (column + 1 == table->columns) text_append_char(out, '\n');
    }
    free(widths);
}

static bool fits(struct text rows, size_t columns)
{
    struct text line;
    size_t width = 0;
    while (rows.length > 0 && width <= columns) {
        (void)text_cut(rows, '\n', &line, &rows);
        (void)screen_fit(line, SIZE_MAX, &width);
    }
    return width <= columns;
}

/* Appends each cell on its own line, prefixed with its column name. */
static void append_as_lines(const struct table *table, struct text_builder *out)
{
    size_t widest = 0;
    for (size_t i = 0; i < table->columns; i++)
        if (cell_width(table->cells[i]) > widest) widest = cell_width(table->cells[i]);
    for (size_t i = table->columns; i < table->count; i++) {
        size_t column = i % table->columns;
        if (column == 0 && i > table->columns) text_append_char(out, '\n');
        struct text name = text_trim(text_of(table->cells[column])), cell = text_trim(text_of(table->cells[i]));
        if ((table->hidden >> column & 1) == 0)
            text_append_format(out, "%-*.*s  %.*s\n", (int)widest, TEXT_ARGS(name), TEXT_ARGS(cell));
    }
}

void table_print(const struct table *table, FILE *out)
{
    size_t rows, columns;
    OWNED(text_builder) text = {0};
    table_append(table, &text);
    screen_size(&rows, &columns);
    if (screen_is_terminal(out) && columns < NARROW_COLUMNS && table_rows(table) > 0 &&
        !fits(text_builder_view(&text), columns)) {
        text_builder_clear(&text);
        append_as_lines(table, &text);
    }
    fputs(text_builder_cstr(&text), out);
}

void table_free(struct table *table)
{
    for (size_t i = 0; i < table->count; i++) free(table->cells[i]);
    free(table->cells);
    *table = (struct table){0};
}
