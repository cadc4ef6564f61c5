/* Describes record layouts and converts between them. */
#include "common/engine/conversion.h"

#include "common/base/mem.h"
#include "common/engine/time/expiry.h"

#define WORD_BYTES 8u
#define RECORD_SIZE_MAX (1u << 22) /* Bounds the values and bytes of a record in a snapshot. */

/* ---- Schemas ---- */
static int compare_columns(const void *a, const void *b)
{
    const struct column *x = a, *y = b;
    if (x->area != y->area) return x->area < y->area ? -1 : 1;
    return (x->id > y->id) - (x->id < y->id);
}
/* Orders duplicate columns too, so that every worker writes the same bytes. */
static int compare_whole_columns(const void *a, const void *b)
{
    int order = compare_columns(a, b);
    return order != 0 ? order : memcmp(a, b, sizeof(struct column));
}
void schema_open(const struct program *program, struct stage *stage)
{
    struct schema *schema = &stage->schema;
    *schema =
        (struct schema){.header = {.records = {stage->store.layout.head, stage->store.layout.row},
                                   .timeout_ms = (stage->owner != NULL ? stage->owner : stage)->timing.timeout_ms},
                        .columns = mem_zalloc(sizeof(struct column))};
    if (stage_expires_keys(stage)) schema->header.timeout_ms = stage->timing.keep_ms;
    if (stage->class->describe != NULL) stage->class->describe(program, stage, schema);
    qsort(schema->columns, schema->header.columns_count, sizeof *schema->columns, compare_whole_columns);
}
void schema_free(struct schema *schema)
{
    free(schema->columns);
}
void schema_add(struct schema *schema, struct column column)
{
    schema->columns = mem_realloc_array(schema->columns, schema->header.columns_count + 1, sizeof column);
    schema->columns[schema->header.columns_count++] = column;
}
uint64_t schema_id(const uint64_t *numbers, size_t count)
{
    return bytes_hash(BYTES_HASH_SEED, numbers, count * sizeof *numbers);
}
static size_t columns_bytes(const struct schema *schema)
{
    return schema->header.columns_count * sizeof *schema->columns;
}
void schema_write(const struct schema *schema, struct bytes_buffer *out)
{
    bytes_buffer_append(out, &schema->header, sizeof schema->header);
    bytes_buffer_append(out, schema->columns, columns_bytes(schema));
}
bool schema_equal(const struct schema *a, const struct schema *b)
{
    return memcmp(&a->header, &b->header, sizeof a->header) == 0 &&
           memcmp(a->columns, b->columns, columns_bytes(a)) == 0;
}
static bool is_size_valid(struct store_record size)
{
    return size.values <= RECORD_SIZE_MAX && size.bytes <= RECORD_SIZE_MAX && size.bytes % WORD_BYTES == 0;
}
static bool is_inside(const struct column *column, struct store_record record)
{
    return column->at.values + column->size.values <= record.values &&
           column->at.bytes + column->size.bytes <= record.bytes;
}
static bool read_schema(struct schema *schema, struct bytes *in)
{
    const struct schema_header *header = &schema->header;
    if (!bytes_take(in, &schema->header, sizeof *header) || header->columns_count > in->length / sizeof(struct column))
        return false;
    schema->columns = mem_zalloc_array(header->columns_count + 1, sizeof *schema->columns);
    if (!bytes_take(in, schema->columns, columns_bytes(schema))) return false;
    for (const struct column *column = schema->columns; column < schema->columns + header->columns_count; column++)
        if (!is_size_valid(column->at) || !is_size_valid(column->size) ||
            (column->area < AREA_NESTED && !is_inside(column, header->records[column->area])))
            return false;
    return is_size_valid(header->records[AREA_HEAD]) && is_size_valid(header->records[AREA_ROW]) &&
           (header->timeout_ms == STORE_NEVER ||
            (header->timeout_ms >= 0 && header->timeout_ms <= 2 * LIMIT_VPL_DURATION_MS_MAX));
}

/* ---- Columns ---- */
const struct column *conversion_find(const struct conversion *c, uint32_t area, uint64_t id)
{
    return bsearch(&(struct column){.id = id, .area = area}, c->old.columns, c->old.header.columns_count,
                   sizeof(struct column), compare_columns);
}
struct record_view conversion_get(const struct conversion *c, uint32_t area, uint64_t id, struct record_view old)
{
    const struct column *column = conversion_find(c, area, id);
    if (column == NULL || !is_inside(column, old.size)) return (struct record_view){old.values, old.bytes, {0, 0}};
    return (struct record_view){old.values + column->at.values, (char *)old.bytes + column->at.bytes, column->size};
}
void conversion_copy(const struct conversion *c, uint32_t area, struct record_view old, struct record_view new)
{
    const struct schema *schema = &c->stage->schema;
    for (const struct column *to = schema->columns; to < schema->columns + schema->header.columns_count; to++) {
        if (to->area != area) continue;
        struct record_view from = conversion_get(c, area, to->id, old);
        if (from.size.values != to->size.values || from.size.bytes != to->size.bytes) continue;
        for (uint32_t i = 0; i < to->size.values; i++)
            retained_copy(c->pool, &new.values[to->at.values + i], &from.values[i]);
        memcpy((char *)new.bytes + to->at.bytes, from.bytes, to->size.bytes);
    }
}

