/* Operators that depend on earlier events in a partition: prev(), changed, distinct, limit, debounce and throttle. */
#include <float.h>
#include <math.h>

#include "common/base/mem.h"
#include "worker/engine/held_event.h"

/* ---- prev() ---- */
/* The history of one expression. The ring has one extra slot so that storing the current value does not overwrite a
 * value that is still being read. */
struct ring {
    uint32_t first; /* Index of the ring's first slot in the cell head. */
    uint32_t size;
};
struct recall { /* Context of the implicit operator that is inserted before each operator that calls prev(). */
    struct ring *rings; /* One ring per expression. */
    struct value *given; /* The values that the next operator reads with OP_GIVEN. */
};

static void recall_open(struct stage *stage, struct store_form *form)
{
    const struct program_recall *program = stage->op->recall;
    struct recall *recall = mem_zalloc(sizeof *recall);
    recall->rings = mem_zalloc_array(program->values_count, sizeof *recall->rings);
    recall->given = mem_zalloc_array(program->earlier_count + program->values_count, sizeof *recall->given);
    for (uint32_t i = 0; i < program->values_count; i++) {
        recall->rings[i] = (struct ring){ .first = form->head.values, .size = program->values[i].events + 1 };
        form->head.values += recall->rings[i].size;
    }
    form->head.bytes = sizeof(uint64_t); /* Holds the number of events seen. */
    stage->own = recall;
}
static void recall_close(struct stage *stage)
{
    struct recall *recall = stage->own;
    free(recall->rings);
    free(recall->given);
    free(recall);
}
static bool recall_take(struct pipeline *p, struct stage *stage, const struct event *event)
{
    const struct program_recall *program = stage->op->recall;
    const struct recall *recall = stage->own;
    struct cell *cell = store_make(&stage->store, p->key);
    uint64_t *seen = cell_bytes(&stage->store, cell);
    struct value *now = recall->given + program->earlier_count;
    for (uint32_t i = 0; i < program->earlier_count; i++) {
        struct ring ring = recall->rings[program->earlier[i].value];
        recall->given[i] = held_get(&cell->head[ring.first + (*seen + ring.size - program->earlier[i].back) % ring.size], &p->vm.work);
    }
    p->vm.given = recall->given;
    for (uint32_t i = 0; i < program->values_count; i++) now[i] = stage_read(p, event, &program->values[i].value.code, program->values[i].value.path);
    for (uint32_t i = 0; i < program->values_count; i++)
        held_set(&stage->store.pool, &cell->head[recall->rings[i].first + *seen % recall->rings[i].size], &p->vm.work, now[i]);
    (*seen)++;
    return true;
}
const struct operator_class recall_class = { .open = recall_open, .close = recall_close, .take = recall_take };

/* ---- changed ---- */
/* Describes the last forwarded event and follows its values in the cell head. `changed` compares with that event rather
 * than with the previous one, so that slow drift is detected. */
struct passed {
    int64_t at_ms;
    int64_t is_there;
};

static void changed_open(struct stage *stage, struct store_form *form)
{
    uint32_t count = stage->op->changed->values_count;
    form->head = (struct store_record){ .values = count == 0 ? 1 : count, .bytes = sizeof(struct passed) };
}
/* Returns true if a and b differ by less than the deadband `by`.
 *
 * The comparison follows decimal arithmetic. For example, 20.2 - 20.1 counts as 0.1, although the nearest doubles are
 * slightly closer together. Each double, and their difference, has a relative error of at most DBL_EPSILON / 2, so a
 * shortfall within that error is ignored. A real shortfall is at least one unit in the last decimal place. That is much
 * larger than the error if all three numbers have at most 14 digits down to that place. */
