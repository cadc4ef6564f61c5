/* Finds the boundaries of periods. See period.h. */
#include "common/base/period.h"

#include "common/base/clock.h"

#define SHORT_PERIOD_MS_MAX (CLOCK_DAY_MS / 24)

/* ---- Short periods, which repeat when the clock is set back ---- */
static bool is_short(const struct period *period)
{
    return period->zone != NULL && period->months == 0 && period->length_ms <= SHORT_PERIOD_MS_MAX;
}

/* Returns the last boundary up to `ms` on a clock that always has the span's UTC offset. */
static int64_t round_down(const struct period *period, struct zone_span span, int64_t ms)
{
    int64_t shift_ms = span.offset_ms - period->offset_ms;
    return clock_floor_div(ms + shift_ms, period->length_ms) * period->length_ms - shift_ms;
}

/* True if the local clock shows a boundary at the instant `ms`, or skips one. */
static bool is_boundary(const struct period *period, int64_t ms)
{
    struct zone_span span = zone_span_at(period->zone, ms);
    int64_t skipped_ms = span.offset_ms - zone_span_at(period->zone, ms - 1).offset_ms;
    return ms - round_down(period, span, ms) <= clock_later(skipped_ms, 0);
}

static int64_t short_period_end(const struct period *period, int64_t ms)
{
    do {
        struct zone_span span = zone_span_at(period->zone, ms);
        int64_t end_ms = round_down(period, span, ms) + period->length_ms;
        if (end_ms < span.until_ms) return end_ms;
        ms = span.until_ms;
    } while (!is_boundary(period, ms));
    return ms;
}

static int64_t short_period_start(const struct period *period, int64_t ms, int64_t count)
{
    while (count > 0) {
        struct zone_span span = zone_span_at(period->zone, ms - 1);
        int64_t last_ms = round_down(period, span, ms - 1), start_ms = last_ms - (count - 1) * period->length_ms;
        if (start_ms >= span.from_ms) return start_ms;
        ms = span.from_ms;
        count -= (last_ms - round_down(period, span, ms)) / period->length_ms + is_boundary(period, ms);
    }
    return ms;
}

/* ---- Other periods, which are numbered from the start of 1970 ---- */
static int64_t number_at(const struct period *period, int64_t ms)
{
    int64_t local_ms = (period->zone == NULL ? ms : zone_latest_local(period->zone, ms)) - period->offset_ms;
    if (period->months == 0) return clock_floor_div(local_ms, period->length_ms);
    struct clock_date date = clock_civil_from_days(clock_floor_div(local_ms, CLOCK_DAY_MS));
    return clock_floor_div((date.year - 1970) * 12 + date.month - 1, period->months);
}

static int64_t month_start(int64_t months_since_1970)
{
    int64_t years = clock_floor_div(months_since_1970, 12);
    return clock_days_from_civil(1970 + years, (unsigned)(months_since_1970 - years * 12) + 1, 1) * CLOCK_DAY_MS;
}

static int64_t start_of(const struct period *period, int64_t number)
{
    int64_t local_ms =
        period->offset_ms + (period->months == 0 ? number * period->length_ms : month_start(number * period->months));
    return period->zone == NULL ? local_ms : zone_instant(period->zone, local_ms);
}

int64_t period_end(const struct period *period, int64_t ms)
{
    return is_short(period) ? short_period_end(period, ms) : start_of(period, number_at(period, ms) + 1);
}

int64_t period_start(const struct period *period, int64_t end_ms, int64_t count)
{
    if (period->zone == NULL && period->months == 0) return end_ms - count * period->length_ms;
    if (is_short(period)) return short_period_start(period, end_ms, count);
    return start_of(period, number_at(period, end_ms - 1) + 1 - count);
}
