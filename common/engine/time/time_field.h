/* Converts the value of a source's `time:` expression to a timestamp, and explains times that are invalid or
 * implausible. */
#pragma once

#include "common/engine/value/unix_time.h"

/* Converts a timestamp, an ISO 8601 or SQL timestamp string, or a number of `unit`s since 1970, which may be quoted.
 * Returns false for other values, and for times outside the years 1 to 9999. */
bool time_field_convert(struct value field, enum program_time_unit unit, int64_t *ms);
/* Converts a time with its full precision. The unit of a number is guessed, and is milliseconds by default. */
bool time_field_convert_ns(struct value field, int64_t *ns);

enum time_problem_kind {
    TIME_MISSING,
    TIME_UNREADABLE,
    TIME_WRONG_UNIT,
    TIME_TOO_OLD, /* Before the year 2000. The event is still accepted. */
    TIME_AHEAD, /* Rejected for being ahead of the wall clock, or after the year 2099. */
    TIME_WAITING, /* From the future, but accepted. */
    TIME_PROBLEM_KINDS,
};
struct time_problem {
    uint64_t count;
    /* The members below describe one of the events. Clear this flag to have the next event described. */
    bool has_sample;
    /* NUL-terminated. The topic and the cause contain untrusted input and may be truncated. */
    char topic[128], cause[160], fix[128];
};
struct time_problems { /* A zeroed struct is empty. It is not part of the pipeline's state. */
    struct time_problem of[TIME_PROBLEM_KINDS];
};

/* Like time_field_convert, but also records an invalid or implausible time. `problems` may be NULL. */
bool time_field_read(struct value field, enum program_time_unit unit, struct text topic, struct time_problems *problems,
                     int64_t *ms);
enum time_ahead { TIME_AHEAD_WAITS, TIME_AHEAD_TOO_FAR, TIME_AHEAD_NO_CAPACITY };
/* Records an event from the future and its outcome. `problems` may be NULL. */
void time_field_record_ahead(struct time_problems *problems, struct text topic, int64_t time_ms, int64_t arrival_ms,
                             enum time_ahead outcome);
