/* Forgets the values of `distinct` and the rows of a table that have not been renewed for timing.keep_ms.
 *
 * The deadline of a key is the timer of its cell, and such a stage has no other timers. Expiry therefore needs no state
 * of its own, and snapshots, standbys, shards and clock steps treat a deadline like any other timer.
 *
 * All times are milliseconds on the program clock. Use these functions only on the pipeline's thread. */
#pragma once

#include "common/engine/streams.h"

static inline bool stage_expires_keys(const struct stage *stage)
{
    return UNLIKELY(stage->timing.keep_ms > 0);
}

/* ---- For stages that expire keys ---- */
/* Postpones the deadline of a cell for an event or row at `time_ms`. A time behind the clock counts as the clock. */
void expiry_renew(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t time_ms);
/* True if an event at `time_ms` would have moved the watermark to the cell's deadline. The watermark can be further
 * behind after an outage, within a batch, or because of another connection. */
bool expiry_is_overdue(const struct pipeline *p, const struct cell *cell, int64_t time_ms);
/* Replaces the operator's `on_timer`. Emits nothing. */
void expiry_on_timer(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t due_ms);
/* Ends the stage's pause, and postpones all deadlines by its length. */
void expiry_resume(struct pipeline *p, struct stage *stage, int64_t now_ms);

/* ---- For any stage ---- */
/* Call this before creating a cell. A snapshot omits an empty stage, so the start of its pause must not matter. */
static inline void expiry_prepare(const struct pipeline *p, struct stage *stage)
{
    if (UNLIKELY(stage_is_paused(stage)) && store_is_empty(&stage->store)) stage->paused_ms = p->scheduler.clock_ms;
}
/* True if an update can add `keep` to the stage or remove it. */
bool expiry_is_supported(const struct stage *stage);
/* Adapts the timers of converted cells to an update that adds, changes or removes `keep`. */
void expiry_convert(const struct conversion *c);
/* Renews all keys when the clock next advances. Call it if their deadlines come from another clock. */
void expiry_restart(struct pipeline *p, struct stage *stage);
