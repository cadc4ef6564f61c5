/* Opens and closes gaps. See gap.h. */
#include "common/engine/time/gap.h"

#include "common/engine/operators/alarm.h"

static void close_at(struct pipeline *p, int64_t until_ms)
{
    p->gap = (struct gap){until_ms, GAP_CLOSED};
    for (uint32_t i = 0; i < p->stages.stateful_count; i++)
        if (p->stages.stateful[i]->class == &window_class) window_cross_gap(p, p->stages.stateful[i]);
}

void pipeline_open_gap(struct pipeline *p, uint64_t now_ms)
{
    p->gap = (struct gap){clock_later((int64_t)now_ms, p->scheduler.clock_ms), GAP_OPEN};
    if (p->event_time == NULL) close_at(p, p->gap.until_ms);
    alarm_restart_timers(p, ALARM_LATER);
}

/* A log repeats old records, so they do not show how much another source has lost. */
static bool can_close(const struct pipeline *p, const struct source *source)
{
    if (p->vm.metadata != NULL && p->vm.metadata->is_retained) return false;
    for (const struct source *other = p->routes.sources;
         source_is_log(p, source) && other < p->routes.sources + p->routes.sources_count; other++)
        if (other->from->time.code.count > 0 && !source_is_log(p, other)) return false;
    return true;
}

void gap_close(struct pipeline *p, const struct source *source, int64_t time_ms)
{
    /* Another source or `idle` has moved the watermark past the restore. */
    if (p->scheduler.clock_ms > p->gap.until_ms) {
        p->gap.phase = GAP_CLOSED;
    } else if (can_close(p, source)) {
        close_at(p, time_ms);
        /* The restored events that wait for the watermark can start timers, which must restart too. */
        event_time_drain(p, clock_earlier(p->event_time->newest_ms, time_ms - p->watermark.lateness_ms));
        alarm_restart_timers(p, time_ms);
    }
}

void gap_step_clock(struct pipeline *p, int64_t from_ms, int64_t to_ms)
{
    if (p->gap.phase == GAP_OPEN && p->scheduler.clock_ms <= p->gap.until_ms)
        p->gap.until_ms = clock_later(to_ms, p->scheduler.clock_ms);
    else if (p->gap.phase == GAP_CLOSED && p->event_time == NULL)
        p->gap.until_ms = clock_shifted(p->gap.until_ms, to_ms - from_ms);
}

bool gap_read(struct gap *out, struct bytes in)
{
    return bytes_take(&in, out, sizeof *out) && out->phase <= GAP_CLOSED && clock_is_valid(out->until_ms);
}
