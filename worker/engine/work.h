/* What one input may spend. Evaluation steps: each stream has its own, so that one which runs away takes nothing from the others. Memory of the
 * arena: it costs steps, so that every loop, copy and search of a program is bounded by one number (LIMIT_EVALUATION_STEPS_MAX); what a stream
 * and all that it caused leave behind is given back before the next stream runs, if it is much. */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "common/base/arena.h"
#include "common/base/bytes.h"
#include "common/base/clock.h"
#include "common/base/limits.h"

#define WORK_BYTES_PER_STEP 64u
#define WORK_STEPS_PER_DELIVERY 100u                        /* of an event to a stream by another: diamonds of merges double them */
#define WORK_STEPS_PER_RELEASE 10000u                       /* at least so many has each stream for an event that an operator had kept */
#define WORK_RELEASES_MAX LIMIT_PARTITIONS_MAX              /* of such events for one input: further ones use what their streams have left */
#define WORK_BYTES_MAX (256u << 20)                         /* of the arena at a time: four streams in a row that spend all their steps on memory */
#define WORK_KEPT_BYTES (256u << 10)                        /* of the arena: garbage beyond that is given back */
#define WORK_NOBODY UINT32_MAX                              /* instead of a stream: the program's globals, finding out who takes an input */

struct work_mark {            /* a place in the arena; zeroed is its beginning */
    struct arena_mark arena;
    uint64_t bytes_used;
};
struct work_budget {          /* of a stream, if it has spent any of `input` */
    uint64_t faults;          /* limits that it has hit, since the pipeline began */
    uint64_t input;
    uint64_t steps_left;
    uint32_t release;         /* the last that has given it steps */
    uint32_t reserve_bytes;   /* that it has taken, see work_take_reserve */
};
struct work_fault {
    const char *cause;        /* static, for people: "it takes too many steps" */
    uint32_t stream;
};

struct work {
    struct arena arena;       /* owned; emptied by work_batch_end */
    uint64_t steps_left;      /* of `stream` */
    uint64_t steps_untouched; /* equal to steps_left as long as no stream has spent any of this input: then they need not be told apart */
    uint32_t stream;          /* that runs now; or WORK_NOBODY */
    uint32_t release;         /* counts events that operators had kept and give now, of this input */
    uint32_t generation;      /* counts rewinds: what was parsed into the arena before one is parsed again */
    uint64_t input;           /* its number */
    struct work_budget *budgets;              /* owned; by stream */
    uint64_t bytes_used;      /* of the arena */
    struct work_mark floor;   /* what lies above is garbage when the next stream begins */
    uint64_t output_bytes_left;
    bool has_kept;            /* this input brings out what operators had kept: so much more may come */
    uint64_t faults;          /* limits that were hit, since the pipeline began */
    struct text_builder text; /* owned; scratch for one operation at a time */
    struct bytes_buffer held; /* the same for values that are being written down */
    int64_t second;           /* the last one written, and how: events of one second differ in three digits only */
    char second_text[32];     /* its quotes included */
    struct work_fault fault;  /* the last one */
};

static inline void work_begin(struct work *work)            /* a new input */
{
    work->steps_left = work->steps_untouched = LIMIT_EVALUATION_STEPS_MAX;
    work->output_bytes_left = LIMIT_OUTPUT_BYTES_MAX + LIMIT_OUTPUT_RESERVE_BYTES;
    work->release = 0;
    work->has_kept = false;
    work->input++;
}
static inline bool work_is_spent(const struct work *work)
{
    return work->steps_left == 0;
}
static inline void work_fault(struct work *work, const char *cause)         /* a limit was hit */
{
    work->faults++;
    work->fault = (struct work_fault){ cause, work->stream };
    if (work->stream != WORK_NOBODY) work->budgets[work->stream].faults++;
}
/* False, and nothing is left, if that is more than there is. */
static inline bool work_charge(struct work *work, uint64_t steps)
{
    if (LIKELY(steps < work->steps_left)) {
        work->steps_left -= steps;
        return true;
    }
    if (work->steps_left != 0) work_fault(work, "it takes too many steps");
    work->steps_left = 0;
    return false;
}
/* An event comes out that an operator had kept, or made among many: it has steps of its own. */
static inline void work_release(struct work *work)
{
    if (work->release == WORK_RELEASES_MAX) return;
    work->release++;
    if (work->steps_left < WORK_STEPS_PER_RELEASE) work->steps_left = WORK_STEPS_PER_RELEASE;
}
/* The same of one that may have come long ago: those before it had room for their outputs, too. */
static inline void work_release_kept(struct work *work)
{
    if (!work->has_kept) work->output_bytes_left += LIMIT_STATE_BYTES_MAX;
    work->has_kept = true;
    work_release(work);
}
/* The last bytes of output are not for who comes first: each stream gets LIMIT_PAYLOAD_BYTES_MAX of them at most. */
bool work_take_reserve(struct work *work, uint32_t streams_count, size_t bytes);
/* False: an output of that size has no room. */
static inline bool work_take_output(struct work *work, uint32_t streams_count, size_t bytes)
{
    if (UNLIKELY(work->output_bytes_left < LIMIT_OUTPUT_RESERVE_BYTES + bytes)) return work_take_reserve(work, streams_count, bytes);
    work->output_bytes_left -= bytes;
    return true;
}
/* From now on `stream` spends. */
void work_change_stream(struct work *work, uint32_t stream);
/* NULL if the budget is spent. */
void *work_alloc(struct work *work, size_t size_bytes);
/* The same without steps, for events: they are built after the steps are spent, too. */
static inline void *work_alloc_structure(struct work *work, size_t size_bytes)
{
    if (UNLIKELY(work->bytes_used + size_bytes > WORK_BYTES_MAX)) {
        work_fault(work, "it takes too much memory");
        return NULL;
    }
    work->bytes_used += size_bytes;
    return arena_alloc(&work->arena, size_bytes);
}
static inline struct work_mark work_mark(const struct work *work)
{
    return (struct work_mark){ .arena = arena_mark(&work->arena), .bytes_used = work->bytes_used };
}
/* Gives back what was allocated since. Values that were read from inputs before and parsed since are parsed again. */
void work_rewind(struct work *work, struct work_mark mark);
/* The same if that is much: between the things of a turn that may have any number of them. */
static inline void work_tidy(struct work *work, struct work_mark mark)
{
    if (UNLIKELY(work->bytes_used - mark.bytes_used > WORK_KEPT_BYTES)) work_rewind(work, mark);
}
/* What is done between suspend and resume costs nothing: writing an output must not change what the program computes. */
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
