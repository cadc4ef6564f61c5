/* The layer in front of every TIMING_ORDERED operator of a program on event time. It guarantees that the time of each
 * key never decreases, so the operator can treat stage->now_ms as an ordinary clock.
 *
 * An event ahead of the watermark waits in the operator's reorder buffer. Any other event is processed at once, unless
 * it is late. It is late if its key has already processed a later event or timer, or if the timeout that it would start
 * has already expired. A device with a slow clock is therefore still processed in its own order.
 *
 * The layer keeps its state in two helper stages, which are scheduled, stored and repartitioned like operators. */
#pragma once

#include "common/engine/streams.h"

struct ordering {
    struct stage buffer; /* One cell per waiting event, with a timer at the event's time. */
    struct stage clocks; /* One cell per key, with the time that the key has reached. */
};

struct key_clock { /* The raw bytes of a cell in ordering.clocks. */
    int64_t reached_ms; /* Time of the key's latest event or timer. With timing.has_own_clocks, of its latest output. */
    int64_t newest_ms; /* Time of the key's latest event. */
};

/* Returns the clock of one of the operator's keys, or NULL if it has none, as on processing time. */
struct key_clock *ordering_key_clock(const struct stage *stage, struct key key);
/* Sets stage->ordering. The caller opens and closes the two helper stages and frees the struct. */
void ordering_create(struct stage *stage);
/* Returns true if the operator must process the event now, and false if the event waits or is dropped as late. For a
 * late event that the operator still accepts, sets stage->now_ms to the watermark. */
MUST_CHECK bool ordering_admit(struct pipeline *p, struct stage *stage, const struct event *event);
/* For an operator with timing.waits_for_watermark. Returns true if the event has entered the reorder buffer. */
MUST_CHECK bool ordering_hold_back(struct pipeline *p, struct stage *stage, const struct event *event);
/* Records that the timer of one of the operator's cells fires. */
void ordering_on_timer(struct pipeline *p, struct stage *stage, const struct cell *cell, int64_t due_ms);

static inline bool ordering_is_buffer(const struct stage *stage)
{
    return stage->owner != NULL && stage == &stage->owner->ordering->buffer;
}
/* Returns the arrival number of the next event that a non-empty reorder buffer releases. */
uint64_t ordering_next_arrival(struct stage *buffer);
/* Returns the operator's key for the event in a cell of a reorder buffer. The key borrows from the cell. */
struct key ordering_key(struct pipeline *p, const struct cell *cell);
