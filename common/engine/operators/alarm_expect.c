/* Keeps the keys of an absence alarm equal to the rows of its `expect` table. The stage before the alarm is the lookup
 * of that table. */
#include <stdlib.h>

#include "common/model/partition.h"
#include "common/engine/operators/alarm.h"
#include "common/engine/operators/row_versions.h"
#include "common/engine/value/value_limits.h"

/* ---- Keys ---- */
/* True if the component comes from the topic or a header, so that it is always a string. */
static bool is_text(const struct pipeline *p, const struct stage *stage, uint32_t component)
{
    const struct program_key_names *names = program_key_names(&p->program->streams[stage->stream], stage->index);
    for (uint32_t i = 0; i < names->topic_parts.count; i++)
        if (names->topic_parts.items[i].index == component) return true;
    if (component >= names->count) return false;
    return text_ends_with(names->items[component], ")") ||
           (component == names->partition_index && p->partition.field == PROGRAM_NONE);
}

/* Spells a number as the events do, so that topic levels stay readable and the key belongs to the right replica. */
static struct value spelled_component(struct pipeline *p, const struct stage *stage, uint32_t component, struct value v)
{
    struct work *work = &p->vm.work;
    bool is_csv = stage[-1].op->lookup->table->is_csv;
    v = lookup_as_csv_cell(p, stage[-1].op->lookup->table, v);
    if (!(is_csv ? value_is_number(v) : value_is_int(v)) || !is_text(p, stage, component)) return v;
    text_builder_clear(&work->text);
    (void)value_append_text(&work->text, v, UINT16_MAX);
    return value_string_copy(work, text_builder_view(&work->text));
}

/* Encodes the components in stage->key. */
static struct key key_of_components(struct pipeline *p, struct stage *stage, struct value *components)
{
    const struct program_lookup *lookup = stage[-1].op->lookup;
    for (uint32_t i = 0; i < lookup->fields_count; i++) components[i] = spelled_component(p, stage, i, components[i]);
    return key_of(&p->vm.work, &stage->key,
                  lookup->is_composite ? value_array(components, lookup->fields_count) : components[0]);
}

struct key alarm_expected_key(struct pipeline *p, struct stage *stage, struct key key)
{
    const struct program_lookup *lookup = stage[-1].op->lookup;
    struct value components[LIMIT_EXPECT_COLUMNS_MAX];
    if (!lookup->table->is_csv) return key;
    for (uint32_t i = 0; i < lookup->fields_count; i++) components[i] = lookup_component(&p->vm.work, lookup, key, i);
    return key_of_components(p, stage, components);
}

/* Returns an unset key for the mark of a loaded table, and if a column is an array or a map. */
static struct key key_of_row(struct pipeline *p, struct stage *stage, const struct cell *row)
{
    const struct program_lookup *lookup = stage[-1].op->lookup;
    struct value components[LIMIT_EXPECT_COLUMNS_MAX];
    struct key columns = cell_key(lookup_rows(&stage[-1]), row);
    struct bytes in = bytes_of(columns.data, columns.length);
    for (uint32_t i = 0; i < lookup->fields_count; i++) {
        struct value *component = &components[lookup->components[i]];
        if (!key_read_component(&in, component) || value_is_null(*component)) return (struct key){0};
    }
    struct key key = key_of_components(p, stage, components);
    return key_is_valid(key) ? key : (struct key){0};
}

static bool is_own_key(const struct pipeline *p, const struct stage *stage, struct key key)
{
    struct pipeline_share share = {.kind = SHARD_NONE, .filter = stage->op->alarm->shard};
    if (share.filter.length > 0) share.kind = SHARD_FILTER;
    if (p->partition.is_active && p->options.partition_key != NULL) share.kind = SHARD_HASH;
    return repartition_owns_key(p, stage, share, key);
}

