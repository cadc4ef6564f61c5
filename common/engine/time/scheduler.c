/* Advances the program clock, fires timers and flushes the pipeline at the end of the input. */
#include "common/base/mem.h"
#include "common/vpl/program/program_time.h"
#include "common/engine/eviction.h"
#include "common/engine/operators/alarm.h"
#include "common/engine/time/expiry.h"
#include "common/engine/time/ordering.h"
#include "common/engine/time/partitions.h"

#define REVIEW_MS 60000 /* Cached pool memory is released after it has been unused for this long. */

/* ---- The order of simultaneous timers ---- */
/* Time windows come first, because their results belong to the time before the boundary. Waiting events come late,
 * because an operator fires the timers of a time before it takes the events of that time. The change of a table row
 * follows the events that arrived before it. Within each rank, upstream operators come first. */
enum rank { RANK_TIME_WINDOW, RANK_OPERATOR, RANK_KEY_CLOCKS, RANK_REORDER_BUFFER, RANK_TABLE, RANKS };

static struct stage *stage_of_rank(struct stage *stage, enum rank rank)
{
    if (stage->ordering != NULL && rank == RANK_KEY_CLOCKS) return &stage->ordering->clocks;
    if (stage->ordering != NULL && rank == RANK_REORDER_BUFFER) return &stage->ordering->buffer;
    if (stage->class != NULL && stage_expires_keys(stage)) return rank == RANK_OPERATOR ? stage : NULL;
    if (stage->class == NULL || stage->class->on_timer == NULL) return NULL;
    if (stage->class == &lookup_class) return rank == RANK_TABLE ? stage : NULL;
    return rank == (stage->timing.emits_windows ? RANK_TIME_WINDOW : RANK_OPERATOR) ? stage : NULL;
}

void scheduler_open(struct pipeline *p)
{
    p->current.window_end_ms = STORE_NEVER;
    p->scheduler.stream_order = program_stream_order(p->program);
    p->scheduler.stages = mem_zalloc_array(p->stages.stateful_count + 1, sizeof(struct stage *));
    for (enum rank rank = 0; rank < RANKS; rank++)
        for (const uint32_t *s = p->scheduler.stream_order; s < p->scheduler.stream_order + p->program->streams_count;
             s++)
            for (uint32_t i = 0; i < p->program->streams[*s].operators_count; i++)
                if ((p->scheduler.stages[p->scheduler.stages_count] =
                         stage_of_rank(&p->stages.by_stream[*s][i], rank)) != NULL)
                    p->scheduler.stages_count++;
}

void scheduler_close(struct pipeline *p)
{
    free(p->scheduler.stages);
    free(p->scheduler.stream_order);
}

/* ---- Advancing the clock ---- */
/* Returns true for a timer() source that has not started yet. Starting it takes priority over all timers. */
static bool needs_start(const struct stage *stage)
{
    return UNLIKELY(stage->class->start != NULL) && stage->store.count == 0;
}

/* Returns the stage with the earliest timer that is not paused, or NULL. Waiting events with equal times are released
 * in their order of arrival. */
static struct stage *next_due(const struct pipeline *p, int64_t *due_ms)
{
    struct stage *next = NULL;
    int64_t next_ms = STORE_NEVER;
    for (uint32_t i = 0; i < p->scheduler.stages_count; i++) {
        struct stage *stage = p->scheduler.stages[i];
        if (stage->store.count == 0 && !needs_start(stage)) continue;
        if (stage->store.count > 0 && !store_may_be_due(&stage->store, next_ms)) continue;
        int64_t due = stage->store.count == 0 ? 0 : store_due_ms(&stage->store);
        bool is_paused = due > stage_timers_paused_ms(stage) && stage->class->resume == NULL;
        if (due > next_ms || is_paused || due == STORE_NEVER) continue;
        if (due == next_ms && (!ordering_is_buffer(next) || !ordering_is_buffer(stage) ||
                               ordering_next_arrival(next) <= ordering_next_arrival(stage)))
            continue;
        next_ms = due;
        next = stage;
    }
    *due_ms = next_ms;
    return next;
}

/* Timers see an empty topic. The last input's topic is not part of the snapshot, so using it would change results after
 * a restore. */
