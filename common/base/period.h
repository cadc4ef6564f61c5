/* The boundaries of time windows and timers. The functions are pure. Times are milliseconds since the Unix epoch.
 *
 * Boundaries are evenly spaced on the local clock, counted from the start of 1970. Each lies at the first instant at
 * which that clock shows it or has passed it. Periods therefore vary in length if they have a zone or count months.
 * A period of up to an hour also ends when the clock shows a boundary again after it was set back. */
#pragma once

#include "common/base/zone.h"

struct period {
    int64_t length_ms; /* The length on the local clock. Ignored if `months` is set. */
    int64_t months;
    int64_t offset_ms; /* Shifts all boundaries on the local clock. */
    const struct zone *zone; /* Borrowed. NULL means UTC. */
};

/* Returns the first boundary after `ms`, which is the exclusive end of the period that contains `ms`. */
int64_t period_end(const struct period *period, int64_t ms);
/* Returns the start of the `count` consecutive periods that end at the boundary `end_ms`. */
int64_t period_start(const struct period *period, int64_t end_ms, int64_t count);
