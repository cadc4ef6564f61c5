/* The state machine and the timers of .alarm. */
#include "common/engine/operators/alarm.h"

#include "common/base/mem.h"
#include "common/engine/diagnose/cell_view.h"
#include "common/engine/vm/logic.h"

/* ---- Timers ---- */
static int64_t delay_ms(const struct stage *stage, const struct alarm_state *state)
{
    return state->is_active ? stage->op->alarm->clear_ms : stage->op->alarm->raise_ms;
}
/* Returns the time of the raise, clear or removal, or STORE_NEVER. */
static int64_t deadline_ms(const struct pipeline *p, const struct stage *stage, const struct alarm_state *state)
{
    if (state->start_ms == STORE_NEVER || state->is_retired) return state->start_ms;
    if (p->event_time != NULL)
        return outages_deadline(&p->event_time->outages, state->start_ms, delay_ms(stage, state));
    int64_t end_ms = state->start_ms + delay_ms(stage, state);
    return end_ms > stage->paused_ms ? STORE_NEVER : end_ms;
}
static int64_t reminder_ms(const struct pipeline *p, const struct stage *stage, const struct alarm_state *state)
{
    int64_t repeat_ms = stage->op->alarm->repeat_ms;
    return state->is_active && repeat_ms > 0 && !p->scheduler.has_ended ? state->announced_ms + repeat_ms : STORE_NEVER;
}
/* An outage can postpone the deadline after this call, so on_timer() computes it again. */
static void schedule(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    const struct alarm_state *state = alarm_state_of(stage, cell);
    int64_t due_ms = state->is_deferred ? 0 : clock_earlier(deadline_ms(p, stage, state), reminder_ms(p, stage, state));
    stage_set_due(p, stage, cell, clock_later(due_ms, p->scheduler.clock_ms));
}
static void start_timer(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t now_ms)
{
    struct alarm_state *state = alarm_state_of(stage, cell);
    state->is_deferred = now_ms == ALARM_LATER;
    state->start_ms = state->is_deferred ? 0 : state->is_retired ? now_ms : clock_earlier(now_ms, stage->paused_ms);
    schedule(p, stage, cell);
}

/* ---- Transitions ---- */
static void notify_observer(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    const struct alarm_context *context = stage->context;
    if (context->on_change == NULL) return;
    OWNED(text_builder) key = {0};
    const struct alarm_state *state = alarm_state_of(stage, cell);
    uint64_t steps_left = work_suspend(&p->vm.work);
    (void)value_append_json(&key, key_value(&p->vm.work, cell_key(&stage->store, cell)),
                            (struct value_text_limits){.depth = VALUE_DEPTH_MAX, .length = SIZE_MAX});
    work_resume(&p->vm.work, steps_left);
    context->on_change(context->observer, &(struct alarm_change){.stream = stage->op->type,
                                                                 .key = text_builder_view(&key),
                                                                 .time_ms = state->announced_ms,
                                                                 .is_raised = state->is_active});
}

