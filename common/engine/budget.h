/* Admission control for operator state. All operators of a pipeline share one state budget.
 *
 * At 90% of the budget, stored events are evicted (eviction.h). If that is not enough, new keys are rejected, which
 * leaves space for existing keys to grow. Large keys are already rejected at 70%. At 100%, an event is rejected if it
 * needs another row. State of fixed size is still updated, but its strings can grow. Above 110%, a key whose state
 * grows is therefore removed.
 *
 * Every rejection is recorded in the store of the operator and in the stores downstream of it. Results that may depend
 * on a rejected event are marked as incomplete. All decisions depend only on data in the snapshot, so a standby makes
 * the same decisions. Use these functions only on the pipeline's thread. */
#pragma once

#include "common/engine/store/store.h"

struct pipeline;
struct stage;

/* True if buffers that can release their contents early should do so, before new keys are rejected. */
static inline bool budget_is_tight(const struct budget *budget)
{
    return budget->used_bytes * 10 >= budget->limit_bytes * 8;
}
static inline bool budget_has_room(const struct budget *budget)
{
    return budget->used_bytes * 10 < budget->limit_bytes * 9;
}
static inline bool budget_admits_key(const struct budget *budget, struct key key)
{
    /* Keys are never evicted, so large ones must not make the budget tight, which would force the watermark. */
    if (UNLIKELY(key.length > LIMIT_STATE_VALUE_BYTES_SMALL)) return budget->used_bytes * 10 < budget->limit_bytes * 7;
    /* An eviction cannot run during an input, so the input before it gets some slack. */
    return budget_has_room(budget) ||
           (budget->waits.bytes[EVICTION_FOR_KEYS] == 0 && budget->used_bytes * 20 < budget->limit_bytes * 19);
}
static inline bool budget_is_full(const struct budget *budget)
{
    return budget->used_bytes >= budget->limit_bytes;
}

/* Selects the cell that the stage's next results come from, and sets stage->is_incomplete accordingly. */
void stage_select(struct pipeline *p, struct stage *stage, struct cell *cell);
/* Selects and returns the key's cell, creating it if necessary. Returns NULL if the event was rejected. */
struct cell *stage_admit(struct pipeline *p, struct stage *stage, struct key key);
/* Selects and returns the key's cell. If there is none, returns NULL, and the stage's next results are incomplete if
 * the key may have been rejected. */
struct cell *stage_find(struct pipeline *p, struct stage *stage, struct key key);
/* Returns true if the current event may add to the cell's state. Otherwise rejects the event. */
MUST_CHECK bool stage_may_grow(struct pipeline *p, struct stage *stage, struct cell *cell);
/* Rejects the current event because the budget does not admit `key`, and marks the results of the cell `marked`. */
void stage_reject_key(struct pipeline *p, struct stage *stage, struct key key, struct key marked);
/* Counts an event of the key that is lost because of its size. Marks other operators only if that is not harmful. */
void stage_lose_large_event(struct pipeline *p, struct stage *stage, struct key key);

/* The next five functions handle an evaluation limit. They never set a harmful mark, which is one that would cover
 * other keys or might never end. An input that would need such a mark is rejected by its stream, like an invalid
 * message. A result of a stateful operator continues without the mark. */

/* Returns false if the event was rejected, which clears work.is_interrupted. Call it before the state changes. */
MUST_CHECK bool stage_survives_interrupt(struct pipeline *p, struct stage *stage);
/* Marks the results that depend on an interrupted update of the stage's state. Clears work.is_interrupted. */
void stage_mark_interrupted(struct pipeline *p, struct stage *stage);
/* Marks only the stage's next result, and the results derived from it. Use it if a result cannot be built in full.
 * Clears work.is_interrupted. */
void stage_mark_result(struct pipeline *p, struct stage *stage, struct key key);
/* Marks the stateful operators downstream of the stage, because the limit may have dropped or changed the event that it
 * passes on with the partition key `key`. Returns false if the event was rejected. Clears work.is_interrupted. */
bool stage_mark_event(struct pipeline *p, const struct stage *stage, struct key key);
/* Like stage_mark_event(), for an event at an input of a stream. */
bool budget_mark_input(struct pipeline *p, uint32_t stream, uint32_t input);

/* Marks the results of the windows and timeouts that end by `to_ms`, and of the operators whose buffered events are
 * released by then. Call it before forcing the watermark to that time, because older events will then be late. */
void budget_mark_forced(struct pipeline *p, int64_t to_ms);
/* Marks the time windows of the stage that contain `lost_ms`, because their events so far were discarded. Other
 * operators start again as they do after a reset. */
void budget_mark_discarded(struct pipeline *p, struct stage *stage, int64_t lost_ms);
/* Marks the results that one cell has begun, and no other operator. Has no effect on results that are bounded by time,
 * or if the mark might never end. stage_admit() sets such a mark for an event that is incomplete or next to a gap. */
void budget_mark_pending(struct stage *stage, struct cell *cell);
static inline bool cell_has_pending_mark(const struct cell *cell)
{
    return UNLIKELY(cell->renewals_left > 0) && cell->incomplete_until_ms == LOSSES_NONE;
}
/* Marks the results that depend on the stage's inputs up to the wall-clock time `until_ms`. Leaves out the marks that
 * might never end, and returns false if there are any. */
bool budget_mark_empty(struct pipeline *p, struct stage *stage, int64_t until_ms);
/* Moves the end of the stage's marks along with its state. `from_ms` is the program clock before the move. */
void stage_shift_marks(struct stage *stage, int64_t from_ms, int64_t by_ms);
/* Extends the marks of downstream operators to cover those of the stage. Call it after all marks have been shifted. */
void stage_propagate_marks(struct pipeline *p, const struct stage *stage);
/* Reports that the current event has replaced the oldest part of the cell's state. Operators whose state is not bounded
 * by time call this function, so that their results become complete again after a rejection. */
void stage_renew(const struct pipeline *p, struct cell *cell);
/* Like stage_renew(), for a new sample of a time-weighted aggregate. The time windows that contain the sample remain
 * incomplete, because they also use the previous sample. A counter needs several such samples. */
void stage_renew_sample(struct pipeline *p, struct stage *stage, struct cell *cell);
/* Removes the cell, or calls the operator's `shed` callback. */
void stage_discard_cell(struct pipeline *p, struct stage *stage, struct cell *cell);
/* Removes the selected cell if the budget is overdrawn. Call it after an event has enlarged the stage's state. Returns
 * true if the cell was removed, or if the operator's `shed` callback has reduced it. */
bool stage_shed(struct pipeline *p, struct stage *stage);
