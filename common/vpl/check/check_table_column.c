/* Follows the columns of CSV tables through a program, and refuses cells that would give wrong results there. */
#include <ctype.h>
#include <stdio.h>

#include "common/base/clock.h"
#include "common/vpl/check/check_table_file.h"

#define CELL_BYTES_SHOWN 40u
#define NUMBER_FIX "write a number without a unit, or leave the cell empty"
#define TIME_FIX "format the column as YYYY-MM-DD, or read text with `parse_time(x, \"%d.%m.%Y\")`"

/* ---- The origins of values ---- */
static struct table_column *find_column(const struct table_decl *table, struct text name)
{
    bool is_read = table != NULL && table->csv != NULL && !table->has_error;
    uint32_t index = is_read ? csv_find_column(&table->csv->reader, name) : CSV_NO_COLUMN;
    return index == CSV_NO_COLUMN ? NULL : &table->csv->columns[index];
}

bool check_is_row(const struct scope *scope, const struct expr *expr)
{
    if (expr->kind != EXPR_NAME || expr->resolved != RESOLVED_LOCAL) return expr->resolved == RESOLVED_LOOKED_UP;
    return check_find_local(scope, expr->name)->row_of != NULL;
}

static bool is_certain(const struct table_column *column)
{
    return column->file->is_passed || column < column->file->columns + column->file->reader.columns_count;
}

static bool is_builtin_call(const struct expr *expr, enum builtin builtin)
{
    return expr->kind == EXPR_CALL && !expr->is_given && expr->builtin == builtin;
}

static bool is_conversion(const struct expr *expr)
{
    return is_builtin_call(expr, BUILTIN_TO_FLOAT) || is_builtin_call(expr, BUILTIN_TO_INT);
}

static struct table_column *column_of_field(const struct checker *c, const struct scope *scope, struct text name)
{
    bool may_be_built = !check_is_original(c, scope) || scope->has_built_input || scope->parts.count > 0;
    return may_be_built ? map_get(&c->column_fields, name) : NULL;
}

/* A parameter may be the row of any table. */
static struct table_column *column_of_access(const struct checker *c, const struct scope *scope,
                                             const struct expr *access)
{
    const struct expr *first = access->operands.items[0];
    const struct suffix *last = &access->suffixes.items[access->suffixes.count - 1];
    bool is_quoted =
        last->kind == SUFFIX_INDEX && last->from->kind == EXPR_LITERAL && last->from->literal.kind == CONSTANT_STRING;
    if (first->kind != EXPR_NAME || (last->kind != SUFFIX_MEMBER && !is_quoted)) return NULL;
    struct text name = is_quoted ? last->from->literal.string : last->name.text;
    if (first->resolved == RESOLVED_LOOKED_UP) return find_column(map_get(&c->tables, first->name), name);
    if (access->suffixes.count > 1) return NULL;
    if (first->resolved != RESOLVED_LOCAL) return column_of_field(c, scope, name);
    const struct table_decl *table = check_find_local(scope, first->name)->row_of;
    if (table != NULL) return find_column(table, name);
    for (uint32_t i = 0; i < c->ast->tables.count; i++) {
        struct table_column *column = find_column(c->ast->tables.items[i], name);
        if (column != NULL) return column + column->file->reader.columns_count;
    }
    return NULL;
}

/* True if the result of `expr` is one of its operands. */
static bool picks_operand(const struct expr *expr)
{
    if (expr->kind == EXPR_CHAIN) return expr->links.items[0].opcode == OP_COALESCE;
    if (expr->kind != EXPR_CALL) return expr->kind == EXPR_IF;
    if (builtin_has(expr->builtin, FN_DEFAULTS | FN_HISTORY)) return true;
    return expr->is_given && (expr->index == AGGREGATE_FIRST || expr->index == AGGREGATE_LAST);
}

/* Returns the initializer of a local variable, and otherwise `expr`. */
static const struct expr *definition_of(const struct scope *scope, const struct expr *expr)
{
    bool is_local = expr->kind == EXPR_NAME && expr->resolved == RESOLVED_LOCAL;
    const struct expr *value = is_local ? check_find_local(scope, expr->name)->value : NULL;
    return value != NULL ? value : expr;
}