static bool is_nearer(struct value a, struct value b, struct value by)
{
    struct value difference = value_subtract(a, b);
    if (value_compare(difference, value_int(0)) == VALUE_BELOW) difference = value_subtract(b, a);
    /* Integer differences are exact. */
    if (difference.kind == VALUE_INT) return value_compare(difference, by) == VALUE_BELOW;
    double x = value_as_double(a), y = value_as_double(b), limit = value_as_double(by);
    double rounding = 2 * DBL_EPSILON * (fabs(x) + fabs(y) + limit);
    return x == y || fabs(x - y) < limit - rounding;
}
static bool is_same(struct pipeline *p, const struct program_changed *changed, struct value a, struct value b)
{
    if (changed->by == PROGRAM_NONE || !value_is_number(a) || !value_is_number(b)) return value_equal(&p->vm.work, a, b);
    return is_nearer(a, b, p->vm.constants[changed->by]);
}
/* Returns true if every field of `a` has the same value in `b`. A missing field counts as null. */
static bool are_fields_same(struct pipeline *p, const struct program_changed *changed, struct value a, struct value b)
{
    uint32_t count, other_count;
    const struct value_member *fields = value_members(&p->vm.work, a, &count), *others = value_members(&p->vm.work, b, &other_count);
    for (uint32_t i = 0; i < count; i++) {
        bool is_in_place = i < other_count && text_equal(fields[i].key, others[i].key);
        if (!is_same(p, changed, fields[i].value, is_in_place ? others[i].value : value_member(&p->vm.work, b, fields[i].key))) return false;
    }
    return true;
}
static struct value all_fields(struct work *work, const struct event *event)
{
    struct value fields = event_as_part(work, event);
    fields.has_time = false;
    return fields;
}
static bool changed_take(struct pipeline *p, struct stage *stage, const struct event *event)
{
    const struct program_changed *changed = stage->op->changed;
    struct work *work = &p->vm.work;
    struct cell *cell = store_make(&stage->store, p->key);
    struct passed *passed = cell_bytes(&stage->store, cell);
    uint32_t count = changed->values_count;
    struct value all, *values = count == 0 ? &all : work_alloc_structure(work, count * sizeof *values);
    if (values == NULL) return false;
    bool is_passed = !passed->is_there || (changed->every_ms > 0 && p->vm.now_ms - passed->at_ms >= changed->every_ms);
    if (count == 0) {
        struct value before = held_get(&cell->head[0], work);
        all = all_fields(work, event);
        is_passed = is_passed || !are_fields_same(p, changed, all, before) || !are_fields_same(p, changed, before, all);
    }
    for (uint32_t i = 0; i < count; i++) {
        values[i] = stage_read(p, event, &changed->values[i].code, changed->values[i].path);
        is_passed = is_passed || !is_same(p, changed, values[i], held_get(&cell->head[i], work));
    }
    if (!is_passed) return false;
    for (uint32_t i = 0; i < stage->store.form.head.values; i++) held_set(&stage->store.pool, &cell->head[i], work, values[i]);
    *passed = (struct passed){ .at_ms = p->vm.now_ms, .is_there = true };
    return true;
}
static bool changed_check(struct pipeline *p, const struct stage *stage, struct cell *cell)
{
    const struct passed *passed = cell_bytes(&stage->store, cell);
    bool has_fields = stage->op->changed->values_count > 0 || cell->head[0].kind == VALUE_MAP || cell->head[0].kind == VALUE_NULL;
    return has_fields && state_is_past(p, passed->at_ms) && state_has_values(stage, cell);
}
const struct operator_class changed_class = { .open = changed_open, .take = changed_take, .check = changed_check };