static void announce(struct pipeline *p, struct stage *stage, struct cell *cell, enum alarm_transition transition)
{
    struct alarm_state *state = alarm_state_of(stage, cell);
    int64_t event_ms = p->vm.now_ms;
    p->vm.now_ms = clock_later(event_ms, stage->now_ms); /* A late event takes effect at the watermark. */
    state->announced_ms = state->is_active ? clock_later(p->vm.now_ms, state->announced_ms) : p->vm.now_ms;
    state->is_active = transition == ALARM_RAISED || transition == ALARM_REPEATED;
    if (transition == ALARM_RAISED) state->since_ms = state->announced_ms;
    if (transition != ALARM_REPEATED) state->start_ms = STORE_NEVER;
    if (transition != ALARM_REPEATED) notify_observer(p, stage, cell);
    alarm_output_run(p, stage, &(struct alarm_output){cell, transition, state->announced_ms, stage_emit, NULL});
    if (!state->is_active) retained_clear(&stage->store.pool, &cell->head[ALARM_LABELS]);
    p->vm.now_ms = event_ms;
}
/* Raises a normal key, or clears and forgets an active one. */
static void complete_delay(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    const struct alarm_state *state = alarm_state_of(stage, cell);
    announce(p, stage, cell, !state->is_active ? ALARM_RAISED : state->is_retired ? ALARM_REMOVED : ALARM_CLEARED);
    if (state->is_active)
        schedule(p, stage, cell);
    else
        store_remove(&stage->store, cell);
}
/* Reminders that were missed while the clock stood still become one. A simulation skips them only to bound its work. */
static void remind(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t due_ms)
{
    int64_t repeat_ms = stage->op->alarm->repeat_ms, missed = (p->scheduler.target_ms - due_ms) / repeat_ms;
    if (missed >= (p->options.has_virtual_clock ? LIMIT_TIMER_EVENTS_MAX : 1))
        alarm_state_of(stage, cell)->announced_ms = p->scheduler.target_ms - repeat_ms;
    else
        announce(p, stage, cell, ALARM_REPEATED);
}
static void on_timer(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t due_ms)
{
    struct alarm_state *state = alarm_state_of(stage, cell);
    if (state->is_deferred) {
        state->is_deferred = false;
        state->announced_ms = p->scheduler.target_ms;
        if (state->start_ms != STORE_NEVER) start_timer(p, stage, cell, p->scheduler.target_ms);
    } else if (deadline_ms(p, stage, state) <= due_ms) {
        complete_delay(p, stage, cell);
        return;
    } else if (reminder_ms(p, stage, state) <= due_ms) {
        remind(p, stage, cell, due_ms);
    }
    schedule(p, stage, cell);
}

/* ---- Events ---- */
static void explain(const struct stage *stage, const char *explanation)
{
    ((struct alarm_context *)stage->context)->explanation = explanation;
}
static void count_unknown(struct stage *stage, const char *explanation)
{
    counter_add(&stage->events_unknown, 1);
    explain(stage, explanation);
}
static bool is_retained(const struct pipeline *p)
{
    return p->vm.metadata != NULL && p->vm.metadata->is_retained;
}
#define RETAINED_EXPLANATION "a retained message may be old, so it does not change this alarm"

/* Returns the key's cell with the event stored in it, or NULL if the state budget admits no more keys. */
static struct cell *store_event(struct pipeline *p, struct stage *stage, struct cell *cell, const struct event *event)
{
    if (cell == NULL) {
        explain(stage, "the state budget is exhausted");
        if ((cell = stage_admit(p, stage, p->current.key)) == NULL) return NULL;
        alarm_state_of(stage, cell)->start_ms = STORE_NEVER;
    }
    retained_event_set(p, stage, cell->head, event);
    /* An active alarm has no time limit, and each of its outputs would carry the whole event to the sinks. */
    (void)retained_event_reduce(p, stage, cell->head);
    return cell;
}

