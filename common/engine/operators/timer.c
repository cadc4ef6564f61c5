/* The timer(d) source, which emits an event at every multiple of `d` since the Unix epoch. Its state is a single cell
 * that holds the next due time. */
#include "common/engine/streams.h"

/* Only replica 0 starts the timer, because events without a partition key belong to that replica. */
static void timer_source_start(struct pipeline *p, struct stage *stage, int64_t now_ms)
{
    struct cell *cell = store_get_or_create(&stage->store, (struct key){0});
    if (p->options.replica == 0) stage_set_due(p, stage, cell, period_end(&stage->op->period, now_ms));
}
static void timer_source_fire(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t due_ms)
{
    struct event event = {.kind = EVENT_BUILT, .type = stage->op->type, .time_ms = due_ms};
    const struct period *period = &stage->op->period;
    int64_t later_periods = (p->scheduler.target_ms - due_ms) / stage->op->number;
    if (later_periods >= LIMIT_TIMER_EVENTS_MAX) {
        p->counters.timer_periods_skipped += (uint64_t)later_periods;
        stage_set_due(p, stage, cell, period_start(period, period_end(period, p->scheduler.target_ms), 1));
        return;
    }
    stage_set_due(p, stage, cell, period_end(period, due_ms));
    stage_emit(p, stage, (struct key){0}, &event);
}
const struct operator_class timer_class = {.start = timer_source_start, .on_timer = timer_source_fire};