/* ---- distinct, with one cell per partition and value ---- */
/* Returns the event's non-null fields as a map, so that null and missing fields produce the same key. */
static struct value present_fields(struct work *work, const struct event *event)
{
    uint32_t count, there = 0;
    const struct value_member *fields = event_fields(work, event, &count);
    struct value_member *found = work_alloc_structure(work, (count + 1) * sizeof *found);
    for (uint32_t i = 0; found != NULL && i < count; i++)
        if (fields[i].value.kind != VALUE_NULL) found[there++] = fields[i];
    return value_map(found, there);
}
static bool distinct_take(struct pipeline *p, struct stage *stage, const struct event *event)
{
    const struct program_operator *op = stage->op;
    struct work *work = &p->vm.work;
    struct value v = op->is_all ? present_fields(work, event) : stage_read(p, event, &op->code, op->path);
    stage->key.length = 0;
    key_append(work, &stage->key, v);
    bytes_buffer_append(&stage->key, p->key.data, p->key.length);
    struct key seen = { .data = (const char *)stage->key.data, .length = (uint32_t)stage->key.length };
    uint32_t count = stage->store.count;
    uint64_t evicted = stage->store.evicted;
    (void)store_make(&stage->store, seen);
    return stage->store.count != count || stage->store.evicted != evicted;
}
const struct operator_class distinct_class = { .take = distinct_take };

/* ---- limit ---- */
static void limit_open(struct stage *stage, struct store_form *form)
{
    (void)stage;
    form->head.bytes = sizeof(int64_t);
}
static bool limit_take(struct pipeline *p, struct stage *stage, const struct event *event)
{
    int64_t *passed = cell_bytes(&stage->store, store_make(&stage->store, p->key));
    (void)event;
    if (*passed == stage->op->number) return false;
    (*passed)++;
    return true;
}
static bool limit_check(struct pipeline *p, const struct stage *stage, struct cell *cell)
{
    const int64_t *passed = cell_bytes(&stage->store, cell);
    (void)p;
    return *passed >= 0 && *passed <= stage->op->number;
}
const struct operator_class limit_class = { .open = limit_open, .take = limit_take, .check = limit_check };

/* ---- debounce and throttle, which buffer the latest event per partition ---- */
static void hold_open(struct stage *stage, struct store_form *form)
{
    (void)stage;
    form->head.values = HELD_EVENT_VALUES;
}
static bool has_event(const struct cell *cell) { return cell->head[HELD_EVENT_TYPE].kind != VALUE_NULL; }

static void pass_held(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    if (has_event(cell)) held_event_pass(p, stage, cell_key(&stage->store, cell), cell->head);
}

static bool hold_check(struct pipeline *p, const struct stage *stage, struct cell *cell)
{
    return key_is_good(cell_key(&stage->store, cell)) && held_event_is_good(p, cell->head);
}

static bool debounce_take(struct pipeline *p, struct stage *stage, const struct event *event)
{
    struct cell *cell = store_make(&stage->store, p->key);
    held_event_set(p, stage, cell->head, event);
    stage_set_due(p, stage, cell, p->vm.now_ms + stage->op->number);
    return false;
}
static void debounce_due(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t due_ms)
{
    (void)due_ms;
    pass_held(p, stage, cell);
    store_remove(&stage->store, cell);
}
const struct operator_class debounce_class = { .open = hold_open, .take = debounce_take, .due = debounce_due, .flush = pass_held, .check = hold_check };

/* A throttle cell exists only during an interval. An event that finds no cell is forwarded and starts a new
 * interval. */
static bool throttle_take(struct pipeline *p, struct stage *stage, const struct event *event)
{
    struct cell *cell = store_find(&stage->store, p->key);
    if (cell != NULL) {
        held_event_set(p, stage, cell->head, event);
        return false;
    }
    stage_set_due(p, stage, store_make(&stage->store, p->key), p->vm.now_ms + stage->op->number);
    return true;
}
static void throttle_due(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t due_ms)
{
    if (!has_event(cell)) {
        store_remove(&stage->store, cell);
        return;
    }
    stage_set_due(p, stage, cell, due_ms + stage->op->number);
    pass_held(p, stage, cell);
    for (uint32_t i = 0; i < HELD_EVENT_VALUES; i++) held_clear(&stage->store.pool, &cell->head[i]);
}
const struct operator_class throttle_class = { .open = hold_open, .take = throttle_take, .due = throttle_due, .flush = pass_held, .check = hold_check };
