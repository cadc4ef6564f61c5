/* Resource budgets and temporary memory for processing one input.
 *
 * Each stream has its own budget of evaluation steps, so a runaway stream cannot starve the others. Arena allocations
 * also cost steps. LIMIT_EVALUATION_STEPS_MAX therefore bounds every loop, copy and search in a program. If a stream
 * leaves much temporary data in the arena, that data is freed before the next stream runs.
 *
 * Use these functions only on the pipeline's thread. */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "common/base/arena.h"
#include "common/base/bytes.h"
#include "common/base/clock.h"
#include "common/base/limits.h"

#define WORK_BYTES_PER_STEP 64u
/* Cost of passing an event to another stream. This bounds diamond-shaped merges, each of which doubles the
 * deliveries. */
#define WORK_STEPS_PER_DELIVERY 100u
#define WORK_STEPS_PER_REFILL 10000u /* Steps guaranteed to each stream for every event that an operator emits. */
/* Maximum number of refills per input. Further events use the remaining steps. */
#define WORK_REFILLS_MAX 1000000u
/* Arena size limit. Enough for four chained streams that spend all their steps on memory. */
#define WORK_BYTES_MAX (256u << 20)
/* Temporary data in the arena is freed once it exceeds this size. */
#define WORK_RECLAIM_BYTES (REUSES_MEMORY ? 256u << 10 : 0u)
#define WORK_REREAD_BYTES_FREE 256u /* The part of each read that work_record_reread() ignores. */
#define WORK_NO_STREAM UINT32_MAX /* Stream index used outside any stream, such as for globals and routing. */

struct work_mark { /* A position in the arena. A zeroed mark is the start. */
    struct arena_mark arena;
    uint64_t bytes_used;
};
struct work_budget { /* The saved budget of one stream. steps_left is valid only for the input `input_number`. */
    uint64_t faults; /* Number of times that the stream has hit a limit since the pipeline started. */
    uint64_t input_number;
    uint64_t steps_left;
    uint32_t refills; /* The value of work.refills when the budget was saved. */
    uint32_t reserve_bytes; /* Bytes used from the output reserve. See work_charge_reserve(). */
};
struct work_fault {
    const char *cause; /* A static, human-readable message. */
    uint32_t stream;
};

struct work {
    struct arena arena; /* Temporary memory. Reset by work_batch_end(). */
    uint64_t steps_left; /* Remaining budget of the current stream. */
    /* Equals steps_left until a step is charged for this input. Until then, switching streams needs no bookkeeping. */
    uint64_t steps_untouched;
    uint64_t steps_granted; /* All steps spent since the pipeline started, plus steps_left. */
    uint32_t stream; /* The current stream, or WORK_NO_STREAM. */
    uint32_t refills; /* Number of budget refills during this input. */
    uint64_t refill_steps; /* The steps that a refill grants beyond WORK_STEPS_PER_REFILL, for loops over tables. */
    uint64_t generation; /* Incremented on each rewind and reset, which invalidate results cached in the arena. */
    uint64_t input_number; /* Sequence number of the current input. */
    struct work_budget *budgets; /* One entry per stream. Owned by this struct. */
    uint64_t bytes_used; /* Bytes allocated from the arena. */
    struct work_mark floor; /* Allocations above this mark may be freed when the next stream starts. */
    uint64_t output_bytes_left;
    uint64_t reread_bytes; /* The total of work_record_reread() since the pipeline started. */
    bool has_raised_output_budget; /* The output budget has been raised because this input releases buffered events. */
    /* Set whenever a limit prevents work, even if the fault was counted earlier. See stage_check_interrupt(). */
    bool is_interrupted;
    bool has_ignored_items; /* A condition ignored some elements of an array. They were null or mistyped. */
    uint64_t faults; /* Number of times that a limit was hit since the pipeline started. */
    struct text_builder text; /* Scratch buffer for one string operation at a time. */
    struct bytes_buffer encode_buffer; /* Scratch buffer for serializing values. */
    int64_t second; /* The second that second_text represents. Timestamps within it differ only in three digits. */
    char second_text[32]; /* Cached RFC 3339 timestamp, including its quotes. */
    struct mistyped *mistyped; /* The counter of the running operator, or NULL. See mistyped.h. */
    uint64_t mistyped_total; /* The sum over all operators. */
    struct work_fault fault; /* The most recent fault. */
};

