/* Advances the program clock, fires timers and flushes the pipeline at the end of the input. */
#include "worker/engine/streams.h"

#include <stdlib.h>

#define REVIEW_MS 60000 /* Cached pool memory is released after it has been unused for this long. */

/* ---- Advancing the clock ---- */
/* Returns true for a timer() source that has not started yet. Starting it takes priority over all timers. */
static bool needs_start(const struct stage *stage)
{
    return UNLIKELY(stage->class->start != NULL) && stage->store.count == 0;
}

/* Returns the stage with the earliest timer, or NULL. Ties are resolved in program order. */
static struct stage *next_due(const struct pipeline *p, int64_t *due_ms)
{
    struct stage *next = NULL;
    *due_ms = STORE_NEVER;
    for (uint32_t i = 0; i < p->stateful_count; i++) {
        int64_t due = needs_start(p->stateful_stages[i]) ? 0 : store_due_ms(&p->stateful_stages[i]->store);
        if (due >= *due_ms) continue;
        *due_ms = due;
        next = p->stateful_stages[i];
    }
    return next;
}

/* Timers see an empty topic. The last input's topic is not part of the snapshot, so using it would change results after
 * a restore. */
const struct text_builder timer_empty_topic = {0};
static void begin_timer_evaluation(struct pipeline *p, const struct stage *stage)
{
    work_begin(&p->vm.work);
    stream_begin(p, stage->stream);
    p->vm.topic = &timer_empty_topic;
}
static void end_timer_evaluation(struct pipeline *p)
{
    evaluation_end(p);
    p->vm.topic = &p->matched_topic;
}

bool pipeline_is_behind(const struct pipeline *p)
{
    return p->event_time != NULL && p->event_time->is_behind;
}

static uint64_t outputs_of(const struct pipeline *p)
{
    return p->counters.outputs_published + p->counters.outputs_terminal;
}

int64_t pipeline_due_ms(const struct pipeline *p)
{
    int64_t due_ms = pipeline_is_behind(p) ? 0 : STORE_NEVER;
    if (p->event_time == NULL) (void)next_due(p, &due_ms);
    for (uint32_t i = 0; i < p->stateful_count && p->review_ms < due_ms; i++)
        if (pool_has_spare(&p->stateful_stages[i]->store.pool)) due_ms = p->review_ms;
    return due_ms;
}

/* Fires all timers up to `to_ms`. Returns false if it paused at the output or step limit. */
__attribute__((noinline)) static bool fire_due_timers(struct pipeline *p, int64_t to_ms)
{
    struct stage *stage;
    uint64_t outputs_max = p->event_time == NULL || p->options.outputs_per_advance == 0
                               ? UINT64_MAX
                               : outputs_of(p) + p->options.outputs_per_advance;
    uint64_t steps_max =
        p->options.steps_per_advance == 0 ? UINT64_MAX : pipeline_steps(p) + p->options.steps_per_advance;
    while (p->due_ms <= to_ms && (stage = next_due(p, &p->due_ms)) != NULL && p->due_ms <= to_ms) {
        int64_t due_ms = p->due_ms;
        if (outputs_of(p) >= outputs_max || pipeline_steps(p) >= steps_max) return false;
        if (needs_start(stage)) {
            stage->class->start(p, stage, to_ms);
            continue;
        }
        if (due_ms > p->vm.now_ms) p->vm.now_ms = due_ms;
        begin_timer_evaluation(p, stage);
        struct cell *cell = store_pop_due(&stage->store, due_ms);
        stage_select(p, stage, cell);
        stage->class->on_timer(p, stage, cell, due_ms);
        end_timer_evaluation(p);
    }
    return true;
}

void clock_advance(struct pipeline *p, int64_t to_ms)
{
    p->advance_target_ms = to_ms;
    bool has_reached = p->due_ms > to_ms || fire_due_timers(p, to_ms);
    if (has_reached) p->vm.now_ms = to_ms > p->vm.now_ms ? to_ms : p->vm.now_ms;
    if (p->event_time != NULL) p->event_time->is_behind = !has_reached;
}

static void review_memory(struct pipeline *p, int64_t now_ms)
{
    for (uint32_t i = 0; i < p->stateful_count; i++) pool_review(&p->stateful_stages[i]->store.pool);
    p->review_ms = now_ms + REVIEW_MS;
}

void pipeline_advance(struct pipeline *p, uint64_t now_ms)
{
    if ((int64_t)now_ms >= p->review_ms) review_memory(p, (int64_t)now_ms);
    if (p->event_time == NULL)
        clock_advance(p, (int64_t)now_ms);
    else if (pipeline_is_behind(p))
        clock_advance(p, p->event_time->target_ms);
}

bool pipeline_catch_up(struct pipeline *p, uint64_t now_ms)
{
    if (LIKELY((int64_t)now_ms < p->due_ms) || p->event_time != NULL) return true;
    pipeline_advance(p, now_ms);
    return (int64_t)now_ms < p->due_ms;
}

uint64_t pipeline_steps(const struct pipeline *p)
{
    return work_steps_spent(&p->vm.work);
}

/* Stops the timer() sources after the last event. They would otherwise fire forever. */
static void stop_timer_sources(struct pipeline *p)
{
    for (uint32_t i = 0; i < p->stateful_count; i++) {
        struct stage *stage = p->stateful_stages[i];
        if (stage->class->start != NULL)
            cell_set_due(&stage->store, store_get_or_create(&stage->store, (struct key){0}), STORE_NEVER);
    }
}

bool pipeline_fire_next_timer(struct pipeline *p)
{
    int64_t due_ms;
    if (p->event_time == NULL || p->event_time->reorder_buffer.store.count == 0) stop_timer_sources(p);
    if (next_due(p, &due_ms) == NULL) return false;
    clock_advance(p, due_ms);
    return true;
}

/* ---- End of input ---- */
/* Flushes the first `count` stateful stages. A flushed event can reach an earlier stage, so the earlier stages are
 * flushed again after each cell. */
static void flush_stages(struct pipeline *p, uint32_t count)
{
    for (uint32_t i = 0; i < count; i++) {
        struct stage *stage = p->stateful_stages[i];
        if (stage->class->flush == NULL || stage->store.count == 0) continue;
        uint32_t cells_count = stage->store.count;
        struct cell **cells = store_cells_by_age(&stage->store);
        for (uint32_t j = 0; j < cells_count; j++) {
            begin_timer_evaluation(p, stage);
            stage_select(p, stage, cells[j]);
            stage->class->flush(p, stage, cells[j]);
            store_remove(&stage->store, cells[j]);
            end_timer_evaluation(p);
            flush_stages(p, i);
        }
        free(cells);
    }
}

void pipeline_drain_reorder_buffer(struct pipeline *p)
{
    int64_t due_ms;
    while (p->event_time != NULL && (due_ms = store_due_ms(&p->event_time->reorder_buffer.store)) != STORE_NEVER)
        clock_advance(p, due_ms);
}
void pipeline_flush(struct pipeline *p)
{
    pipeline_drain_reorder_buffer(p);
    flush_stages(p, p->stateful_count);
}