static const struct text_builder timer_empty_topic = {0};
static void begin_timer_evaluation(struct pipeline *p, struct stage *stage)
{
    work_begin(&p->vm.work);
    p->current.number = p->vm.work.input_number << PIPELINE_ELEMENT_BITS;
    stream_begin(p, stage->stream);
    p->vm.work.mistyped = stage->owner != NULL ? &stage->owner->mistyped : &stage->mistyped;
    p->vm.topic = &timer_empty_topic;
    p->vm.metadata = NULL;
}
/* A timer can read the topic levels and headers that are part of the cell's key. */
static inline void select_cell(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    p->vm.work.is_interrupted = false;
    stage_select(p, stage, cell);
    if (LIKELY(stage->key_topic == NULL)) return;
    p->vm.topic = key_topic_build(stage->key_topic, cell_key(&stage->store, cell));
    p->vm.metadata = key_topic_metadata(stage->key_topic, cell_key(&stage->store, cell));
}
static void end_timer_evaluation(struct pipeline *p)
{
    evaluation_end(p);
    p->vm.topic = &p->matched.topic;
    p->vm.metadata = p->input.metadata;
}

/* A timer is due after the clock only if a clock step closes its window early. */
static inline void fire(struct pipeline *p, struct stage *stage, int64_t due_ms)
{
    struct cell *cell = store_pop_due(&stage->store, due_ms);
    if (stage_expires_keys(stage)) {
        expiry_on_timer(p, stage, cell, due_ms);
        return;
    }
    stage->now_ms = due_ms;
    p->vm.now_ms = clock_earlier(due_ms, p->scheduler.clock_ms);
    p->current.window_end_ms = stage->timing.emits_windows ? due_ms : STORE_NEVER;
    if (stage->ordering != NULL && stage->timing.order == TIMING_ORDERED) ordering_on_timer(p, stage, cell, due_ms);
    select_cell(p, stage, cell);
    p->scheduler.timers_firing++;
    stage->class->on_timer(p, stage, cell, due_ms);
    p->scheduler.timers_firing--;
    stage_check_interrupt(p, stage);
    p->current.window_end_ms = STORE_NEVER;
}

void clock_fire(struct pipeline *p, struct stage *stage, int64_t due_ms)
{
    begin_timer_evaluation(p, stage);
    fire(p, stage, due_ms);
    end_timer_evaluation(p);
    eviction_check(p);
}

void clock_run_on_cell(struct pipeline *p, struct stage *stage, struct cell *cell,
                       void (*action)(struct pipeline *p, struct stage *stage, struct cell *cell))
{
    begin_timer_evaluation(p, stage);
    stage->now_ms = p->vm.now_ms = p->scheduler.clock_ms;
    select_cell(p, stage, cell);
    action(p, stage, cell);
    stage_check_interrupt(p, stage);
    end_timer_evaluation(p);
}

void clock_fire_before_event(struct pipeline *p, struct stage *stage)
{
    struct current_event current = p->current;
    const struct text_builder *topic = p->vm.topic;
    const struct metadata *metadata = p->vm.metadata;
    struct work_mark mark = work_mark(&p->vm.work);
    int64_t due_ms, event_ms = p->vm.now_ms, stage_ms = stage->now_ms;
    p->vm.topic = &timer_empty_topic;
    p->vm.metadata = NULL;
    while ((due_ms = store_due_ms(&stage->store)) <= stage_ms) {
        stream_clear_event(p);
        fire(p, stage, due_ms);
        work_reclaim(&p->vm.work, mark);
    }
    p->vm.topic = topic;
    p->vm.metadata = metadata;
    p->current = current;
    p->vm.now_ms = event_ms;
    stage->now_ms = stage_ms;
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
    int64_t due_ms;
    if (pipeline_is_behind(p)) return 0;
    (void)next_due(p, &due_ms);
    if (p->alarms.needs_match) due_ms = 0;
    if (p->event_time != NULL) due_ms = watermark_reaches_at(&p->watermark, due_ms);
    for (uint32_t i = 0; i < p->stages.stateful_count && p->scheduler.review_ms < due_ms; i++)
        if (pool_has_spare(&p->stages.stateful[i]->store.pool)) due_ms = p->scheduler.review_ms;
    return due_ms;
}

