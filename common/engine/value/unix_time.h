/* Converts numbers of seconds, milliseconds, microseconds or nanoseconds since 1970 to timestamps. */
#pragma once

#include "common/vpl/program/program.h"
#include "common/engine/value/value.h"

/* Times from the year 2000 up to the year 2100 are plausible. A number is plausible in at most one unit. */
#define TIME_PLAUSIBLE_MIN_MS INT64_C(946684800000)
#define TIME_PLAUSIBLE_END_MS INT64_C(4102444800000)
static inline bool time_is_plausible(int64_t ms)
{
    return ms >= TIME_PLAUSIBLE_MIN_MS && ms < TIME_PLAUSIBLE_END_MS;
}

extern const int64_t unix_time_units_per_second[PROGRAM_TIME_UNITS];

/* These functions also accept quoted numbers. */
/* Returns the unit in which `number` is plausible, or `fallback` if there is none or `number` is not a number. */
enum program_time_unit unix_time_detect_unit(struct value number, enum program_time_unit fallback);
/* Returns a timestamp. Returns null for other types, and for times outside the years 1 to 9999. */
struct value unix_time_convert(struct value number, enum program_time_unit unit);