static struct table_column *column_of(const struct checker *c, const struct scope *scope, const struct expr *expr)
{
    if (expr->kind == EXPR_ACCESS) return column_of_access(c, scope, expr);
    if (definition_of(scope, expr) != expr) return definition_of(scope, expr)->column;
    if (expr->kind == EXPR_NAME && expr->resolved == RESOLVED_FIELD) return column_of_field(c, scope, expr->name);
    bool is_converted = is_conversion(expr) && scope->optional != expr; /* With `??`, the rule handles text. */
    if (!picks_operand(expr) && !is_converted && expr->resolved != RESOLVED_EARLIER_ITEM) return NULL;
    for (uint32_t i = expr->kind == EXPR_IF; i < expr->operands.count; i++)
        if (expr->operands.items[i]->column != NULL) return expr->operands.items[i]->column;
    return NULL;
}

/* ---- The uses of values ---- */
/* True if a call requires a number as argument `index`, although check_numeric_use() has not marked it. */
static bool calculates(const struct checker *c, const struct expr *call, uint32_t index)
{
    const struct fn_decl *function = map_get(&c->functions, call->name);
    for (uint32_t i = 0; function != NULL && i < function->param_reads.count; i++)
        if (function->param_reads.items[i]->index == index && function->param_reads.items[i]->is_numeric) return true;
    if (function != NULL) return false;
    if (!call->is_given || builtin_has(call->builtin, FN_HISTORY)) return false;
    return (aggregate_infos[call->index].value_types & ARG_NUMBER) != 0 && index == (call->index == AGGREGATE_TOP);
}

/* True if `expr` requires a time as operand `index`. */
static bool reads_time(const struct scope *scope, const struct expr *expr, uint32_t index)
{
    if (expr->kind == EXPR_CHAIN)
        return expr->links.items[0].opcode >= OP_EQUAL && expr->links.items[0].opcode <= OP_GREATER_EQUAL &&
               is_builtin_call(definition_of(scope, expr->operands.items[1 - index]), BUILTIN_DATE);
    return index == 0 && (is_builtin_call(expr, BUILTIN_TIMESTAMP) || is_builtin_call(expr, BUILTIN_HOUR) ||
                          is_builtin_call(expr, BUILTIN_WEEKDAY) || is_builtin_call(expr, BUILTIN_DATE) ||
                          is_builtin_call(expr, BUILTIN_FORMAT_TIME));
}

static void trace_operand(struct checker *c, const struct scope *scope, const struct expr *expr, uint32_t index)
{
    struct expr *operand = expr->operands.items[index];
    struct table_column *column = operand->column;
    bool is_call = expr->kind == EXPR_CALL;
    operand->is_calculated |= is_call && calculates(c, expr, index);
    if (is_call && expr->builtin == BUILTIN_COUNT && check_is_row(scope, operand)) {
        const struct table_decl *table = operand->resolved == RESOLVED_LOCAL
                                             ? check_find_local(scope, operand->name)->row_of
                                             : map_get(&c->tables, operand->name);
        if (table != NULL && table->csv != NULL) table->csv->is_passed = true;
    }
    if (is_conversion(expr) && operand->kind == EXPR_NAME) PUSH(c->front, &c->ast->calculated_fields, operand->name);
    if (column == NULL) return;
    if (is_conversion(expr) && column->conversion == NULL) column->conversion = operand;
    if (is_call && !expr->is_given && index == 0 && is_certain(column) && expr->builtin != BUILTIN_COUNT)
        column->csv->is_string |= builtin_infos[expr->builtin].params[0] == ARG_STRING;
    if (!reads_time(scope, expr, index)) return;
    if (column->time_use == NULL) column->time_use = operand;
    column->is_date |= !is_call;
}

/* An event without a known shape can have any field, so only a name in another letter case is suspicious. */
static void check_letter_case(struct checker *c, const struct table_decl *table, const struct expr *name)
{
    for (uint32_t i = 0; table->csv != NULL && i < table->csv->reader.columns_count; i++)
        if (text_equal_ignore_case(table->csv->reader.columns[i].name, name->name))
            report(c->front, W035, name->at, "use the column's spelling, unless the message has this field",
                   "table file `%.*s` has no column `%.*s`%s", TEXT_ARGS(table->path.text), TEXT_ARGS(name->name),
                   check_describe_header(c, table, name->name));
}

