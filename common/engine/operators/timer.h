/* The timer(d) source, and what a step of the wall clock does to it. */
#pragma once

#include "common/engine/streams.h"

/* If more periods are due at once, only the last one fires. */
static inline int64_t timer_events_max(const struct pipeline *p)
{
    return clock_later(p->options.timer_events_max, LIMIT_TIMER_EVENTS_MAX);
}
/* Sets the timer's next time before the clock steps to `to_ms`. That time is at most `to_ms` if the step misses one. */
void timer_step(struct pipeline *p, struct stage *stage, int64_t to_ms);
/* Returns how much of the age of a stream's event with the time `time_ms` has passed in a clock step. This is 0 unless
 * the event can stem from a missed time of a timer, which includes the results of a later delay or window. */
uint64_t timer_skipped_age_ms(const struct pipeline *p, uint32_t stream, int64_t time_ms);
