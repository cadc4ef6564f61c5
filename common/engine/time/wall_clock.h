/* Applies outages of source connections and steps of the wall clock to a pipeline, and stores its clocks in snapshots.
 * The public functions are declared in pipeline.h. */
#pragma once

#include "common/engine/streams.h"

/* Creates one connection per route, or a single one if there are no routes. Resets the state of all connections. */
void wall_clock_map_connections(struct pipeline *p);
/* Pauses or resumes the silence timers of each operator according to the state of the connections that feed it. */
void wall_clock_update_pauses(struct pipeline *p);
/* Ends the stage's pause at `now_ms`. Its timers keep the duration that remained when the pause began. */
void wall_clock_resume_stage(struct pipeline *p, struct stage *stage, int64_t now_ms);

struct clock_header { /* The fixed part of the clocks in a snapshot. The connections follow it. */
    int64_t clock_ms, wall_ms;
    int64_t target_ms, newest_ms; /* See struct event_time. */
    uint64_t input_number, arrivals;
    uint32_t connections_count;
    uint32_t is_behind;
};
struct saved_clocks {
    struct clock_header header;
    struct bytes connections; /* Borrowed from the snapshot. */
};
void wall_clock_write(const struct pipeline *p, struct bytes_buffer *out);
/* Parses the output of wall_clock_write() and advances *in past it. Returns false if the data is malformed. */
MUST_CHECK bool wall_clock_read(struct bytes *in, struct saved_clocks *out);
/* Replaces the pipeline's clocks. Connections that are not in the snapshot keep their state. */
void wall_clock_restore(struct pipeline *p, const struct saved_clocks *saved);
/* Sets stage->paused_ms from a snapshot. Returns false if the value is invalid. */
MUST_CHECK bool wall_clock_restore_pause(const struct pipeline *p, struct stage *stage, int64_t paused_ms);
/* Raises the pipeline's clocks to those of another replica, except for p->scheduler.clock_ms. */
void wall_clock_merge(struct pipeline *p, const struct saved_clocks *saved);
