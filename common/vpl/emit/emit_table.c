/* Emits lookups and their tables. */
#include "common/vpl/emit/emit.h"

static uint32_t table_of(struct emitter *e, struct text name)
{
    for (uint32_t i = 0; i < e->tables.count; i++)
        if (text_equal(e->tables.items[i].out->name, name)) return i;
    struct emitted_table table = {.out = arena_zalloc(&e->program->arena, sizeof *table.out)};
    *table.out = (struct program_table){.name = emit_text(e, name), .number = e->tables.count};
    PUSH(e->front, &e->tables, table);
    return e->tables.count - 1;
}

struct program_table *emit_table_of(struct emitter *e, struct text name)
{
    uint32_t number = table_of(e, name);
    return e->tables.items[number].out;
}

static uint32_t column_of(struct emitter *e, struct emitted_table *table, const struct text *segments, uint32_t count)
{
    uint32_t path = count == 0 ? PROGRAM_NONE : emit_path(e, segments, count);
    for (uint32_t i = 0; i < table->columns.count; i++)
        if (table->columns.items[i] == path) return i;
    PUSH(e->front, &table->columns, path);
    return table->columns.count - 1;
}

void emit_looked_up(struct emitter *e, const struct text *segments, uint32_t count, bool is_existence_test)
{
    struct path_set *reads = e->reads;
    uint32_t table = table_of(e, segments[0]), column = PROGRAM_ROW_EXISTS;
    e->reads = e->own_reads; /* The path is read from the table row, not from the current event. */
    if (!is_existence_test) column = column_of(e, &e->tables.items[table], segments + 1, count - 1);
    e->reads = reads;
    emit_op(e, OP_LOOKED_UP, table, column, 1);
}

static const struct text *copy_rows(struct emitter *e, const struct text *rows, uint32_t count)
{
    struct text *copy = emit_copy(e, rows, count, sizeof *rows);
    for (uint32_t i = 0; i < count; i++) copy[i] = emit_text(e, rows[i]);
    return copy;
}

const struct program_table *emit_file_table(struct emitter *e, const struct table_decl *file)
{
    struct program_table *out = emit_table_of(e, file->name.text);
    if (out->rows != NULL) return out;
    out->rows = copy_rows(e, file->rows.items, file->rows.count);
    if (file->legacy_rows != NULL && e->front->options->was_accepted)
        out->legacy_rows = copy_rows(e, file->legacy_rows, file->rows.count);
    out->rows_count = file->rows.count;
    out->is_csv = file->is_csv;
    out->has_decimal_ids = file->has_decimal_ids;
    return out;
}

/* Returns true for the first lookup with this id. */
static bool add_id(struct emitter *e, struct emitted_table *table, uint64_t id)
{
    for (uint32_t i = 0; i < table->ids.count; i++)
        if (table->ids.items[i] == id) return false;
    PUSH(e->front, &table->ids, id);
    return true;
}

/* Returns an expression that reads the field `name`, which may be a path such as "ids.dev". */
static struct expr *field_expr(struct emitter *e, struct name name)
{
    struct expr *field = arena_zalloc(&e->front->arena, 2 * sizeof *field), *access = field + 1;
    struct text rest;
    *field = (struct expr){.kind = EXPR_NAME, .at = name.at, .resolved = RESOLVED_FIELD};
    if (!text_cut(name.text, '.', &field->name, &rest)) return field;
    *access = (struct expr){.kind = EXPR_ACCESS, .at = name.at};
    PUSH(e->front, &access->operands, field);
    while (rest.length > 0) {
        struct suffix member = {.kind = SUFFIX_MEMBER};
        (void)text_cut(rest, '.', &member.name.text, &rest);
        PUSH(e->front, &access->suffixes, member);
    }
    return access;
}

static const uint32_t *emit_components(struct emitter *e, const struct op *op)
{
    uint32_t *components = arena_alloc(&e->program->arena, op->args.count * sizeof *components);
    for (uint32_t i = 0; i < op->args.count; i++) components[i] = (uint32_t)op->args.items[i].value->literal.integer;
    return components;
}

struct program_operator emit_lookup(struct emitter *e, const struct op *op, uint32_t input)
{
    struct program_lookup *lookup = arena_zalloc(&e->program->arena, sizeof *lookup);
    struct program_argument *fields = arena_zalloc(&e->program->arena, op->args.count * sizeof *fields);
    struct program_argument *values = arena_zalloc(&e->program->arena, op->args.count * sizeof *values);
    struct text *columns = arena_zalloc(&e->program->arena, op->args.count * sizeof *columns);
    struct path_set *reads = e->reads;
    for (uint32_t i = 0; i < op->args.count; i++) {
        const struct arg *key = &op->args.items[i];
        columns[i] = emit_text(e, key->name.text);
        e->reads = e->own_reads;
        fields[i] = emit_argument(e, key->is_key ? key->value : field_expr(e, key->name));
        e->reads = reads;
        if (!op->table.is_expected) values[i] = emit_argument(e, key->value);
    }
    uint32_t number = table_of(e, op->step.source.text);
    struct emitted_table *table = &e->tables.items[number];
    if (op->table.file != NULL) (void)emit_file_table(e, op->table.file);
    *lookup = (struct program_lookup){.table = table->out,
                                      .kind = op->table.kind,
                                      .id = op->table.id,
                                      .input = op->table.file == NULL && add_id(e, table, op->table.id) ? input
                                                                                                        : PROGRAM_NONE,
                                      .fields = fields,
                                      .values = values,
                                      .is_composite = op->table.is_expected && op[1].alarm.key->kind == EXPR_ARRAY,
                                      .components = op->table.is_expected ? emit_components(e, op) : NULL,
                                      .fields_count = op->args.count,
                                      .has_versions = op->table.has_versions,
                                      .is_by_time = op->table.is_by_time};
    return (struct program_operator){.kind = OPERATOR_LOOKUP,
                                     .path = PROGRAM_NONE,
                                     .predicate = PROGRAM_NONE,
                                     .lookup = lookup,
                                     .number = op->keep_ms,
                                     .key_names = {.items = columns,
                                                   .count = op->args.count,
                                                   .partition_index = op->key.index,
                                                   .topic_parts = emit_topic_parts(e, &op->key)}};
}

void emit_tables(struct emitter *e)
{
    const struct program_table **tables = arena_zalloc(&e->program->arena, (e->tables.count + 1) * sizeof *tables);
    for (uint32_t i = 0; i < e->tables.count; i++) {
        const struct emitted_table *table = &e->tables.items[i];
        table->out->columns = emit_copy(e, table->columns.items, table->columns.count, sizeof *table->out->columns);
        table->out->columns_count = table->columns.count;
        tables[i] = table->out;
    }
    e->program->tables = tables;
    e->program->tables_count = e->tables.count;
}
