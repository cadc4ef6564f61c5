/* Keeps one cell of each key. See key_merge.h. */
#include "common/engine/key_merge.h"

#include "common/engine/operators/alarm.h"

static bool is_active(const struct stage *stage, struct cell *cell)
{
    return stage->class == &alarm_class && alarm_state_of(stage, cell)->is_active;
}

static bool is_superseded(const struct stage *stage, struct cell *cell)
{
    struct cell *other;
    for (uint32_t at = 0; (other = store_next_equal(&stage->store, cell_key(&stage->store, cell), &at)) != NULL;) {
        if (is_active(stage, other) == is_active(stage, cell) ? other->created_tick > cell->created_tick
                                                              : is_active(stage, other))
            return true;
    }
    return false;
}

/* An id of `latest_by` refers to a row of its partition's cell. The partitions are therefore resolved first. */
static void merge_latest(struct pipeline *p, struct stage *stage)
{
    struct store *store = &stage->store;
    for (uint32_t i = 0; i < store->cells_used; i++)
        if (store->cells[i] != NULL && store->cells[i]->rows_count > 0 && is_superseded(stage, store->cells[i]))
            store_remove(store, store->cells[i]);
    for (uint32_t i = 0; i < store->cells_used; i++)
        if (store->cells[i] != NULL && latest_is_orphan(p, stage, store->cells[i]))
            store_remove(store, store->cells[i]);
    for (uint32_t i = 0; i < store->cells_used; i++)
        if (store->cells[i] != NULL && is_superseded(stage, store->cells[i]))
            (void)latest_remove_id(p, stage, store->cells[i]);
}

void key_merge(struct pipeline *p, struct stage *stage)
{
    struct store *store = &stage->store;
    if (!store->has_equal_keys) return;
    uint32_t count = store->count;
    uint64_t steps_left = work_suspend(&p->vm.work);
    if (stage->class == &latest_class) merge_latest(p, stage);
    for (uint32_t i = 0; i < store->cells_used; i++)
        if (store->cells[i] != NULL && is_superseded(stage, store->cells[i])) store_remove(store, store->cells[i]);
    work_resume(&p->vm.work, steps_left);
    store->has_equal_keys = false;
    /* Key clocks only repeat the keys of their operator, and `distinct` stores nothing but keys. */
    if (stage->owner != NULL || stage->op->kind == OPERATOR_DISTINCT) return;
    struct text_builder *streams = &p->snapshots.collided_streams;
    const struct program_stream *stream = &p->program->streams[stage->stream];
    text_append_format(streams, "%s%.*s (line %u)", streams->length > 0 ? ", " : "", TEXT_ARGS(stream->name),
                       stage->op->line != 0 ? stage->op->line : stream->line);
    p->snapshots.collisions += count - store->count;
}

uint64_t pipeline_take_collisions(struct pipeline *p, struct text_builder *streams)
{
    uint64_t count = p->snapshots.collisions;
    text_append(streams, text_builder_view(&p->snapshots.collided_streams));
    text_builder_clear(&p->snapshots.collided_streams);
    p->snapshots.collisions = 0;
    return count;
}
