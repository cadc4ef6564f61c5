/* The timer(d) source, which emits an event at every multiple of `d` since the Unix epoch. Its state is a single cell,
 * whose timer is the next time. */
#include "common/engine/operators/timer.h"

#include "common/base/mem.h"

struct timer_state { /* The raw bytes of the cell. */
    int64_t started_ms; /* The timer has not fired for this time or earlier ones since it last started. */
    int64_t left_ms; /* The last time that fired before a step back restarted the timer, or 0. */
    int64_t done_ms; /* Equals `left_ms` while that time need not fire again when the clock returns, otherwise 0. */
    int64_t missed_ms, resumed_ms; /* The first time that the latest steps have missed, and the end of those steps. */
};

/* Returns NULL unless the stage is a timer that has started. */
static struct timer_state *state_of(const struct stage *stage)
{
    struct cell *cell = stage->class == &timer_class ? store_peek(&stage->store, (struct key){0}) : NULL;
    return cell == NULL ? NULL : cell_bytes(&stage->store, cell);
}

static void timer_source_open(struct stage *stage UNUSED, struct store_layout *layout)
{
    layout->head.bytes = sizeof(struct timer_state);
}

/* The cells of 0.6.0 have no bytes. A column lets them open with a zeroed state. */
static void timer_source_describe(const struct program *program UNUSED, const struct stage *stage UNUSED,
                                  struct schema *schema)
{
    schema_add(schema, (struct column){.size.bytes = sizeof(struct timer_state)});
}

static bool timer_source_validate(struct pipeline *p UNUSED, const struct stage *stage, struct cell *cell)
{
    const struct timer_state *state = cell_bytes(&stage->store, cell);
    return clock_is_valid(state->missed_ms) && clock_is_valid(state->resumed_ms);
}

/* Only replica 0 starts the timer, because events without a partition key belong to that replica. */
static void timer_source_start(struct pipeline *p, struct stage *stage, int64_t now_ms)
{
    struct cell *cell = store_get_or_create(&stage->store, (struct key){0});
    if (p->options.replica != 0) return;
    ((struct timer_state *)cell_bytes(&stage->store, cell))->started_ms = now_ms;
    stage_set_due(p, stage, cell, period_end(&stage->op->period, now_ms));
}

static int64_t latest_time(const struct period *period, int64_t now_ms)
{
    return period_start(period, period_end(period, now_ms), 1);
}

/* A time that fires again under a clock that is behind can undo the command of another timer, as an ON undoes an OFF.
 * That timer must therefore fire again when the clock returns. A faster timer is taken for a heartbeat. */
static void undo_other_timers(const struct pipeline *p, const struct stage *fired)
{
    for (struct stage **stage = p->scheduler.stages; stage < p->scheduler.stages + p->scheduler.stages_count; stage++)
        if (*stage != fired && state_of(*stage) != NULL && (*stage)->op->number <= fired->op->number)
            state_of(*stage)->done_ms = 0;
}

static void timer_source_fire(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t due_ms)
{
    struct event event = {.kind = EVENT_BUILT, .type = stage->op->type, .time_ms = due_ms};
    int64_t later_periods = (p->scheduler.target_ms - due_ms) / stage->op->number;
    if (later_periods >= timer_events_max(p)) {
        p->counters.timer_periods_skipped += (uint64_t)later_periods;
        stage_set_due(p, stage, cell, latest_time(&stage->op->period, p->scheduler.target_ms));
        return;
    }
    stage_set_due(p, stage, cell, period_end(&stage->op->period, due_ms));
    const struct timer_state *state = cell_bytes(&stage->store, cell);
    if (UNLIKELY(due_ms < state->left_ms)) undo_other_timers(p, stage);
    /* The clock has returned while the pipeline was not running. */
    if (UNLIKELY(due_ms == state->done_ms) && due_ms != 0 && p->scheduler.overdue_ms > LIMIT_CLOCK_HOLD_MS) return;
    stage_emit(p, stage, (struct key){0}, &event);
}

const struct operator_class timer_class = {.open = timer_source_open,
                                           .start = timer_source_start,
                                           .on_timer = timer_source_fire,
                                           .validate = timer_source_validate,
                                           .describe = timer_source_describe};

/* ---- Clock steps ---- */
/* True if a clock that is `behind_ms` before the last time that fired has only been corrected. Waiting for that time
 * then repeats nothing. After a longer step, the timer has been following a wrong clock and must not stay silent. */
static bool is_correction(int64_t behind_ms, int64_t period_ms)
{
    return behind_ms <= clock_later(LIMIT_CLOCK_HOLD_MS, clock_earlier(period_ms, LIMIT_TIMER_HOLD_MS));
}

void timer_step(struct pipeline *p, struct stage *stage, int64_t to_ms)
{
    struct cell *cell = store_find(&stage->store, (struct key){0});
    if (cell == NULL || cell->due_ms == STORE_NEVER || p->is_legacy) {
        timer_source_start(p, stage, to_ms);
        return;
    }
    struct timer_state *state = cell_bytes(&stage->store, cell);
    int64_t last_ms = latest_time(&stage->op->period, cell->due_ms - 1);
    int64_t missed_ms = latest_time(&stage->op->period, to_ms);
    bool has_fired = last_ms > state->started_ms;
    state->resumed_ms = clock_earlier(state->resumed_ms, to_ms);
    if (to_ms < last_ms && !(has_fired && is_correction(last_ms - to_ms, stage->op->number))) {
        if (has_fired) state->left_ms = state->done_ms = last_ms;
        state->missed_ms = 0;
        timer_source_start(p, stage, to_ms);
    } else if (missed_ms >= cell->due_ms && missed_ms == state->done_ms &&
               !is_correction(missed_ms - p->scheduler.clock_ms, stage->op->number)) {
        /* A machine without a battery clock boots with an old time, and then returns to where it was. */
        stage_set_due(p, stage, cell, period_end(&stage->op->period, to_ms));
    } else if (missed_ms >= cell->due_ms) {
        if (state->missed_ms == 0 || last_ms > state->resumed_ms) state->missed_ms = missed_ms;
        state->resumed_ms = to_ms;
        stage_set_due(p, stage, cell, missed_ms);
    }
}

/* True if the events of the stream `from` reach the stream `to`. */
static bool reaches(const struct pipeline *p, uint32_t from, uint32_t to)
{
    bool *is_reached = mem_zalloc_array(p->program->streams_count, sizeof *is_reached);
    is_reached[from] = true;
    for (const uint32_t *s = p->scheduler.stream_order; s < p->scheduler.stream_order + p->program->streams_count;
         s++) {
        const struct program_stream *stream = &p->program->streams[*s];
        for (uint32_t i = 0; i < stream->inputs_count && !program_is_table_input(stream, i); i++)
            is_reached[*s] |= stream->inputs[i].kind == PROGRAM_INPUT_STREAM && is_reached[stream->inputs[i].stream];
    }
    bool result = is_reached[to];
    free(is_reached);
    return result;
}

uint64_t timer_skipped_age_ms(const struct pipeline *p, uint32_t stream, int64_t time_ms)
{
    int64_t until_ms = time_ms;
    for (uint32_t i = 0; i < p->scheduler.stages_count; i++) {
        const struct timer_state *state = state_of(p->scheduler.stages[i]);
        if (state != NULL && state->missed_ms != 0 && state->missed_ms <= time_ms && until_ms < state->resumed_ms &&
            reaches(p, p->scheduler.stages[i]->stream, stream))
            until_ms = state->resumed_ms;
    }
    return (uint64_t)(until_ms - time_ms);
}