struct pipeline_time_progress pipeline_time_progress(const struct pipeline *p)
{
    if (p->event_time == NULL) return (struct pipeline_time_progress){0};
    int64_t due_ms;
    (void)next_due(p, &due_ms);
    struct pipeline_time_progress progress = {.has_event_time = true,
                                              .watermark_ms = p->event_time->target_ms,
                                              .is_overdue = due_ms < p->watermark.wall_ms - p->watermark.lateness_ms};
    for (const struct source *source = p->routes.sources; source < p->routes.sources + p->routes.sources_count;
         source++) {
        if (source->from->time.code.count == 0) continue;
        progress.events += source->canonical->events_out;
        /* The watermark stands still on purpose after an outage. */
        progress.is_overdue &= p->watermark.wall_ms >= source->connection->grace_end_ms;
    }
    partitions_describe(p, &progress);
    return progress;
}

/* Fires all timers up to `to_ms`. Returns false if it paused at the output or step limit. */
static bool fire_due_timers(struct pipeline *p, int64_t to_ms)
{
    struct stage *stage;
    uint64_t outputs_max = p->event_time == NULL || p->options.outputs_per_advance == 0
                               ? UINT64_MAX
                               : outputs_of(p) + p->options.outputs_per_advance;
    uint64_t steps_max =
        p->options.steps_per_advance == 0 ? UINT64_MAX : pipeline_steps(p) + p->options.steps_per_advance;
    while (p->scheduler.due_ms <= to_ms && (stage = next_due(p, &p->scheduler.due_ms)) != NULL &&
           p->scheduler.due_ms <= to_ms) {
        int64_t due_ms = p->scheduler.due_ms;
        if (outputs_of(p) >= outputs_max || pipeline_steps(p) >= steps_max) return false;
        if (needs_start(stage)) {
            stage->class->start(p, stage, to_ms);
            continue;
        }
        p->scheduler.clock_ms = clock_later(p->scheduler.clock_ms, due_ms);
        if (p->event_time == NULL) p->scheduler.overdue_ms = (uint64_t)clock_later(to_ms - p->scheduler.clock_ms, 0);
        clock_fire(p, stage, due_ms);
        p->scheduler.overdue_ms = 0;
    }
    return true;
}

/* The clock can advance during an input. The outputs and the work of the timers are not attributed to that input. */
__attribute__((noinline)) static bool fire_apart_from_input(struct pipeline *p, int64_t to_ms)
{
    struct work *work = &p->vm.work;
    uint64_t output_bytes_left = work->output_bytes_left, input_number = work->input_number;
    p->scheduler.target_ms = to_ms;
    if (p->alarms.needs_match) alarm_match_tables(p, to_ms);
    bool has_reached = fire_due_timers(p, to_ms);
    if (work->input_number == input_number) return has_reached;
    work_begin(work);
    work->output_bytes_left = output_bytes_left;
    p->current.number = work->input_number << PIPELINE_ELEMENT_BITS;
    p->outcome.outputs = p->outcome.dropped = 0;
    p->outcome.is_buffered = false;
    return has_reached;
}

bool clock_advance(struct pipeline *p, int64_t to_ms)
{
    if (UNLIKELY(p->scheduler.due_ms <= to_ms) && !fire_apart_from_input(p, to_ms)) return false;
    p->scheduler.clock_ms = clock_later(p->scheduler.clock_ms, to_ms);
    return true;
}

static void review_memory(struct pipeline *p, int64_t now_ms)
{
    for (uint32_t i = 0; i < p->stages.stateful_count; i++) pool_review(&p->stages.stateful[i]->store.pool);
    p->scheduler.review_ms = now_ms + REVIEW_MS;
}

void pipeline_advance(struct pipeline *p, uint64_t now_ms)
{
    if ((int64_t)now_ms >= p->scheduler.review_ms) review_memory(p, (int64_t)now_ms);
    p->watermark.wall_ms = clock_later(p->watermark.wall_ms, (int64_t)now_ms);
    if (p->event_time == NULL)
        (void)clock_advance(p, clock_later(p->scheduler.clock_ms, (int64_t)now_ms));
    else
        event_time_advance(p);
}

bool pipeline_catch_up(struct pipeline *p, uint64_t now_ms)
{
    if (LIKELY(!clock_may_be_due(p, now_ms))) return true;
    pipeline_advance(p, now_ms);
    return p->event_time == NULL ? (int64_t)now_ms < p->scheduler.due_ms : !p->event_time->is_behind;
}

uint64_t pipeline_steps(const struct pipeline *p)
{
    return work_steps_spent(&p->vm.work);
}

