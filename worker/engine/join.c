/* The .join operator, which correlates events by key. It stores the latest event per source and key. */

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

/* ---- Join ---- */
/* A join cell holds the captured fields and the expiry time of the latest event from each side. */
static void join_open(struct stage *stage, struct store_layout *layout)
{
    const struct program_join *join = stage->op->join;
    layout->head.values = join->captures_count;
    layout->head.bytes = join->sides_count * (uint32_t)sizeof(int64_t);
    stage->context = event_slots_create(join->reads, join->reads_count);
}
static void join_close(struct stage *stage)
{
    free(stage->context);
}
static bool read_join_key(struct pipeline *p, struct stage *stage, const struct program_side *side,
                          const struct event *event)
{
    stage->key.length = 0;
    for (uint32_t i = 0; i < stage->op->join->keys_count; i++) {
        const struct program_key *key = &side->keys[i];
        struct value v = read_argument(p, event, &key->fields[0]);
        if (!append_key(p, stage, v)) return false;
        for (uint32_t k = 1; k < key->fields_count; k++)
            if (!value_equal(&p->vm.work, v, read_argument(p, event, &key->fields[k]))) return false;
    }
    return true;
}
static void emit_joined(struct pipeline *p, struct stage *stage, const struct cell *cell)
{
    const struct program_join *join = stage->op->join;
    struct event_captures captures = {.slots = stage->context, .values = cell->head};
    struct event joined;
    event_init(&joined, stage->op->type, p->vm.now_ms);
    joined.has_parts = true;
    joined.captures = &captures;
    if (join->is_whole) {
        struct value_member *parts = work_alloc_uncharged(&p->vm.work, join->sides_count * sizeof *parts);
        if (parts == NULL) return;
        for (uint32_t i = 0; i < join->sides_count; i++)
            parts[i] =
                (struct value_member){.key = join->sides[i].name, .value = retained_get(&cell->head[i], &p->vm.work)};
        joined.fields = parts;
        joined.fields_count = join->sides_count;
        joined.captures = NULL;
    }
    stage_emit(p, stage, (struct key){0}, &joined);
}
static bool join_on_event(struct pipeline *p, struct stage *stage, const struct event *event)
{
    const struct program_join *join = stage->op->join;
    uint32_t side = p->input;
    if (!read_join_key(p, stage, &join->sides[side], event)) return false;
    struct cell *cell = stage_admit(p, stage, key_of_stage(stage));
    if (cell == NULL) return false;
    p->is_buffered = true;
    int64_t *expires_ms = cell_bytes(&stage->store, cell), now_ms = p->vm.now_ms;
    bool is_new = cell->due_ms == STORE_NEVER, is_complete = true;
    for (uint32_t i = 0; i < join->sides_count && is_new; i++) expires_ms[i] = INT64_MIN;
    store_captures(p, stage, join->captures, join->captures_count, cell, side, event);
    expires_ms[side] = now_ms + join->length_ms;
    stage_set_due(p, stage, cell, expires_ms[side] + 1);
    for (uint32_t i = 0; i < join->sides_count; i++) is_complete &= expires_ms[i] >= now_ms;
    if (is_complete) emit_joined(p, stage, cell);
    return false;
}
/* Removes a cell after all of its events have expired. */
static void join_on_timer(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t due_ms)
{
    (void)p;
    (void)due_ms;
    store_remove(&stage->store, cell);
}
static bool join_read_key(struct pipeline *p, struct stage *stage, const struct event *event, struct key *key)
{
    bool has_key = read_join_key(p, stage, &stage->op->join->sides[p->input], event);
    *key = key_of_stage(stage);
    return has_key;
}
static void join_shift(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t by_ms)
{
    int64_t *expires_ms = cell_bytes(&stage->store, cell);
    (void)p;
    for (uint32_t i = 0; i < stage->op->join->sides_count; i++) expires_ms[i] = clock_shifted(expires_ms[i], by_ms);
}
const struct operator_class join_class = {.open = join_open,
                                          .close = join_close,
                                          .on_event = join_on_event,
                                          .read_key = join_read_key,
                                          .shift = join_shift,
                                          .on_timer = join_on_timer};
