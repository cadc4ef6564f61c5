/* The intervals of event time in which a source was not listening, so that its events may have been lost.
 *
 * After an outage, the next event moves the watermark across such an interval at once. The timers of alarms do not
 * count that time, because the silence says nothing about the devices. All times are in milliseconds. */
#pragma once

#include "common/base/bytes.h"
#include "common/base/err.h"
#include "common/base/limits.h"

struct outage { /* Written to snapshots as it is. */
    int64_t from_ms, until_ms;
};
struct outages { /* A zeroed struct is empty. */
    struct outage items[LIMIT_OUTAGES_MAX]; /* In time order, without overlaps. */
    uint32_t count;
};

/* Adds an outage that began at the event time `from_ms`. Forgets the oldest one if the list is full. */
void outages_add(struct outages *outages, int64_t from_ms, int64_t length_ms);
/* Removes the time after `limit_ms` from the outages. Returns true if there was any. */
bool outages_end_by(struct outages *outages, int64_t limit_ms);
/* Returns the time at which `length_ms` have passed outside the outages since `start_ms`. */
int64_t outages_deadline(const struct outages *outages, int64_t start_ms, int64_t length_ms);
struct bytes outages_view(const struct outages *outages); /* Returns the serialized form, which borrows the list. */
MUST_CHECK bool outages_read(struct outages *out, struct bytes in); /* Returns false if the data is malformed. */
