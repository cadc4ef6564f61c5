/* Counts the events that cannot clear an active alarm because they are incomplete. See stuck_alarms.h. */
#include "common/engine/diagnose/stuck_alarms.h"

#include "common/engine/operators/alarm.h"

/* Returns the condition that clears the alarm. */
static const struct program_alarm_condition *clearing_condition(const struct program_alarm *alarm)
{
    const struct program_alarm_condition *condition = alarm->conditions;
    while (!text_is(condition->name, alarm->clear.count > 0 ? "clear" : "when")) condition++;
    return condition;
}

/* The terms prev() and latest() have values even if the event is unrelated to the condition. They therefore count only
 * in a condition that reads no field directly. */
void stuck_alarms_note(struct pipeline *p, struct stage *stage, const struct event *event)
{
    const struct program_alarm *alarm = stage->op->alarm;
    struct alarm_context *context = stage->context;
    uint32_t terms = clearing_condition(alarm)->terms, fields = 0, present = 0, missing = 0;
    uint64_t steps_left = work_suspend(&p->vm.work);
    for (uint32_t i = 0; i < alarm->terms_count; i++) {
        const struct program_alarm_term *term = &alarm->terms[i];
        bool is_field = term->path != PROGRAM_NONE;
        if ((terms >> i & 1) == 0 || !(is_field || (term->is_given && p->vm.given != NULL))) continue;
        if (is_field) fields |= 1u << i;
        if (value_is_null(stage_read(p, event, &term->code, term->path)))
            missing |= 1u << i;
        else
            present |= 1u << i;
    }
    work_resume(&p->vm.work, steps_left);
    if ((fields != 0 ? present & fields : present) == 0) return;
    uint32_t stuck_count = context->stuck.count;
    blind_keys_update(&context->stuck, p->current.key, stage->store.seed, false);
    if (context->stuck.count > stuck_count)
        context->missing_terms = (stuck_count > 0 ? context->missing_terms : 0) | missing;
}

/* A timer may have cleared a listed key since its last event, or a user may have removed its alarm. */
static bool has_stuck_key(struct stage *stage)
{
    const struct blind_keys *stuck = &((const struct alarm_context *)stage->context)->stuck;
    for (uint32_t i = 0; i < stuck->count; i++) {
        struct key key;
        struct cell *cell = blind_key_get(&stuck->items[i], &key) ? store_peek(&stage->store, key) : NULL;
        if (cell != NULL && alarm_state_of(stage, cell)->is_active && !alarm_is_clearing(stage, cell)) return true;
    }
    return false;
}

bool stuck_alarms_describe(const struct pipeline *p, struct text_builder *out)
{
    for (uint32_t i = 0; i < p->alarms.count; i++) {
        struct stage *stage = p->alarms.stages[i];
        if (!has_stuck_key(stage)) continue;
        const struct program_alarm *alarm = stage->op->alarm;
        uint32_t missing = ((const struct alarm_context *)stage->context)->missing_terms;
        text_append_format(out, "stream %.*s, line %u: an active alarm cannot clear, because `%.*s` is unknown",
                           TEXT_ARGS(stage->op->type), stage->op->line, TEXT_ARGS(clearing_condition(alarm)->name));
        for (uint32_t term = 0, count = 0; term < alarm->terms_count; term++)
            if (missing >> term & 1)
                text_append_format(out, "%s `%s`", count++ == 0 ? " for events without" : " or",
                                   alarm->terms[term].text.data);
        return true;
    }
    return false;
}
