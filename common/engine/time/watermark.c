/* The event-time watermark. See watermark.h for its definition. */
#include "common/engine/time/watermark.h"

#include "common/base/clock.h"
#include "common/base/limits.h"

static const struct watermark_log *log_of(const struct watermark *w, const struct watermark_connection *c)
{
    return &w->logs[c - w->connections];
}

static bool is_quiet(const struct watermark *w, const struct watermark_connection *c)
{
    return log_of(w, c)->count == 0 ? c->listening == PIPELINE_QUIET : log_of(w, c)->slowest == NULL;
}

static int64_t progress_of(const struct watermark *w, const struct watermark_connection *c)
{
    if (log_of(w, c)->slowest != NULL) return log_of(w, c)->slowest->newest_ms;
    if (LIKELY(w->idle_ms == 0) || c->newest_ms == WATERMARK_NONE) return c->newest_ms;
    int64_t idle_ms = w->wall_ms - c->raised_ms;
    return idle_ms < w->idle_ms ? c->newest_ms : clock_earlier(c->newest_ms + idle_ms, CLOCK_MS_MAX);
}

int64_t watermark_compute(struct watermark *w)
{
    int64_t slowest_busy = INT64_MAX, fastest_quiet = WATERMARK_NONE;
    w->follows_wall = true;
    for (const struct watermark_connection *c = w->connections, *end = c + w->connections_count; c < end; c++) {
        if (!c->is_timed) continue;
        if (c->listening == PIPELINE_NOT_LISTENING || w->wall_ms < c->grace_end_ms) return WATERMARK_NONE;
        if (is_quiet(w, c))
            fastest_quiet = clock_later(fastest_quiet, progress_of(w, c));
        else
            slowest_busy = clock_earlier(slowest_busy, progress_of(w, c));
    }
    int64_t progress = slowest_busy == INT64_MAX ? fastest_quiet : slowest_busy;
    if (w->is_capped && progress > w->wall_ms) return w->wall_ms - w->lateness_ms;
    w->follows_wall = w->idle_ms > 0;
    return progress == WATERMARK_NONE ? progress : progress - w->lateness_ms;
}

/* Returns the wall-clock time at which the connection's progress reaches `progress_ms`, or INT64_MAX. */
static int64_t progress_reaches_at(const struct watermark *w, const struct watermark_connection *c, int64_t progress_ms)
{
    if (log_of(w, c)->slowest != NULL) return log_of(w, c)->slowest->newest_ms >= progress_ms ? 0 : INT64_MAX;
    if (c->newest_ms >= progress_ms) return 0;
    if (w->idle_ms == 0 || c->newest_ms == WATERMARK_NONE || progress_ms > CLOCK_MS_MAX) return INT64_MAX;
    return c->raised_ms + clock_later(w->idle_ms, progress_ms - c->newest_ms);
}

int64_t watermark_reaches_at(const struct watermark *w, int64_t time_ms)
{
    if (time_ms == INT64_MAX) return INT64_MAX;
    int64_t progress_ms = time_ms + w->lateness_ms, at_ms = w->is_capped ? progress_ms : 0;
    int64_t slowest_busy = INT64_MIN, fastest_quiet = INT64_MAX;
    for (const struct watermark_connection *c = w->connections, *end = c + w->connections_count; c < end; c++) {
        if (!c->is_timed) continue;
        if (c->listening == PIPELINE_NOT_LISTENING) return INT64_MAX;
        at_ms = clock_later(at_ms, c->grace_end_ms);
        if (is_quiet(w, c))
            fastest_quiet = clock_earlier(fastest_quiet, progress_reaches_at(w, c, progress_ms));
        else
            slowest_busy = clock_later(slowest_busy, progress_reaches_at(w, c, progress_ms));
    }
    return clock_later(at_ms, slowest_busy == INT64_MIN ? fastest_quiet : slowest_busy);
}

void watermark_set_listening(struct watermark *w, struct watermark_connection *c, enum pipeline_listening state)
{
    bool was_down = c->listening == PIPELINE_NOT_LISTENING, is_down = state == PIPELINE_NOT_LISTENING;
    c->listening = state;
    w->follows_wall = true;
    if (is_down && !was_down) c->down_ms = w->wall_ms;
    if (is_down || !was_down) return;
    int64_t outage_ms = w->wall_ms - c->down_ms, grace_left_ms = clock_later(c->grace_end_ms - c->down_ms, 0);
    c->raised_ms = clock_shifted(c->raised_ms, outage_ms);
    c->grace_end_ms = clock_shifted(w->wall_ms, clock_earlier(grace_left_ms + outage_ms, LIMIT_OUTAGE_GRACE_MS));
}

void watermark_shift(struct watermark *w, int64_t by_ms)
{
    w->stepped_from_ms = clock_later(w->stepped_from_ms, w->wall_ms);
    w->wall_ms = clock_shifted(w->wall_ms, by_ms);
    w->follows_wall = true;
    for (struct watermark_connection *c = w->connections, *end = c + w->connections_count; c < end; c++) {
        c->raised_ms = clock_shifted(c->raised_ms, by_ms);
        c->down_ms = clock_shifted(c->down_ms, by_ms);
        c->grace_end_ms = clock_shifted(c->grace_end_ms, by_ms);
    }
}

bool watermark_connection_is_valid(const struct watermark_connection *c)
{
    return c->listening <= PIPELINE_QUIET && (c->newest_ms == WATERMARK_NONE || clock_is_valid(c->newest_ms)) &&
           clock_is_valid(c->raised_ms) && clock_is_valid(c->down_ms) && clock_is_valid(c->grace_end_ms);
}