/* `normal` is the result that leads to the normal state. It is unknown if it rests on only a part of an array. */
static enum program_truth test(struct pipeline *p, const struct stage *stage, const struct program_code *code,
                               const struct event *event, enum program_truth normal)
{
    /* An event that was buffered before an edit added prev() has bypassed that operator. */
    if (UNLIKELY(p->vm.given == NULL) && stage->index > 0 && stage[-1].op->kind == OPERATOR_PREV)
        return PROGRAM_UNKNOWN;
    p->vm.work.has_gaps = false;
    enum program_truth result = logic_truth(stage_read(p, event, code, PROGRAM_NONE));
    return result == normal && p->vm.work.has_gaps ? PROGRAM_UNKNOWN : result;
}
/* A result of upstream state says nothing about a recovery if it lacks events, as a window does during an outage. */
static bool lacks_events(const struct pipeline *p, const struct stage *stage)
{
    return p->current.is_incomplete || (stage_is_paused(stage) && p->scheduler.timers_firing > 0);
}
static enum program_truth test_clear(struct pipeline *p, const struct stage *stage, enum program_truth when,
                                     const struct event *event)
{
    if (when == PROGRAM_TRUE) return PROGRAM_FALSE;
    if (lacks_events(p, stage)) return PROGRAM_UNKNOWN;
    if (stage->op->alarm->clear.count > 0) return test(p, stage, &stage->op->alarm->clear, event, PROGRAM_TRUE);
    return when == PROGRAM_FALSE ? PROGRAM_TRUE : PROGRAM_UNKNOWN;
}
/* Starts or stops the timer that leads out of the key's state. */
static void apply_test(struct pipeline *p, struct stage *stage, struct cell *cell, bool is_leaving)
{
    struct alarm_state *state = alarm_state_of(stage, cell);
    explain(stage, !state->is_active ? "the alarm is pending"
                   : is_leaving      ? "the alarm is clearing"
                                     : "the alarm is active");
    if (!is_leaving && state->start_ms == STORE_NEVER) return;
    if (!is_leaving)
        state->start_ms = STORE_NEVER;
    else if (state->start_ms == STORE_NEVER || state->is_deferred)
        start_timer(p, stage, cell, stage->now_ms);
    /* An event that confirms the condition also covers the outages since its start. */
    if (is_leaving && state->start_ms + delay_ms(stage, state) <= stage->now_ms)
        complete_delay(p, stage, cell);
    else
        schedule(p, stage, cell);
}
static void on_condition(struct pipeline *p, struct stage *stage, const struct event *event)
{
    enum program_truth when = test(p, stage, &stage->op->code, event, PROGRAM_FALSE);
    struct alarm_context *context = stage->context;
    blind_keys_note(&context->blind, p->current.key, stage->store.seed, when != PROGRAM_UNKNOWN);
    struct cell *cell = stage_find(p, stage, p->current.key);
    bool is_active = cell != NULL && alarm_state_of(stage, cell)->is_active;
    enum program_truth leaves = is_active ? test_clear(p, stage, when, event) : when;
    if (!stage_accepts_event(p, stage)) {
        explain(stage, "the condition exceeded a limit");
    } else if (leaves == PROGRAM_UNKNOWN) {
        count_unknown(stage, "the condition is unknown, so the alarm does not change");
    } else if (cell != NULL && when != PROGRAM_TRUE && is_retained(p) && p->event_time == NULL) {
        explain(stage, RETAINED_EXPLANATION); /* On event time, the message's own time shows its age. */
    } else if (!is_active && leaves == PROGRAM_FALSE) {
        explain(stage, "`when` is false");
        if (cell != NULL) store_remove(&stage->store, cell);
    } else if ((cell = store_event(p, stage, cell, event)) != NULL) {
        apply_test(p, stage, cell, leaves == PROGRAM_TRUE);
    }
}

static bool has_null_part(struct pipeline *p, struct key key)
{
    uint32_t count = 0;
    struct value whole = key_value(&p->vm.work, key);
    const struct value *parts = whole.kind == VALUE_ARRAY ? value_items(&p->vm.work, whole, &count) : NULL;
    for (uint32_t i = 0; i < count; i++)
        if (value_is_null(parts[i])) return true;
    return key_is_set(key) && value_is_null(whole);
}
static void on_presence(struct pipeline *p, struct stage *stage, const struct event *event)
{
    bool has_expect = stage->op->alarm->has_expect;
    struct key key = has_expect ? alarm_expected_key(p, stage, p->current.key) : p->current.key;
    struct cell *cell = stage_find(p, stage, key);
    if (cell == NULL && has_null_part(p, p->current.key)) {
        count_unknown(stage, "the key is null or has a null part, so it names no device");
    } else if (cell == NULL ? has_expect : alarm_state_of(stage, cell)->is_retired) {
        explain(stage, "the key is not in the table of `expect`");
    } else if (cell != NULL && is_retained(p)) {
        explain(stage, RETAINED_EXPLANATION);
    } else if ((cell = store_event(p, stage, cell, event)) != NULL) {
        struct alarm_state *state = alarm_state_of(stage, cell);
        explain(stage, "the timer of `absent` restarts");
        if (state->is_unseen && key_equal(key, p->current.key)) state->is_unseen = false;
        if (state->is_active) announce(p, stage, cell, ALARM_CLEARED);
        start_timer(p, stage, cell, stage->now_ms);
    }
}

