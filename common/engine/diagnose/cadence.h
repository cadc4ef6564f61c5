/* Learns the rhythm of a series of arrivals, and decides whether the next arrival is overdue.
 *
 * Only a steady series can be overdue. It is steady if its recent gaps were short, or repeated with the same length.
 * The next arrival is overdue after 45 s, or after four to eight times the longest pause that is usual for the series.
 * Times are in milliseconds on any clock that does not go back. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#define CADENCE_PAUSE_CLASSES 16u

struct cadence { /* A zeroed struct is a series that starts at time 0. */
    uint64_t last_ms; /* The start of the current gap. */
    uint64_t long_gaps_ms[2]; /* The latest gaps that were not short. */
    uint32_t steadiness; /* Grows with each regular arrival, and shrinks after an irregular gap. */
    uint32_t usual_classes; /* The number of pause classes that were usual at the last arrival. */
    struct cadence_pause { /* The pauses above one length, which doubles from class to class. */
        uint64_t ended_ms; /* The end of the latest one, or 0. */
        uint64_t usual_until_ms;
    } pauses[CADENCE_PAUSE_CLASSES];
};

/* Records an arrival. Call it about once per second at most. `weight` is 1, or more for stronger evidence. */
void cadence_arrive(struct cadence *cadence, uint64_t now_ms, uint32_t weight);
/* Discards the current gap, because it has a known cause. */
void cadence_excuse(struct cadence *cadence, uint64_t now_ms);
bool cadence_is_steady(const struct cadence *cadence);
bool cadence_is_overdue(const struct cadence *cadence, uint64_t now_ms);
