/* Budget accounting and arena management. */
#include "common/engine/value/work.h"

#include <stdlib.h>

#define TEXT_CACHED_BYTES_MAX (64u << 10)

void work_switch_stream(struct work *work, uint32_t stream)
{
    if (work->stream != WORK_NO_STREAM) {
        struct work_budget *last = &work->budgets[work->stream];
        *last = (struct work_budget){last->faults, work->input_number, work->steps_left, work->refills,
                                     last->reserve_bytes};
    }
    const struct work_budget *budget = &work->budgets[stream];
    work_grant(work, budget->input_number == work->input_number ? budget->steps_left : LIMIT_EVALUATION_STEPS_MAX);
    bool needs_refill = budget->input_number == work->input_number && budget->refills != work->refills;
    if (needs_refill) work_top_up(work);
    work->steps_untouched = UINT64_MAX;
    work->stream = stream;
}

bool work_charge_reserve(struct work *work, uint32_t streams_count, size_t bytes)
{
    bool is_untouched = work->output_bytes_left >= LIMIT_OUTPUT_RESERVE_BYTES;
    for (uint32_t i = 0; is_untouched && i < streams_count; i++) work->budgets[i].reserve_bytes = 0;
    uint32_t *taken = &work->budgets[work->stream].reserve_bytes;
    if (bytes > work->output_bytes_left || *taken + bytes > LIMIT_PAYLOAD_BYTES_MAX) return false;
    *taken += (uint32_t)bytes;
    work->output_bytes_left -= bytes;
    return true;
}

void *work_alloc(struct work *work, size_t size_bytes)
{
    if (!work_charge(work, size_bytes / WORK_BYTES_PER_STEP)) return NULL;
    void *memory = work_alloc_uncharged(work, size_bytes);
    if (memory == NULL) work->steps_left = 0;
    return memory;
}

void work_rewind(struct work *work, struct work_mark mark)
{
    arena_rewind(&work->arena, mark.arena);
    work->bytes_used = mark.bytes_used;
    work->generation++;
}

void work_batch_end(struct work *work)
{
    if (work->bytes_used == 0) return;
    /* Free the arena only after unusually high usage. Normal usage by many small inputs is likely to recur. */
    if (work->bytes_used > 2 * WORK_RECLAIM_BYTES)
        arena_free(&work->arena);
    else
        arena_reset(&work->arena);
    if (work->text.capacity > TEXT_CACHED_BYTES_MAX) text_builder_free(&work->text);
    if (work->encode_buffer.capacity > WORK_RECLAIM_BYTES) bytes_buffer_free(&work->encode_buffer);
    work->bytes_used = 0;
    work->generation++;
}

void work_free(struct work *work)
{
    arena_free(&work->arena);
    text_builder_free(&work->text);
    bytes_buffer_free(&work->encode_buffer);
    free(work->budgets);
}