static inline uint64_t work_steps_spent(const struct work *work)
{
    return work->steps_granted - work->steps_left;
}
/* Replaces the current budget without changing work_steps_spent(). */
static inline void work_grant(struct work *work, uint64_t steps)
{
    work->steps_granted = work_steps_spent(work) + steps;
    work->steps_left = steps;
}
/* Resets the budgets for a new input. */
static inline void work_begin(struct work *work)
{
    work_grant(work, LIMIT_EVALUATION_STEPS_MAX);
    work->steps_untouched = LIMIT_EVALUATION_STEPS_MAX;
    work->output_bytes_left = LIMIT_OUTPUT_BYTES_MAX + LIMIT_OUTPUT_RESERVE_BYTES;
    work->refills = 0;
    work->has_raised_output_budget = false;
    work->input_number++;
}
static inline bool work_is_exhausted(const struct work *work)
{
    return work->steps_left == 0;
}
/* Returns false and records an interruption if no steps are left. */
static inline bool work_may_continue(struct work *work)
{
    if (LIKELY(!work_is_exhausted(work))) return true;
    work->is_interrupted = true;
    return false;
}
/* Records that the current stream has hit a limit. `cause` must be a static string. */
static inline void work_fault(struct work *work, const char *cause)
{
    work->faults++;
    work->is_interrupted = true;
    work->fault = (struct work_fault){cause, work->stream};
    if (work->stream != WORK_NO_STREAM) work->budgets[work->stream].faults++;
}
/* Deducts `steps` from the budget. If that exhausts the budget, records a fault and returns false. */
static inline bool work_charge(struct work *work, uint64_t steps)
{
    if (LIKELY(steps < work->steps_left)) {
        work->steps_left -= steps;
        return true;
    }
    if (work->steps_left != 0) work_fault(work, "evaluation exceeded the step limit");
    work->steps_left = 0;
    work->is_interrupted = true;
    return false;
}
/* Adds to work_steps_spent() without using the budget. For work that the size of the state already bounds. */
static inline void work_record(struct work *work, uint64_t steps)
{
    work->steps_granted += steps;
}
/* Records that an element of `.unnest` reads data that the other elements can read too. Without a limit on these bytes,
 * the cost would be the product of the array's length and the size of the rest of the message. The output budget
 * limits outputs, so only those that are dropped count. */
static inline void work_record_reread(struct work *work, uint64_t bytes)
{
    if (bytes <= WORK_REREAD_BYTES_FREE) return;
    work->reread_bytes += bytes - WORK_REREAD_BYTES_FREE;
    work_record(work, bytes / WORK_BYTES_PER_STEP);
}
static inline void work_top_up(struct work *work)
{
    uint64_t steps = WORK_STEPS_PER_REFILL + work->refill_steps;
    if (work->steps_left < steps) work_grant(work, steps);
}
/* Tops up the step budget for an event emitted by a stateful operator or by `.process`. */
static inline void work_refill(struct work *work)
{
    if (work->refills == WORK_REFILLS_MAX) return;
    work->refills++;
    work_top_up(work);
}
/* Like work_refill(), but also raises the output budget once per input. Buffered events come from earlier inputs, which
 * had output budgets of their own. */
static inline void work_refill_buffered(struct work *work)
{
    if (!work->has_raised_output_budget) work->output_bytes_left += LIMIT_STATE_BYTES_DEFAULT;
    work->has_raised_output_budget = true;
    work_refill(work);
}
/* Charges an output to the reserve at the end of the output budget. Each stream may use at most LIMIT_PAYLOAD_BYTES_MAX
 * of the reserve, so one stream cannot starve the others. Returns false if the output does not fit. */
bool work_charge_reserve(struct work *work, uint32_t streams_count, size_t bytes);
/* Charges `bytes` to the output budget. Returns false if the output does not fit. */
static inline bool work_charge_output(struct work *work, uint32_t streams_count, size_t bytes)
{
    if (UNLIKELY(work->output_bytes_left < LIMIT_OUTPUT_RESERVE_BYTES + bytes))
        return work_charge_reserve(work, streams_count, bytes);
    work->output_bytes_left -= bytes;
    return true;
}
/* Saves the current stream's budget and switches to the budget of `stream`. */
void work_switch_stream(struct work *work, uint32_t stream);
/* Allocates from the arena and charges steps for the size. Returns NULL if the budget is exhausted. */
void *work_alloc(struct work *work, size_t size_bytes);
/* Allocates from the arena without charging steps, because events must still be built after the steps are exhausted.
 * Returns NULL if the arena would exceed WORK_BYTES_MAX. */
static inline void *work_alloc_uncharged(struct work *work, size_t size_bytes)
{
    if (UNLIKELY(work->bytes_used + size_bytes > WORK_BYTES_MAX)) {
        work_fault(work, "evaluation exceeded the memory limit");
        return NULL;
    }
    work->bytes_used += size_bytes;
    return arena_alloc(&work->arena, size_bytes);
}
static inline struct work_mark work_mark(const struct work *work)
{
    return (struct work_mark){.arena = arena_mark(&work->arena), .bytes_used = work->bytes_used};
}
/* Frees everything allocated since `mark`. Lazily parsed input values are parsed again on their next access. */
void work_rewind(struct work *work, struct work_mark mark);
/* Rewinds to `mark` if more than WORK_RECLAIM_BYTES were allocated since. Call this in loops over an unbounded number
 * of events. */
static inline void work_reclaim(struct work *work, struct work_mark mark)
{
    if (UNLIKELY(work->bytes_used - mark.bytes_used > WORK_RECLAIM_BYTES)) work_rewind(work, mark);
}
/* Disables step accounting until the returned value is passed to work_resume(). Internal work, such as serializing an
 * output, must not affect the program's results. */
static inline uint64_t work_suspend(struct work *work)
{
    uint64_t steps_left = work->steps_left;
    work->steps_left = UINT64_MAX;
    return steps_left;
}
static inline void work_resume(struct work *work, uint64_t steps_left)
{
    work->steps_left = steps_left;
}
void work_batch_end(struct work *work);
void work_free(struct work *work);