/* Stops the timer() sources after the last event. They would otherwise fire forever. */
static void stop_timer_sources(struct pipeline *p)
{
    for (uint32_t i = 0; i < p->stages.stateful_count; i++) {
        struct stage *stage = p->stages.stateful[i];
        if (stage->class->start != NULL)
            cell_set_due(&stage->store, store_get_or_create(&stage->store, (struct key){0}), STORE_NEVER);
    }
}

/* Expiry emits nothing, so it is no reason to run the clock after the last input. */
static bool has_only_expiry_timers(const struct pipeline *p)
{
    for (struct stage **stage = p->scheduler.stages; stage < p->scheduler.stages + p->scheduler.stages_count; stage++)
        if (!stage_expires_keys(*stage) && (*stage)->store.timers_count > 0) return false;
    return true;
}

int64_t pipeline_next_timer_ms(struct pipeline *p)
{
    int64_t due_ms;
    bool has_started = p->event_time != NULL && p->event_time->target_ms != WATERMARK_NONE;
    if (has_started && next_due(p, &due_ms) != NULL && due_ms <= p->event_time->newest_ms) return due_ms;
    if (!p->scheduler.has_ended) stop_timer_sources(p);
    p->scheduler.has_ended = true;
    return has_only_expiry_timers(p) || next_due(p, &due_ms) == NULL ? INT64_MAX : due_ms;
}

void pipeline_fire_timers(struct pipeline *p, int64_t until_ms)
{
    (void)clock_advance(p, until_ms);
}

bool pipeline_fire_next_timer(struct pipeline *p)
{
    pipeline_drain_reorder_buffer(p);
    int64_t due_ms = pipeline_next_timer_ms(p);
    if (due_ms != INT64_MAX) pipeline_fire_timers(p, due_ms);
    return due_ms != INT64_MAX;
}

/* ---- End of input ---- */
/* Returns true for a window that has emitted all its results. It keeps its state during a flush, because flushed events
 * may still reach it. */
static bool has_no_pending_results(const struct program_operator *op)
{
    if (op->kind != OPERATOR_WINDOW) return false;
    const struct program_window *window = op->window;
    return window->kind == PROGRAM_WINDOW_ALL || (window->kind != PROGRAM_WINDOW_TIME && window->slide > 0);
}

/* Flushes the first `count` stateful stages. A flushed event can reach an earlier stage, so the earlier stages are
 * flushed again after each cell. */
static void flush_stages(struct pipeline *p, uint32_t count)
{
    for (uint32_t i = 0; i < count; i++) {
        struct stage *stage = p->stages.stateful[i];
        if (stage->class->flush == NULL || stage->store.count == 0 || has_no_pending_results(stage->op)) continue;
        uint32_t cells_count = stage->store.count;
        struct cell **cells = store_cells_by_age(&stage->store);
        for (uint32_t j = 0; j < cells_count; j++) {
            clock_run_on_cell(p, stage, cells[j], stage->class->flush);
            store_remove(&stage->store, cells[j]);
            flush_stages(p, i);
        }
        free(cells);
    }
}

void clock_fire_all(struct pipeline *p, struct stage *stage)
{
    while (store_due_ms(&stage->store) != STORE_NEVER) clock_fire(p, stage, store_due_ms(&stage->store));
}

void pipeline_flush(struct pipeline *p)
{
    pipeline_drain_reorder_buffer(p);
    /* Only events from the future are left in the buffers. */
    for (struct stage **stage = p->scheduler.stages; stage < p->scheduler.stages + p->scheduler.stages_count; stage++)
        while (ordering_is_buffer(*stage) && (*stage)->store.count > 0 &&
               store_due_ms(&(*stage)->store) > p->scheduler.clock_ms)
            event_time_drain(p, store_due_ms(&(*stage)->store));
    flush_stages(p, p->stages.stateful_count);
    /* Sliding count windows, trailing windows and `latest_by` end last. */
    for (uint32_t i = 0; i < p->stages.stateful_count; i++) {
        struct stage *stage = p->stages.stateful[i];
        if (stage->class != &latest_class && (stage->class != &window_class || stage->op->window->slide == 0)) continue;
        for (uint32_t k = 0; k < stage->store.cells_used; k++)
            if (stage->store.cells[k] != NULL) store_remove(&stage->store, stage->store.cells[k]);
    }
}
