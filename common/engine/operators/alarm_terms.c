/* Evaluates the terms that explain an alarm. Most are computed on request from the key's stored event. A cell has a
 * slot only for a term that this event cannot reproduce. */
#include "common/engine/diagnose/cell_view.h"
#include "common/engine/operators/alarm.h"

#define VALUE_BYTES_MAX 500u /* A list has up to 1,000 alarms, and a replay up to 500 transitions. */

/* ---- Slots ---- */
static uint32_t slot_index(const struct program_alarm *alarm, const struct program_alarm_term *term)
{
    return ALARM_VALUES + alarm->held_count + alarm->followed_count + term->slot;
}

void alarm_terms_describe(const struct stage *stage, struct schema *schema)
{
    const struct program_alarm *alarm = stage->op->alarm;
    for (uint32_t i = 0; i < alarm->terms_count; i++) {
        const struct program_alarm_term *term = &alarm->terms[i];
        if (term->slot == PROGRAM_NONE) continue;
        schema_add(schema, (struct column){.id = text_hash(BYTES_HASH_SEED, term->text),
                                           .at.values = slot_index(alarm, term),
                                           .size.values = 1});
    }
}

/* A term of a held part changes together with that part. A field that only a function or a duration reads keeps its
 * previous value if the event has no usable one. */
static bool replaces_slot(const struct stage *stage, const struct program_alarm_term *term, struct value v,
                          struct value previous)
{
    const bool *is_replaced = ((const struct alarm_context *)stage->context)->is_replaced;
    if (term->parts == 0) return term->is_given || !(value_is_null(v) || operand_displaces_number(v, previous));
    for (uint64_t parts = term->parts; parts != 0; parts &= parts - 1)
        if (is_replaced[__builtin_ctzll(parts)]) return true;
    return false;
}

void alarm_terms_store(struct pipeline *p, struct stage *stage, struct cell *cell, const struct event *event)
{
    const struct program_alarm *alarm = stage->op->alarm;
    struct vm_held *values = ((struct alarm_context *)stage->context)->terms;
    struct work *work = &p->vm.work;
    struct mistyped *mistyped = work->mistyped;
    const struct vm_held *held = p->vm.held;
    /* The test has already counted the steps and the mistyped values of these expressions. */
    uint64_t steps_left = work_suspend(work);
    work->mistyped = NULL;
    p->vm.held = values;
    for (uint32_t i = 0; i < alarm->terms_count; i++) {
        const struct program_alarm_term *term = &alarm->terms[i];
        if ((term->slot == PROGRAM_NONE && term->parts == 0) || (term->is_given && p->vm.given == NULL)) continue;
        struct value v = stage_read(p, event, &term->code, term->path);
        values[i] = (struct vm_held){.value = v};
        if (term->slot == PROGRAM_NONE) continue;
        struct retained *slot = &cell->head[slot_index(alarm, term)];
        if (!replaces_slot(stage, term, v, retained_get(slot, work))) continue;
        retained_set(&stage->store.pool, slot, work, v);
        if (slot->length > LIMIT_STATE_VALUE_BYTES_SMALL) retained_clear(&stage->store.pool, slot);
    }
    p->vm.held = held;
    work->mistyped = mistyped;
    work_resume(work, steps_left);
}

/* ---- Values ---- */
void alarm_terms_evaluate(struct pipeline *p, const struct stage *stage, const struct cell *cell,
                          const struct event *event, struct vm_held *values)
{
    const struct program_alarm *alarm = stage->op->alarm;
    const struct vm_held *held = p->vm.held;
    const struct event *current = p->vm.event;
    p->vm.held = values;
    for (uint32_t i = 0; i < alarm->terms_count; i++) {
        const struct program_alarm_term *term = &alarm->terms[i];
        struct value v = value_null();
        if (cell != NULL && term->slot != PROGRAM_NONE)
            v = retained_get(&cell->head[slot_index(alarm, term)], &p->vm.work);
        else if (cell != NULL && term->held != PROGRAM_NONE)
            v = retained_get(&cell->head[ALARM_VALUES + term->held], &p->vm.work);
        /* A slot is empty after an edit or an upgrade. */
        if (value_is_null(v) && (!term->is_given || (cell == NULL && p->vm.given != NULL)))
            v = stage_read(p, event, &term->code, term->path);
        values[i] = (struct vm_held){.value = v};
    }
    p->vm.held = held;
    p->vm.event = current;
}

static void evaluate_stored(struct pipeline *p, struct stage *stage, struct key key, const struct event *event)
{
    struct cell *cell = store_peek(&stage->store, key);
    struct event with_rows = *event;
    int64_t now_ms = p->vm.now_ms;
    if (stage->op->alarm->stores_all_keys) {
        p->vm.now_ms = alarm_tests_of(stage, cell)->tested_ms;
        alarm_condition_add_rows(p, stage, cell, p->vm.now_ms, &with_rows, &(int64_t){0});
    }
    alarm_terms_evaluate(p, stage, cell, &with_rows, ((struct alarm_context *)stage->context)->terms);
    p->vm.now_ms = now_ms;
}

const struct vm_held *alarm_terms_read(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    struct alarm_context *context = stage->context;
    memset(context->terms, 0, sizeof context->terms);
    if (alarm_has_event(cell))
        retained_event_deliver(p, stage, cell_key(&stage->store, cell), cell->head, evaluate_stored);
    return context->terms;
}

bool alarm_term_is_shown(const struct program_alarm_term *term, struct value v)
{
    return !term->may_be_secret || value_is_number(v) || v.kind == VALUE_DURATION || v.kind == VALUE_BOOL;
}

/* A plain number of milliseconds would not show its unit. */
static void put_duration(struct json_writer *w, int64_t ms)
{
    OWNED(text_builder) text = {0};
    text_append_format(&text, "%.15gs", (double)ms / 1000);
    json_put_text(w, text_builder_view(&text));
}

void alarm_terms_write(const struct program_alarm *alarm, uint32_t selected, const struct vm_held *values,
                       struct json_writer *w)
{
    json_begin_object(w);
    for (uint32_t i = 0; i < alarm->terms_count; i++) {
        const struct program_alarm_term *term = &alarm->terms[i];
        if ((selected >> i & 1) == 0 || term->is_literal || !alarm_term_is_shown(term, values[i].value)) continue;
        json_put_key(w, term->text.data);
        if (values[i].value.kind == VALUE_DURATION)
            put_duration(w, values[i].value.integer);
        else
            cell_view_put_short_value(w, values[i].value, VALUE_BYTES_MAX);
    }
    json_end_object(w);
}