void check_trace_column(struct checker *c, const struct scope *scope, struct expr *expr)
{
    expr->column = column_of(c, scope, expr);
    if (expr->column != NULL || expr->kind == EXPR_NAME || expr->kind == EXPR_ACCESS) PUSH(c->front, &c->reads, expr);
    for (uint32_t i = 0; i < expr->operands.count; i++) trace_operand(c, scope, expr, i);
    if (scope->unnested != NULL && scope->shape == NULL && expr->kind == EXPR_NAME &&
        expr->resolved == RESOLVED_FIELD && find_column(scope->unnested, expr->name) == NULL)
        check_letter_case(c, scope->unnested, expr);
}

void check_name_use(struct table_column *column, bool is_string)
{
    if (column == NULL) return;
    column->csv->is_key = true;
    column->csv->is_string_key |= is_string;
}

void check_key_column_use(const struct table_decl *table, struct text name, bool is_string)
{
    check_name_use(find_column(table, name), is_string);
}

void check_add_columns(struct checker *c, struct scope *scope, const struct table_decl *table)
{
    const struct event_shape *parts[] = {scope->shape, table->shape};
    struct event_shape *shape = parts[0] == NULL || parts[1] == NULL ? NULL : shape_new(c, table->name.text);
    for (size_t i = 0; shape != NULL && i < ARRAY_COUNT(parts); i++)
        MAP_EACH (entry, &parts[i]->fields) shape_put(shape, text_slice(entry->key, entry->key_length), KIND_UNKNOWN);
    if (shape != NULL && parts[0]->is_exact && parts[1]->is_exact) shape->is_exact = true, shape->file = table;
    for (uint32_t i = 0; table->csv != NULL && !table->has_error && i < table->csv->reader.columns_count; i++)
        map_put(&c->column_fields, table->csv->reader.columns[i].name, &table->csv->columns[i]);
    scope->shape = shape;
    scope->unnested = table;
    scope->has_built_input = true;
}

void check_column_uses(struct checker *c)
{
    for (uint32_t i = 0; i < c->reads.count; i++) {
        const struct expr *read = c->reads.items[i];
        struct table_column *column = read->column != NULL && is_certain(read->column) ? read->column : NULL;
        if (column != NULL && column->conversion != NULL) column->csv->is_calculated = true;
        if (!read->is_numeric && !read->is_calculated) continue;
        if (column != NULL && column->calculation == NULL) {
            column->calculation = read;
            column->csv->is_calculated = true;
        }
        if (read->kind == EXPR_NAME) PUSH(c->front, &c->ast->calculated_fields, read->name);
        if (read->kind == EXPR_ACCESS) PUSH(c->front, &c->ast->calculated_fields, read->suffixes.items[0].name.text);
    }
}

/* ---- Cells ---- */
static void report_cell(struct checker *c, enum code code, const struct table_decl *table,
                        const struct table_column *column, const struct expr *use, struct text cell, uint64_t line,
                        const char *problem, const char *fix)
{
    report(c->front, code, use->at, fix, "table file `%.*s`, line %u: the cell `%.*s` of column `%.*s` %s",
           TEXT_ARGS(table->path.text), (unsigned)line, TEXT_ARGS(text_prefix(cell, CELL_BYTES_SHOWN)),
           TEXT_ARGS(column->csv->name), problem);
}

/* True if the start of `cell` matches `pattern`, a format of sscanf that ends with %n. */
static bool starts_like(struct text cell, const char *pattern)
{
    char start[32];
    int length = 0;
    snprintf(start, sizeof start, "%.*s", TEXT_ARGS(text_prefix(cell, sizeof start - 1)));
    (void)sscanf(start, pattern, &length);
    return length > 0;
}

static size_t count_digits(struct text cell)
{
    size_t count = 0;
    while (count < cell.length && isdigit((uint8_t)cell.data[count])) count++;
    return count;
}

/* True for a date in any spelling that ends with a year from 1900 to 2099. */
static bool ends_with_year(struct text cell)
{
    if (cell.length < 8) return false;
    struct text year = text_slice(cell.data + cell.length - 4, 4);
    return count_digits(year) == 4 && strchr(" ./", year.data[-1]) != NULL &&
           (text_starts_with(year, "19") || text_starts_with(year, "20"));
}

/* Returns the fix for a string that a rule orders or calculates with although it is a date, a time of day or a quantity
 * that does not sort as text. Returns NULL for other strings, such as names. */
