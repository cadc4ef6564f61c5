/* Makes the times of points unique, because a database keeps one point per series and time.
 *
 * Each replica or shard owns a range of the nanoseconds of every millisecond. A point takes the next unused nanosecond
 * of that range. Points can arrive in any order, so an exact count for every series and millisecond would grow forever.
 * The clock stores an upper bound instead. It may skip a nanosecond, but never assigns one twice.
 *
 * The clock is included in snapshots, so that a standby writes the same points as its primary. */
#pragma once

#include "common/base/bytes.h"

struct point_clock { /* A zeroed struct is empty. */
    struct bytes_buffer *bounds; /* Owned. NULL before the first point. */
};

/* Returns the nanoseconds to add to time_ms, or -1 if the replica's range is exhausted. `series` is a hash. */
int32_t point_clock_next(struct point_clock *clock, uint32_t replica, uint64_t series, int64_t time_ms);
void point_clock_write(const struct point_clock *clock, struct bytes_buffer *out);
/* Advances the clock past all points in `saved`, which point_clock_write produced on any replica. */
void point_clock_merge(struct point_clock *clock, struct bytes saved);
void point_clock_free(struct point_clock *clock);