/* A table that is being loaded may still receive the row, so its keys are kept. */
bool alarm_expects(struct pipeline *p, struct stage *stage, struct key key, bool is_unseen, bool has_tables)
{
    if (!stage->op->alarm->has_expect) return !is_unseen;
    if (!key_equal(alarm_expected_key(p, stage, key), key) || !is_own_key(p, stage, key)) return false;
    bool is_complete =
        stage[-1].op->lookup->kind == PROGRAM_TABLE_FILE || (has_tables && lookup_is_complete(&stage[-1]));
    return !is_complete || lookup_find_expected(p, &stage[-1], key) != NULL;
}

/* ---- Rows ---- */
static void watch_row(struct pipeline *p, struct stage *stage, const struct cell *row, int64_t now_ms)
{
    struct key key = version_is_deletion(row->head) ? (struct key){0} : key_of_row(p, stage, row);
    if (key_is_set(key) && is_own_key(p, stage, key)) alarm_watch(p, stage, key, now_ms);
}

static void retire_row(struct pipeline *p, struct stage *stage, const struct cell *row, int64_t now_ms)
{
    struct key key = key_of_row(p, stage, row);
    struct cell *cell = key_is_set(key) ? store_peek(&stage->store, key) : NULL;
    struct event_lookup_result found = {0};
    if (cell == NULL) return;
    lookup_read_row(p, &stage[-1], row, &found);
    found.row = value_within_depth(&p->vm.work, found.row, VALUE_DEPTH_MAX - 1);
    retained_set(&stage->store.pool, &cell->head[ALARM_LAST_ROW], &p->vm.work,
                 value_array((struct value[]){found.row, value_bool(found.has_parts)}, 2));
    alarm_retire(p, stage, cell, now_ms);
}

void alarm_on_row(struct pipeline *p, const struct table *table, const struct cell *row, bool is_deleted,
                  int64_t now_ms)
{
    struct work_mark mark = work_mark(&p->vm.work);
    uint64_t steps_left = work_suspend(&p->vm.work);
    if (p->event_time != NULL && p->event_time->target_ms == WATERMARK_NONE) now_ms = ALARM_LATER;
    for (struct stage **stage = p->alarms.stages; stage < p->alarms.stages + p->alarms.count; stage++)
        if ((*stage)->op->alarm->has_expect && (*stage)[-1].context == table)
            (is_deleted ? retire_row : watch_row)(p, *stage, row, now_ms);
    work_resume(&p->vm.work, steps_left);
    work_reclaim(&p->vm.work, mark);
}

/* ---- Whole tables ---- */
void alarm_request_match(struct pipeline *p)
{
    for (uint32_t i = 0; i < p->alarms.count; i++) {
        p->alarms.needs_match |= p->alarms.stages[i]->op->alarm->form == PROGRAM_ALARM_ABSENCE;
        ((struct alarm_context *)p->alarms.stages[i]->context)->notes_count = 0;
    }
    if (p->alarms.needs_match) p->scheduler.due_ms = INT64_MIN;
}

static void match_table(struct pipeline *p, struct stage *stage, int64_t now_ms)
{
    struct work_mark mark = work_mark(&p->vm.work);
    for (uint32_t i = 0; i < stage->store.cells_used; i++) {
        struct cell *cell = stage->store.cells[i];
        if (cell != NULL &&
            !alarm_expects(p, stage, cell_key(&stage->store, cell), alarm_state_of(stage, cell)->is_unseen, true))
            alarm_retire(p, stage, cell, now_ms);
        work_reclaim(&p->vm.work, mark);
    }
    if (!stage->op->alarm->has_expect) return;
    const struct store *table = lookup_rows(&stage[-1]);
    struct cell **rows = store_cells_by_age(table);
    for (uint32_t i = 0; i < table->count; i++) {
        watch_row(p, stage, rows[i], now_ms);
        work_reclaim(&p->vm.work, mark);
    }
    free(rows);
}

void alarm_match_tables(struct pipeline *p, int64_t now_ms)
{
    uint64_t steps_left = work_suspend(&p->vm.work);
    p->alarms.needs_match = false;
    for (uint32_t i = 0; i < p->alarms.count; i++)
        if (p->alarms.stages[i]->op->alarm->form == PROGRAM_ALARM_ABSENCE) match_table(p, p->alarms.stages[i], now_ms);
    work_resume(&p->vm.work, steps_left);
}