static const char *fix_for_unsortable(struct text cell)
{
    size_t digits = count_digits(cell);
    if (digits == cell.length || (digits == 2 && cell.data[2] == ':')) return NULL;
    if (digits == 1 && cell.data[1] == ':') return "write the hour with two digits, as in 08:00";
    if (starts_like(cell, "%*4[0-9]%*1[-./]%*2[0-9]%*1[-./]%*[0-9]%n") || ends_with_year(cell)) return TIME_FIX;
    if (starts_like(cell, "%*[0-9]%*1[-]%*[0-9W]%n")) return NULL; /* A month or a week, such as 2026-03. */
    return digits > 0 || starts_like(cell, "%*[-+.,$\u20ac\u00a3\u00a5\u2212 ]%*[0-9]%n") ? NUMBER_FIX : NULL;
}

static void check_calculation(struct checker *c, const struct table_decl *table, struct table_column *column,
                              struct text cell, enum csv_kind kind)
{
    enum code code = check_code_for_file(c);
    uint64_t line = table->csv->reader.line;
    bool is_time = kind == CSV_STRING && clock_parse_time(cell, 0, &(int64_t){0}) == 0;
    bool is_number = kind == CSV_NUMBER || (column->conversion != NULL && count_digits(cell) == cell.length);
    bool is_string = kind == CSV_STRING && !is_time && !is_number;
    const char *fix = is_string && !column->csv->is_text ? fix_for_unsortable(cell) : NULL;
    column->has_number |= is_number;
    column->has_time |= is_time;
    if (is_string && column->string_line == 0) column->string = cell, column->string_line = line;
    if (column->has_time && (column->string_line > 0 || column->has_number))
        report_cell(c, code, table, column, column->calculation, column->string_line > 0 ? column->string : cell,
                    column->string_line > 0 ? column->string_line : line,
                    "mixes dates with other values, but the rule orders by it", TIME_FIX);
    else if (column->has_number && column->string_line > 0)
        report_cell(c, code, table, column, column->calculation, column->string, column->string_line,
                    "is not a number, but the rule calculates with it", NUMBER_FIX);
    else if (fix != NULL)
        report_cell(c, code, table, column, column->calculation, cell, line,
                    "is text, but the rule calculates with it or orders by it", fix);
    else
        return;
    column->calculation = NULL;
}

static void check_ambiguity(struct checker *c, const struct table_decl *table, struct table_column *column)
{
    const struct expr *use = column->calculation != NULL ? column->calculation : column->conversion;
    if (use == NULL || !column->csv->is_ambiguous) return;
    report_cell(c, check_code_for_file(c), table, column, use, column->csv->ambiguous, column->csv->ambiguous_line,
                "can be a fraction or have a thousands separator",
                "remove the separator if it groups thousands, and otherwise append a 0");
    column->calculation = column->conversion = NULL;
}

/* A date function counts a string that is no time as mistyped, so that case is only a warning. */
static void check_time_cell(struct checker *c, const struct table_decl *table, struct table_column *column,
                            struct text cell)
{
    int64_t ms;
    const char *problem = NULL;
    bool is_serial = csv_is_serial_date(cell), is_time = clock_parse_time(cell, 0, &ms) == 0;
    if (is_serial)
        problem = "is a spreadsheet's serial number, but the rule reads it as a time";
    else if (!is_time && (column->is_date || starts_like(cell, "%*4[0-9]%*1[-./ ]%*9[0-9A-Za-z]%*1[-./ ]%n")))
        problem = "is not an ISO date, but the rule reads it as a time";
    else if (is_time && column->is_date && cell.length > strlen("2026-03-05"))
        problem = "has a time of day, but the rule compares it with a date as text";
    bool is_error = is_serial || column->is_date;
    if (problem == NULL || (column->has_time_warning && !is_error)) return;
    report_cell(c, is_error ? check_code_for_file(c) : W035, table, column, column->time_use, cell,
                table->csv->reader.line, problem, TIME_FIX);
    column->has_time_warning = true;
    if (is_error) column->calculation = column->time_use = NULL;
}

void check_cells(struct checker *c, const struct table_decl *table)
{
    const struct csv_reader *csv = &table->csv->reader;
    for (uint32_t at = 0; at < (1u + table->csv->is_passed) * csv->columns_count; at++) {
        struct table_column *column = &table->csv->columns[at];
        uint32_t i = at % csv->columns_count;
        enum csv_kind kind = csv_kind_of(csv, i);
        if (kind == CSV_MISSING) continue;
        if (column->time_use != NULL) check_time_cell(c, table, column, csv->cells[i].text);
        check_ambiguity(c, table, column);
        if (column->calculation != NULL) check_calculation(c, table, column, csv->cells[i].text, kind);
    }
}
