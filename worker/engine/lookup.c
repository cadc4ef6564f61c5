/* The .lookup operator, which attaches the latest table row with the same key to an event. */

#include "common/base/mem.h"
#include "worker/engine/streams.h"

/* ---- Keys ---- */
static struct value read_argument(struct pipeline *p, const struct event *event,
                                  const struct program_argument *argument)
{
    return stage_read(p, event, &argument->code, argument->path);
}
static struct key key_of_stage(const struct stage *stage)
{
    return (struct key){.data = (const char *)stage->key.data, .length = (uint32_t)stage->key.length};
}
/* Appends `v` to the stage's key. Returns false for null, which never matches. */
static bool append_key(struct pipeline *p, struct stage *stage, struct value v)
{
    if (v.kind == VALUE_NULL) return false;
    key_append(&p->vm.work, &stage->key, v);
    return true;
}

/* ---- Capturing fields ---- */
static void store_captures(struct pipeline *p, struct stage *stage, const struct program_capture *captures,
                           uint32_t count, struct cell *cell, uint32_t side, const struct event *event)
{
    /* Storing an event is free, so that it cannot affect the program's results. */
    uint64_t steps_left = work_suspend(&p->vm.work);
    for (uint32_t i = 0; i < count; i++)
        if (captures[i].step == side)
            retained_set(&stage->store.pool, &cell->head[i], &p->vm.work,
                         event_capture(&p->vm.work, event, p->program, &captures[i]));
    work_resume(&p->vm.work, steps_left);
}

/* ---- Lookup ---- */
/* A lookup cell holds one table row. */
static void lookup_open(struct stage *stage, struct store_layout *layout)
{
    layout->head.values = stage->op->lookup->columns_count;
}
static bool read_lookup_key(struct pipeline *p, struct stage *stage, const struct program_argument *arguments,
                            const struct event *event)
{
    stage->key.length = 0;
    for (uint32_t i = 0; i < stage->op->lookup->fields_count; i++)
        if (!append_key(p, stage, read_argument(p, event, &arguments[i]))) return false;
    return true;
}
static const struct value *read_row(struct pipeline *p, const struct program_lookup *lookup, const struct cell *cell)
{
    struct value *row = lookup_row(&p->vm.work, lookup);
    for (uint32_t i = 0; row != NULL && i < lookup->columns_count; i++)
        row[lookup->column_indexes[i]] = retained_get_field(&cell->head[i], &p->vm.work);
    return row;
}
static bool lookup_on_event(struct pipeline *p, struct stage *stage, const struct event *event)
{
    const struct program_lookup *lookup = stage->op->lookup;
    bool is_row = p->input == lookup->input;
    bool has_key = read_lookup_key(p, stage, is_row ? lookup->fields : lookup->values, event);
    if (is_row) {
        struct cell *row = has_key ? stage_admit(p, stage, key_of_stage(stage)) : NULL;
        if (row == NULL) return false;
        store_captures(p, stage, lookup->columns, lookup->columns_count, row, 0, event);
        stage_renew(p, row);
        return false;
    }
    const struct cell *cell = has_key ? stage_find(p, stage, key_of_stage(stage)) : NULL;
    struct event_lookup_result found = {
        .previous = event->lookups, .lookup = lookup, .row = cell == NULL ? NULL : read_row(p, lookup, cell)};
    struct event with_row = *event;
    with_row.lookups = &found;
    stage_emit(p, stage, p->key, &with_row);
    return false;
}
const struct operator_class lookup_class = {.open = lookup_open, .on_event = lookup_on_event};