static void on_occurrence(struct pipeline *p, struct stage *stage, const struct event *event)
{
    struct cell *cell = stage_find(p, stage, p->current.key);
    if (cell != NULL && is_retained(p)) {
        explain(stage, RETAINED_EXPLANATION);
    } else if ((cell = store_event(p, stage, cell, event)) != NULL) {
        explain(stage, "the alarm is active");
        if (!alarm_state_of(stage, cell)->is_active) announce(p, stage, cell, ALARM_RAISED);
        start_timer(p, stage, cell, stage->now_ms);
    }
}

static bool on_event(struct pipeline *p, struct stage *stage, const struct event *event)
{
    switch (stage->op->alarm->form) {
    case PROGRAM_ALARM_CONDITION: on_condition(p, stage, event); return false;
    case PROGRAM_ALARM_ABSENCE: on_presence(p, stage, event); return false;
    case PROGRAM_ALARM_OCCURRENCE: on_occurrence(p, stage, event); return false;
    }
    UNREACHABLE();
}

/* ---- Adding and removing keys ---- */
void alarm_watch(struct pipeline *p, struct stage *stage, struct key key, int64_t now_ms)
{
    struct cell *cell = store_peek(&stage->store, key);
    if (cell == NULL) {
        /* A snapshot omits an empty stage, so the start of its pause must not matter. */
        if (stage_is_paused(stage) && store_is_empty(&stage->store)) stage->paused_ms = p->scheduler.clock_ms;
        cell = store_create(&stage->store, key);
        alarm_state_of(stage, cell)->is_unseen = true;
        start_timer(p, stage, cell, now_ms);
    } else if (alarm_state_of(stage, cell)->is_retired) {
        alarm_state_of(stage, cell)->is_retired = false;
        alarm_state_of(stage, cell)->start_ms = STORE_NEVER;
        retained_clear(&stage->store.pool, &cell->head[ALARM_LAST_ROW]);
        schedule(p, stage, cell);
    }
}

void alarm_retire(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t now_ms)
{
    struct alarm_state *state = alarm_state_of(stage, cell);
    if (!state->is_active) {
        store_remove(&stage->store, cell);
    } else if (!state->is_retired) {
        state->is_retired = true;
        start_timer(p, stage, cell, now_ms);
    }
}

static void announce_removal(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    announce(p, stage, cell, ALARM_REMOVED);
}
void alarm_remove(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    if (alarm_state_of(stage, cell)->is_active) clock_run_on_cell(p, stage, cell, announce_removal);
    store_remove(&stage->store, cell);
}

static void repeat_raise(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    int64_t time_ms = clock_later(stage->now_ms, alarm_state_of(stage, cell)->announced_ms);
    alarm_output_run(p, stage, &(struct alarm_output){cell, ALARM_RAISED, time_ms, stage_emit, NULL});
}
void alarm_raise_again(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    clock_run_on_cell(p, stage, cell, repeat_raise);
}

