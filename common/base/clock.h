/* System clocks and timestamp conversion. Use monotonic time for timers and wall time for stored records. All functions
 * are thread-safe. The formatting and parsing functions do not read a clock. */
#pragma once

#include <stdint.h>

#include "common/base/text.h"

uint64_t clock_monotonic_ns(void);
uint64_t clock_monotonic_ms(void);
uint64_t clock_thread_ns(void); /* CPU time consumed by the calling thread. */
uint64_t clock_wall_ms(void); /* Milliseconds since the Unix epoch. */

#define CLOCK_RFC3339_BYTES 25 /* Fits "2026-03-01T10:00:03.123Z" and the terminator. */
#define CLOCK_MINUTE_MS INT64_C(60000)
#define CLOCK_HOUR_MS INT64_C(3600000)
#define CLOCK_DAY_MS (24 * CLOCK_HOUR_MS)
#define CLOCK_MS_MIN INT64_C(-62135596800000) /* Start of year 1. */
#define CLOCK_MS_MAX INT64_C(253402300799999) /* End of year 9999. */
static inline bool clock_is_valid(int64_t ms)
{
    return ms >= CLOCK_MS_MIN && ms <= CLOCK_MS_MAX;
}
static inline int64_t clock_earlier(int64_t a_ms, int64_t b_ms)
{
    return a_ms < b_ms ? a_ms : b_ms;
}
static inline int64_t clock_later(int64_t a_ms, int64_t b_ms)
{
    return a_ms > b_ms ? a_ms : b_ms;
}
/* Returns ms + by_ms, clamped to the valid times. INT64_MIN and INT64_MAX mean "never" and stay unchanged. */
static inline int64_t clock_shifted(int64_t ms, int64_t by_ms)
{
    int64_t sum;
    if (ms == INT64_MIN || ms == INT64_MAX || __builtin_add_overflow(ms, by_ms, &sum)) return ms;
    return clock_later(CLOCK_MS_MIN, clock_earlier(sum, CLOCK_MS_MAX));
}

/* Formats Unix milliseconds as UTC. `ms` is clamped to the years 1 to 9999. */
void clock_format_rfc3339(int64_t ms, char out[CLOCK_RFC3339_BYTES]);
/* Converts a proleptic Gregorian date to days since 1970-01-01, using Howard Hinnant's days_from_civil algorithm. */
int64_t clock_days_from_civil(int64_t year, unsigned month, unsigned day);
struct clock_date {
    int64_t year, month, day; /* Months and days start at 1. */
};
struct clock_date clock_civil_from_days(int64_t days); /* The inverse of clock_days_from_civil. */
int64_t clock_weekday(int64_t days); /* Returns the ISO 8601 weekday, from 1 for Monday to 7 for Sunday. */
/* Divides by a positive `unit` and rounds down, also for times before 1970. */
static inline int64_t clock_floor_div(int64_t time, int64_t unit)
{
    return time / unit - (time % unit < 0);
}
/* Parses an RFC 3339 timestamp, including variants common in data loggers. The separator may be "T", "t" or a space.
 * Without an offset, the text may end after the day or the minute. " UTC" may follow. Fractional seconds are truncated
 * to milliseconds. A timestamp without a zone uses the offset `zone_ms`. Returns ERR_PARSE on invalid input. */
MUST_CHECK int clock_parse_time(struct text source, int64_t zone_ms, int64_t *ms);
/* Like clock_parse_time with an offset of 0, but returns ERR_PARSE if the timestamp has a zone. */
MUST_CHECK int clock_parse_local_time(struct text source, int64_t *local_ms);
/* Parses a UTC offset such as "Z", "+02:00", "+0200" or "+02". Returns ERR_PARSE on invalid input. */
MUST_CHECK int clock_parse_zone(struct text source, int64_t *zone_ms);
/* Consumes a VPL timestamp literal (an RFC 3339 date or date-time) from the start of *source. A following sign is part
 * of the literal only if "hh:mm" comes after it. On ERR_PARSE, *source starts at or just after the error. */
MUST_CHECK int clock_consume_time_literal(struct text *source, int64_t *ms);