/* ---- The values and bytes outside the columns ---- */
struct remainder {
    uint32_t *indexes; /* The indexes of the values, followed by those of the words. */
    uint32_t values_count, count;
};
static struct remainder remainder_of(const struct schema *schema, uint32_t area)
{
    struct store_record size = schema->header.records[area];
    uint32_t total = size.values + size.bytes / WORD_BYTES;
    struct remainder rest = {.indexes = mem_zalloc_array(total + 1, sizeof *rest.indexes)};
    bool *is_covered = mem_zalloc_array(total + 1, sizeof *is_covered);
    for (const struct column *at = schema->columns; at < schema->columns + schema->header.columns_count; at++) {
        if (at->area != area) continue;
        memset(is_covered + at->at.values, true, at->size.values);
        memset(is_covered + size.values + at->at.bytes / WORD_BYTES, true, at->size.bytes / WORD_BYTES);
    }
    for (uint32_t i = 0; i < total; i++) {
        if (is_covered[i]) continue;
        rest.indexes[rest.count++] = i < size.values ? i : i - size.values;
        rest.values_count += i < size.values;
    }
    free(is_covered);
    return rest;
}

/* ---- Timers ---- */
int64_t conversion_retime(const struct conversion *c, int64_t due_ms)
{
    int64_t old_ms = c->old.header.timeout_ms, new_ms = c->stage->schema.header.timeout_ms;
    if (new_ms == STORE_NEVER) return STORE_NEVER;
    return old_ms == STORE_NEVER ? due_ms : clock_shifted(due_ms, new_ms - old_ms);
}
void conversion_retime_cell(const struct conversion *c, struct cell *cell)
{
    cell_set_due(&c->stage->store, cell, conversion_retime(c, cell->due_ms));
}

/* ---- Stores ---- */
struct converter {
    struct store_source source;
    const struct conversion *conversion;
    struct remainder from[AREA_NESTED], to[AREA_NESTED];
};
static void convert_record(const struct store_source *source, bool is_row, struct record_view old,
                           struct record_view new)
{
    const struct converter *converter = (const struct converter *)source;
    const struct conversion *c = converter->conversion;
    uint32_t area = is_row ? AREA_ROW : AREA_HEAD;
    const struct remainder *from = &converter->from[area], *to = &converter->to[area];
    for (uint32_t i = 0; i < to->values_count; i++)
        retained_copy(c->pool, &new.values[to->indexes[i]], &old.values[from->indexes[i]]);
    for (uint32_t i = to->values_count; i < to->count; i++)
        memcpy((uint64_t *)new.bytes + to->indexes[i], (uint64_t *)old.bytes + from->indexes[i], WORD_BYTES);
    conversion_copy(c, area, old, new);
    if (c->stage->class->convert_record == NULL) return;
    uint64_t steps_left = work_suspend(&c->p->vm.work);
    c->stage->class->convert_record(c, area, old, new);
    work_resume(&c->p->vm.work, steps_left);
    if (c->p->vm.work.bytes_used > WORK_RECLAIM_BYTES) work_batch_end(&c->p->vm.work);
}
/* Timers that have become overdue are moved to the present, so that their results are not late downstream. */
static void convert_cells(const struct conversion *c)
{
    struct store *store = &c->stage->store;
    for (uint32_t i = 0; i < store->cells_used; i++)
        if (store->cells[i] != NULL) c->stage->class->convert_cell(c, store->cells[i]);
    for (uint32_t i = 0; i < store->cells_used; i++)
        if (store->cells[i] != NULL && store->cells[i]->due_ms < c->now_ms)
            cell_set_due(store, store->cells[i], c->now_ms);
}
static int convert_store(const struct conversion *c, struct bytes *in)
{
    struct converter converter = {
        .source = {c->old.header.records[AREA_HEAD], c->old.header.records[AREA_ROW], convert_record}, .conversion = c};
    int rc = 0;
    for (uint32_t area = 0; area < AREA_NESTED; area++) {
        struct remainder from = converter.from[area] = remainder_of(&c->old, area),
                         to = converter.to[area] = remainder_of(&c->stage->schema, area);
        if (from.count != to.count || from.values_count != to.values_count) rc = ERR_TYPE;
    }
    if (rc == 0) rc = store_read_from(&c->stage->store, in, &converter.source);
    if (rc == 0) expiry_convert(c);
    if (rc == 0 && c->stage->class->convert_cell != NULL) convert_cells(c);
    for (uint32_t area = 0; area < AREA_NESTED; area++) {
        free(converter.from[area].indexes);
        free(converter.to[area].indexes);
    }
    return rc;
}
int conversion_read(struct pipeline *p, struct stage *stage, struct bytes *in)
{
    struct conversion c = {.p = p,
                           .stage = stage,
                           .pool = &stage->store.pool,
                           .now_ms = clock_earlier(p->scheduler.clock_ms, stage_timers_paused_ms(stage))};
    int rc = ERR_CORRUPT;
    if (read_schema(&c.old, in))
        rc = schema_equal(&c.old, &stage->schema) ? store_read(&stage->store, in) : convert_store(&c, in);
    schema_free(&c.old);
    return rc;
}