/* ---- Pauses, clock steps and edits ---- */
static void resume(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t paused_for_ms)
{
    struct alarm_state *state = alarm_state_of(stage, cell);
    if (!state->is_retired) state->start_ms = clock_shifted(state->start_ms, paused_for_ms);
    schedule(p, stage, cell);
}
static void shift(struct pipeline *p UNUSED, struct stage *stage, struct cell *cell, int64_t by_ms)
{
    struct alarm_state *state = alarm_state_of(stage, cell);
    state->start_ms = clock_shifted(state->start_ms, by_ms);
    state->announced_ms = clock_shifted(state->announced_ms, by_ms);
}
void alarm_restart_timers(struct pipeline *p, int64_t now_ms)
{
    for (struct stage **stage = p->alarms.stages; stage < p->alarms.stages + p->alarms.count; stage++)
        for (uint32_t i = 0; i < (*stage)->store.cells_used; i++) {
            struct cell *cell = (*stage)->store.cells[i];
            if (cell == NULL) continue;
            struct alarm_state *state = alarm_state_of(*stage, cell);
            state->is_deferred = now_ms == ALARM_LATER;
            if (!state->is_retired) state->start_ms = clock_later(state->start_ms, now_ms);
            schedule(p, *stage, cell);
        }
}
/* The durations are part of the schema, so that an edit of one of them schedules the cells again. */
static void describe(const struct program *program UNUSED, const struct stage *stage, struct schema *schema)
{
    const struct program_alarm *alarm = stage->op->alarm;
    uint64_t id = SCHEMA_ID((uint64_t)alarm->raise_ms, (uint64_t)alarm->clear_ms, (uint64_t)alarm->repeat_ms);
    schema_add(schema, (struct column){.id = id});
}
static void convert_cell(const struct conversion *c, struct cell *cell)
{
    const struct alarm_state *state = alarm_state_of(c->stage, cell);
    if ((state->start_ms == STORE_NEVER || clock_is_valid(state->start_ms)) && clock_is_valid(state->announced_ms))
        schedule(c->p, c->stage, cell);
}

/* ---- The operator ---- */
static void open_alarm(struct stage *stage, struct store_layout *layout)
{
    layout->head = (struct store_record){.values = ALARM_VALUES, .bytes = sizeof(struct alarm_state)};
    stage->context = mem_zalloc(sizeof(struct alarm_context));
}
static void close_alarm(struct stage *stage)
{
    blind_keys_free(&((struct alarm_context *)stage->context)->blind);
    free(stage->context);
}
static void shed(struct pipeline *p UNUSED, struct stage *stage, struct cell *cell)
{
    for (uint32_t i = 0; i < RETAINED_EVENT_VALUES; i++) retained_clear(&stage->store.pool, &cell->head[i]);
}
static bool validate(struct pipeline *p, const struct stage *stage, struct cell *cell)
{
    const struct alarm_state *state = alarm_state_of(stage, cell);
    return (state->start_ms == STORE_NEVER || clock_is_valid(state->start_ms)) && clock_is_valid(state->since_ms) &&
           clock_is_valid(state->announced_ms) && (state->is_active || !state->is_retired) &&
           key_is_valid(cell_key(&stage->store, cell)) && retained_event_is_valid(p, cell->head) &&
           retained_are_values(&cell->head[ALARM_LABELS], ALARM_VALUES - ALARM_LABELS);
}
bool alarm_is_clearing(const struct stage *stage, struct cell *cell)
{
    const struct alarm_state *state = alarm_state_of(stage, cell);
    return stage->op->alarm->form == PROGRAM_ALARM_CONDITION && state->is_active && state->start_ms != STORE_NEVER;
}
static void inspect(struct cell_view *view)
{
    const struct alarm_state *state = alarm_state_of(view->stage, view->cell);
    bool is_absence = view->stage->op->alarm->form == PROGRAM_ALARM_ABSENCE;
    const char *name = !state->is_active ? (is_absence ? "normal" : "pending")
                                         : (alarm_is_clearing(view->stage, view->cell) ? "clearing" : "active");
    if (!cell_view_begin_row(view)) return;
    json_field_cstr(view->w, "state", name);
    cell_view_time(view, "since", state->is_active ? state->since_ms : STORE_NEVER);
    json_end_object(view->w);
    cell_view_event_row(view, view->cell->head);
}
const struct operator_class alarm_class = {.open = open_alarm,
                                           .close = close_alarm,
                                           .on_event = on_event,
                                           .on_timer = on_timer,
                                           .shift = shift,
                                           .resume = resume,
                                           .shed = shed,
                                           .validate = validate,
                                           .describe = describe,
                                           .convert_cell = convert_cell,
                                           .inspect = inspect};
