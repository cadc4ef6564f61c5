/* Tracks the event time of each partition of a Kafka connection, so that the watermark waits for the slowest one.
 *
 * A partition is idle if it has no lag, and has had no event for the sources' `idle` or else for a minute. Only the
 * source's reports measure that time, so outages and pauses do not count, and a standby reaches the same result. The
 * public functions are declared in pipeline.h. */
#pragma once

#include "common/engine/streams.h"

/* The silent_ms of a partition with an event since the last report. The time up to the next report does not count. */
#define PARTITION_JUST_ACTIVE (-1)

/* Records an accepted event of the current input. Returns true if the progress of its connection may have risen. */
bool partitions_observe(struct pipeline *p, const struct source *source, int64_t time_ms);
/* Fills in the members that describe the slowest partition. */
void partitions_describe(const struct pipeline *p, struct pipeline_time_progress *out);
void partitions_clear(struct watermark *w); /* Removes the partitions of all connections. */

/* Appends nothing if there are no partitions. */
void partitions_write(const struct pipeline *p, struct bytes_buffer *out);
bool partitions_are_valid(struct bytes saved);
/* Replaces all partitions with valid saved ones. Those of connections that no longer exist are dropped. */
void partitions_restore(struct pipeline *p, struct bytes saved);
/* Like partitions_restore(), but keeps the present partitions. A new shard thus waits for the slowest partition of its
 * predecessors, until the first report selects its own. */
void partitions_add(struct pipeline *p, struct bytes saved);
