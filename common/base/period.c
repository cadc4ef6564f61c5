/* Numbers the periods, where period 0 starts in 1970, and converts between those numbers and instants. */
#include "common/base/period.h"

#include "common/base/clock.h"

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
    return start_of(period, number_at(period, ms) + 1);
}

int64_t period_start(const struct period *period, int64_t end_ms, int64_t count)
{
    if (period->zone == NULL && period->months == 0) return end_ms - count * period->length_ms;
    return start_of(period, number_at(period, end_ms - 1) + 1 - count);
}
