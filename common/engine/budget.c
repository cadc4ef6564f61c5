/* Rejects events at the state budget and tracks the results that the rejections affect. */
#include "common/engine/budget.h"

#include "common/engine/aggregates/counter.h"
#include "common/engine/operators/window_layout.h"
#include "common/engine/time/expiry.h"
#include "common/engine/time/ordering.h"
#include "common/engine/streams.h"

#define FOREVER_MS INT64_MAX
#define ZONE_SHIFT_MS_MAX (2 * 3600000) /* Daylight saving time can lengthen a window by this much. */
#define RENEWALS_NEVER UINT32_MAX

/* ---- The effect of a missing event ---- */
/* A missing event affects an operator's results for `length_ms`, and then for `renewals` calls of stage_renew(). */
struct effect {
    int64_t length_ms;
    uint32_t renewals;
    bool ends_with_cell; /* A cell that is created after `length_ms` is not affected. */
    /* The operator starts each interval or match where the previous one ended, so a missing event moves the later ones.
     * The effect lasts until the key has had no events for `length_ms`. */
    bool ends_when_idle;
};

static struct effect window_effect(const struct program_window *window)
{
    switch (window->kind) {
    case PROGRAM_WINDOW_ALL: return (struct effect){.length_ms = FOREVER_MS};
    case PROGRAM_WINDOW_TIME:
        if (!window->is_from_first) return (struct effect){.length_ms = window->length};
        return (struct effect){.length_ms = window->length + window->slide + clock_later(window->keep, window->hold),
                               .ends_when_idle = true};
    case PROGRAM_WINDOW_TRAILING: return (struct effect){.length_ms = window->length - 1};
    case PROGRAM_WINDOW_COUNT:
        return (struct effect){.renewals = (uint32_t)window->length, .ends_with_cell = window->slide == 0};
    case PROGRAM_WINDOW_SESSION: return (struct effect){window->length, RENEWALS_NEVER, .ends_with_cell = true};
    case PROGRAM_WINDOW_WHILE: return (struct effect){.renewals = 1};
    case PROGRAM_WINDOW_LATEST: return (struct effect){.length_ms = window->keep};
    }
    UNREACHABLE();
}
static bool has_counter(const struct program_window *window)
{
    for (uint32_t i = 0; i < window->aggregates_count; i++)
        if (window->aggregates[i].kind == AGGREGATE_INCREASE && window->aggregates[i].number <= 0) return true;
    return false;
}
/* Time-weighted aggregates carry the latest sample into the next window, however late that window starts. A counter
 * that is not strict books the growth after a reset several readings later. */
static struct effect weighted_effect(const struct program_window *window)
{
    struct effect effect = window_effect(window);
    effect.renewals = effect.ends_with_cell ? 2 : effect.renewals + 1;
    if (has_counter(window) && program_window_has_bounds(window)) effect.renewals += COUNTER_LEVEL_RISES;
    effect.ends_with_cell = false;
    return effect;
}
/* A deadband or heartbeat is relative to the last forwarded event, which depends on all earlier events. */
static struct effect changed_effect(const struct program_changed *changed)
{
    bool is_relative = changed->by != PROGRAM_NONE || changed->every_ms > 0;
    return (struct effect){.length_ms = is_relative ? FOREVER_MS : 0, .renewals = 1};
}
static struct effect prev_effect(const struct program_prev *prev)
{
    struct effect effect = {.length_ms = prev->is_recursive ? FOREVER_MS : 0};
    for (uint32_t i = 0; i < prev->values_count; i++)
        if (prev->values[i].events > effect.renewals) effect.renewals = prev->values[i].events;
    return effect;
}
/* Returns an upper bound for the lifetime of a partial match. */
static int64_t match_length_ms(const struct program_match *match)
{
    int64_t length_ms = 0, gaps_ms = 0;
    bool are_gaps_bounded = !match->is_absence;
    for (uint32_t i = 0; i < match->steps_count; i++) {
        const struct program_step *step = &match->steps[i];
        length_ms = clock_later(length_ms, step->within_ms);
        gaps_ms += step->since_previous_ms;
        are_gaps_bounded &= step->loop == PROGRAM_LOOP_NONE && (i == 0 || step->since_previous_ms > 0);
    }
    if (match->steps[match->steps_count - 1].within_ms > 0) return length_ms + 1;
    return are_gaps_bounded ? gaps_ms + 1 : FOREVER_MS;
}
static struct effect effect_of(const struct program_operator *op)
{
    switch (op->kind) {
    case OPERATOR_WINDOW: return op->window->is_time_weighted ? weighted_effect(op->window) : window_effect(op->window);
    case OPERATOR_DELAY: return (struct effect){.length_ms = op->number};
    case OPERATOR_REORDER: return (struct effect){0};
    case OPERATOR_PREV: return prev_effect(op->prev);
    case OPERATOR_CHANGED: return changed_effect(op->changed);
    case OPERATOR_DISTINCT:
    case OPERATOR_LOOKUP: return (struct effect){.renewals = 1};
    case OPERATOR_DEBOUNCE: return (struct effect){op->number, RENEWALS_NEVER, .ends_with_cell = true};
    case OPERATOR_ALARM: return (struct effect){.length_ms = clock_later(op->alarm->raise_ms, op->alarm->clear_ms)};
    /* A pending event is emitted at the end of its interval and starts another interval. */
    case OPERATOR_THROTTLE: return (struct effect){.length_ms = 2 * op->number, .ends_when_idle = true};
    /* The partner of a missing event can arrive one window later. An outer join emits it after another window. */
    case OPERATOR_JOIN: return (struct effect){.length_ms = op->join->length_ms * (op->join->is_outer ? 2 : 1) + 1};
    case OPERATOR_MATCH:
        return (struct effect){.length_ms = match_length_ms(op->match), .ends_when_idle = op->match->is_once};
    default: return (struct effect){.length_ms = FOREVER_MS};
    }
}
/* Returns the last time at which the operator's results depend on an event at `event_ms`, apart from renewals. */
static int64_t affected_until_ms(const struct stage *stage, int64_t event_ms)
{
    const struct program_operator *op = stage->op;
    const struct period *period = stage->timing.period;
    int64_t until_ms;
    if (period != NULL && event_ms <= CLOCK_MS_MAX) {
        if (op->window->slide == 0) return period_end(period, event_ms);
        if (period->zone != NULL) event_ms += ZONE_SHIFT_MS_MAX;
    }
    return __builtin_add_overflow(event_ms, effect_of(op).length_ms, &until_ms) ? FOREVER_MS : until_ms;
}
/* Returns the time up to which the stage's input counts as lost if it never sees an event at `event_ms`. Such an event
 * moves all later boundaries of a count window, unless every event is a boundary. */
static int64_t uncounted_until_ms(const struct stage *stage, int64_t event_ms)
{
    if (stage->op->kind != OPERATOR_WINDOW || stage->op->window->kind != PROGRAM_WINDOW_COUNT) return event_ms;
    const struct program_window *window = stage->op->window;
    return (window->slide > 0 ? window->slide : window->length) > 1 ? FOREVER_MS : event_ms;
}
/* Returns true if the key of each cell is the partition key of the operator's inputs and results. */
static bool is_keyed_by_partition(const struct program_operator *op)
{
    switch (op->kind) {
    case OPERATOR_WINDOW: return op->window->group.code.count == 0 && op->window->kind != PROGRAM_WINDOW_LATEST;
    case OPERATOR_PREV:
    case OPERATOR_REORDER:
    case OPERATOR_CHANGED:
    case OPERATOR_LIMIT:
    case OPERATOR_ALARM:
    case OPERATOR_DEBOUNCE:
    case OPERATOR_THROTTLE: return true;
    default: return false;
    }
}

/* ---- Recording losses ---- */
static void mark_cell(const struct stage *stage, struct cell *cell, int64_t until_ms)
{
    if (until_ms <= cell->incomplete_until_ms) return;
    cell->incomplete_until_ms = until_ms;
    cell->renewals_left = effect_of(stage->op).renewals;
}
struct walk { /* A traversal of the operators downstream of a loss. */
    struct pipeline *p;
    enum { WALK_MARK_ALL, WALK_MARK_BOUNDED, WALK_TRIAL } mode; /* A trial only computes the next two members. */
    bool is_harmful; /* A mark would cover keys that have lost nothing, or might never end. */
    bool is_crowded; /* A filter of keys has no capacity for another key. */
    bool has_skipped; /* WALK_MARK_BOUNDED has left out a mark that might never end. */
    int64_t lost_ms[LIMIT_VPL_STREAMS_MAX]; /* The latest loss passed on to each stream's consumers. */
};
static struct walk *begin_walk(struct walk *walk, struct pipeline *p)
{
    walk->p = p;
    walk->mode = WALK_MARK_ALL;
    walk->is_harmful = walk->is_crowded = walk->has_skipped = false;
    for (uint32_t i = 0; i < p->program->streams_count; i++) walk->lost_ms[i] = LOSSES_NONE;
    return walk;
}
static struct walk *begin_trial(struct walk *walk, struct pipeline *p)
{
    begin_walk(walk, p)->mode = WALK_TRIAL;
    return walk;
}

static bool has_several_keys(const struct pipeline *p, const struct stage *stage)
{
    bool has_key = false;
    for (const struct program_operator *op = p->program->streams[stage->stream].operators; op < stage->op; op++) {
        if (op->kind == OPERATOR_PARTITION_BY || op->kind == OPERATOR_MATCH) has_key = op->code.count > 0;
        has_key |= op->kind == OPERATOR_WINDOW && op->window->group.code.count > 0;
    }
    return has_key || !is_keyed_by_partition(stage->op);
}
/* Records that the stage misses input up to `lost_ms`, for one key or, if `key` is NULL, for all keys. Returns the time
 * until which its results are affected. */
static int64_t mark_stage(struct walk *walk, struct stage *stage, const struct key *key, int64_t lost_ms)
{
    int64_t until_ms = affected_until_ms(stage, lost_ms);
    struct effect effect = effect_of(stage->op);
    bool is_unbounded = until_ms == FOREVER_MS || effect.ends_when_idle;
    if (walk->mode == WALK_MARK_BOUNDED && is_unbounded) {
        walk->has_skipped = true;
        return FOREVER_MS;
    }
    if (walk->mode == WALK_TRIAL) {
        /* A new cell inherits the renewals of a mark of any age. */
        int64_t since_ms = effect.renewals > 0 && !effect.ends_with_cell ? LOSSES_NONE + 1 : walk->p->vm.now_ms;
        walk->is_harmful |= is_unbounded || (key == NULL && has_several_keys(walk->p, stage));
        walk->is_crowded |= key != NULL && losses_are_crowded(stage->store.losses, since_ms);
    } else if (key == NULL) {
        struct losses *losses = losses_get_or_create(&stage->store.losses);
        if (until_ms > losses->all_until_ms) losses->all_until_ms = until_ms;
    } else {
        struct cell *cell = store_find(&stage->store, *key);
        if (cell != NULL) mark_cell(stage, cell, until_ms);
        losses_add(losses_get_or_create(&stage->store.losses), *key, until_ms);
    }
    /* A missing value would have caused results for as long as it was held. */
    if (!stage->timing.holds_values || lost_ms > CLOCK_MS_MAX) return until_ms;
    return affected_until_ms(stage, lost_ms + stage->op->window->hold);
}
static void mark_consumer(struct walk *walk, struct program_consumer consumer, int64_t lost_ms);

static void mark_operators(struct walk *walk, uint32_t index, uint32_t first, const struct key *key, int64_t lost_ms)
{
    const struct program_stream *stream = &walk->p->program->streams[index];
    for (uint32_t i = first; i < stream->operators_count; i++) {
        struct stage *stage = &walk->p->stages.by_stream[index][i];
        if (stage->op->kind == OPERATOR_PARTITION_BY) key = NULL;
        if (stage->class == NULL || stage->op->kind == OPERATOR_LOOKUP) continue;
        if (!is_keyed_by_partition(stage->op)) key = NULL;
        lost_ms = mark_stage(walk, stage, key, uncounted_until_ms(stage, lost_ms));
    }
    if (lost_ms <= walk->lost_ms[index]) return;
    walk->lost_ms[index] = lost_ms;
    for (uint32_t i = 0; i < stream->consumers_count; i++) mark_consumer(walk, stream->consumers[i], lost_ms);
}
static void mark_consumer(struct walk *walk, struct program_consumer consumer, int64_t lost_ms)
{
    const struct program_stream *stream = &walk->p->program->streams[consumer.stream];
    uint32_t entry = stream->inputs[consumer.input].entry_operator;
    if (program_is_table_input(stream, consumer.input))
        (void)mark_stage(walk, &walk->p->stages.by_stream[consumer.stream][entry], NULL, lost_ms);
    else
        mark_operators(walk, consumer.stream, entry, NULL, lost_ms);
}
/* Records that the stage's results for `key`, or for all keys if it is NULL, may be wrong or missing up to `lost_ms`.
 * Marking only the events that flow downstream would not be enough, because a rollup is also wrong if one of its inputs
 * never arrives. */
__attribute__((noinline)) static void mark_downstream(struct pipeline *p, const struct stage *stage,
                                                      const struct key *key, int64_t lost_ms)
{
    struct walk walk;
    mark_operators(begin_walk(&walk, p), stage->stream, stage->index + 1, is_keyed_by_partition(stage->op) ? key : NULL,
                   lost_ms);
}

/* Like mark_stage(), but also marks all operators that depend on the stage. */
static void mark_loss(struct walk *walk, struct stage *stage, const struct key *key, int64_t lost_ms)
{
    /* A match of a .once() pattern ends the runs of all alternatives. The others are downstream of the first. */
    if (stage->op->kind == OPERATOR_MATCH && stage->op->match->is_once && stage->index > 0) {
        lost_ms = affected_until_ms(stage, lost_ms);
        stage = walk->p->stages.by_stream[stage->stream];
    }
    lost_ms = mark_stage(walk, stage, key, lost_ms);
    mark_operators(walk, stage->stream, stage->index + 1, is_keyed_by_partition(stage->op) ? key : NULL, lost_ms);
}
static void record_loss(struct pipeline *p, struct stage *stage, const struct key *key, int64_t lost_ms)
{
    struct walk walk;
    mark_loss(begin_walk(&walk, p), stage, key, lost_ms);
}
static bool is_loss_harmful(struct pipeline *p, struct stage *stage, const struct key *key, int64_t lost_ms)
{
    struct walk walk;
    mark_loss(begin_trial(&walk, p), stage, key, lost_ms);
    return walk.is_harmful;
}

static void reject(struct pipeline *p, struct stage *stage, struct key key, int64_t lost_ms)
{
    stage->store.rejected++;
    stage->is_incomplete = true;
    p->outcome.dropped++;
    p->outcome.drop = (struct work_fault){"the state budget is exhausted", stage->stream};
    p->outcome.drop_path = PROGRAM_NONE;
    record_loss(p, stage, &key, lost_ms);
}
static void stage_reject(struct pipeline *p, struct stage *stage, struct key key)
{
    reject(p, stage, key, uncounted_until_ms(stage, p->vm.now_ms));
}

/* ---- Evaluation limits ---- */
/* Rejects the current event because of a limit, and returns false. The result of a stateful operator continues instead,
 * because it is the only copy of its data. */
static bool reject_input(struct pipeline *p, const char *cause)
{
    p->vm.work.is_interrupted = false;
    if (p->current.is_result) return true;
    /* An event from a reorder buffer is not the current input. */
    if (p->scheduler.timers_firing == 0 && p->input.rows_only == TABLES_NONE)
        p->outcome.rejection = (struct work_fault){cause, p->vm.work.stream};
    return false;
}
/* Marks the operators of a stream from `first` on, for an event that a limit may have dropped or changed. Marks nothing
 * and returns false if the marks would be harmful. */
static bool try_mark(struct pipeline *p, uint32_t stream, uint32_t first, const struct key *key)
{
    struct walk walk;
    p->vm.work.is_interrupted = false;
    mark_operators(begin_trial(&walk, p), stream, first, key, p->vm.now_ms);
    if (walk.is_harmful || (walk.is_crowded && !p->current.is_result)) return false;
    mark_operators(begin_walk(&walk, p), stream, first, key, p->vm.now_ms);
    return true;
}

static struct cell *selected_cell(const struct stage *stage)
{
    return stage->selected < stage->store.cells_used ? stage->store.cells[stage->selected] : NULL;
}
/* Returns `out` after setting it to the only key that an interruption can affect. Returns NULL if the operator may have
 * computed a wrong key. */
static const struct key *interrupted_key(const struct pipeline *p, const struct stage *stage, struct key *out)
{
    const struct program_operator *op = stage->op;
    bool has_plain_key = op->kind == OPERATOR_MATCH && op->code.count > 0 && op->path != PROGRAM_NONE;
    bool is_reliable = has_plain_key || op->kind == OPERATOR_LOOKUP || is_keyed_by_partition(op);
    const struct cell *cell = is_reliable ? selected_cell(stage) : NULL;
    *out = cell != NULL ? cell_key(&stage->store, cell) : p->current.key;
    return cell != NULL || (is_keyed_by_partition(op) && key_is_set(*out)) ? out : NULL;
}
__attribute__((noinline)) bool stage_survives_interrupt(struct pipeline *p, struct stage *stage)
{
    struct key key;
    struct walk walk;
    if (p->current.is_result) return true;
    mark_loss(begin_trial(&walk, p), stage, interrupted_key(p, stage, &key), p->vm.now_ms);
    return !(walk.is_harmful || walk.is_crowded) || reject_input(p, p->vm.work.fault.cause);
}
__attribute__((noinline)) void stage_mark_interrupted(struct pipeline *p, struct stage *stage)
{
    struct key memory;
    p->vm.work.is_interrupted = false;
    if (stage->op == NULL || stage->owner != NULL) return; /* Internal stages never record losses. */
    const struct key *key = interrupted_key(p, stage, &memory);
    stage->is_incomplete = true;
    if (!is_loss_harmful(p, stage, key, p->vm.now_ms)) record_loss(p, stage, key, p->vm.now_ms);
}

void stage_mark_result(struct pipeline *p, struct stage *stage, struct key key)
{
    stage->is_incomplete = true;
    (void)try_mark(p, stage->stream, stage->index + 1, is_keyed_by_partition(stage->op) ? &key : NULL);
}

__attribute__((noinline)) bool stage_mark_event(struct pipeline *p, const struct stage *stage, struct key key)
{
    bool has_key = key_is_set(key) && stage->op->kind != OPERATOR_PARTITION_BY;
    bool is_own_result = stage->op->kind == OPERATOR_WINDOW;
    return try_mark(p, stage->stream, stage->index + 1, has_key ? &key : NULL) || is_own_result ||
           reject_input(p, p->vm.work.fault.cause);
}

__attribute__((noinline)) bool budget_mark_input(struct pipeline *p, uint32_t index, uint32_t input)
{
    const struct program_stream *stream = &p->program->streams[index];
    return (!program_is_table_input(stream, input) && try_mark(p, index, stream->inputs[input].entry_operator, NULL)) ||
           reject_input(p, p->vm.work.fault.cause);
}

/* ---- Large events and keys ---- */
void stage_lose_large_event(struct pipeline *p, struct stage *stage, struct key key)
{
    struct walk walk;
    struct effect effect = effect_of(stage->op);
    int64_t lost_ms = clock_later(p->scheduler.clock_ms, p->event_time != NULL ? p->event_time->newest_ms : 0);
    /* The other marks would later spread downstream, and a crowded filter would mark other keys permanently. */
    bool may_mark_stage =
        effect.renewals == 0 && !effect.ends_when_idle && !losses_are_crowded(stage->store.losses, FOREVER_MS);
    stage->store.rejected++;
    if (!is_loss_harmful(p, stage, &key, lost_ms))
        record_loss(p, stage, &key, lost_ms);
    else if (may_mark_stage)
        (void)mark_stage(begin_walk(&walk, p), stage, &key, lost_ms);
}
/* An input with a large key leaves no mark, because many of them would fill the filter of keys. */
void stage_reject_key(struct pipeline *p, struct stage *stage, struct key key, struct key marked)
{
    if (key.length <= LIMIT_STATE_VALUE_BYTES_SMALL)
        stage_reject(p, stage, marked);
    else if (reject_input(p, "the key is too large for the rest of the state budget"))
        stage_lose_large_event(p, stage, marked);
    else
        stage->store.rejected++;
}

/* ---- Losses of all keys ---- */
void budget_mark_forced(struct pipeline *p, int64_t to_ms)
{
    for (uint32_t i = 0; i < p->stages.stateful_count; i++) {
        struct stage *stage = p->stages.stateful[i];
        if (store_due_ms(&stage->store) > to_ms) continue;
        if (ordering_is_buffer(stage)) record_loss(p, stage->owner, NULL, uncounted_until_ms(stage->owner, to_ms));
        if (stage->owner != NULL || !(stage->timing.is_time_window || stage->timing.measures_silence)) continue;
        struct losses *losses = losses_get_or_create(&stage->store.losses);
        losses->all_until_ms = clock_later(losses->all_until_ms, to_ms);
        mark_downstream(p, stage, NULL, to_ms);
    }
}

void budget_mark_discarded(struct pipeline *p, struct stage *stage, int64_t lost_ms)
{
    if (stage->owner != NULL) stage = stage->owner;
    if (stage->op->kind == OPERATOR_WINDOW && (stage->timing.is_time_window || stage->timing.measures_silence))
        record_loss(p, stage, NULL, lost_ms);
}

/* Returns the latest usual event time of an input that arrives by `arrival_ms`. */
static int64_t with_margin(const struct pipeline *p, int64_t arrival_ms)
{
    int64_t ahead_ms = 0;
    for (uint32_t i = 0; i < p->routes.sources_count; i++) {
        const struct program_from *from = p->routes.sources[i].from;
        if (from->time.code.count > 0) ahead_ms = clock_later(ahead_ms, from->ahead_ms_max);
    }
    return clock_shifted(arrival_ms, clock_earlier(ahead_ms, LIMIT_TIME_AHEAD_MS));
}

void pipeline_miss_inputs(struct pipeline *p, int64_t until_ms)
{
    struct walk walk;
    begin_walk(&walk, p);
    for (uint32_t i = 0; i < p->program->streams_count; i++) {
        const struct program_stream *stream = &p->program->streams[i];
        for (uint32_t k = 0; k < stream->inputs_count; k++)
            if (stream->inputs[k].kind != PROGRAM_INPUT_STREAM && !stream->inputs[k].from.is_table_only &&
                !program_is_table_input(stream, k))
                mark_consumer(&walk, (struct program_consumer){.stream = i, .input = k}, with_margin(p, until_ms));
    }
}

bool budget_mark_empty(struct pipeline *p, struct stage *stage, int64_t until_ms)
{
    struct walk walk;
    begin_walk(&walk, p)->mode = WALK_MARK_BOUNDED;
    mark_loss(&walk, stage, NULL, uncounted_until_ms(stage, with_margin(p, until_ms)));
    return !walk.has_skipped;
}

/* An aligned window does not record a loss, because that would also mark the window that receives its carried value. */
void pipeline_mark_open_windows(struct pipeline *p, int64_t until_ms)
{
    for (uint32_t i = 0; i < p->stages.stateful_count; i++) {
        struct walk walk;
        struct stage *stage = p->stages.stateful[i];
        if (stage->owner != NULL || stage->op->kind != OPERATOR_WINDOW) continue;
        const struct program_window *window = stage->op->window;
        if (window->kind == PROGRAM_WINDOW_SESSION || window->kind == PROGRAM_WINDOW_TRAILING)
            (void)budget_mark_empty(p, stage, until_ms);
        if (window->kind != PROGRAM_WINDOW_TIME || window->is_from_first) continue;
        (void)losses_get_or_create(&stage->store.losses);
        stage->marked_until_ms = affected_until_ms(stage, with_margin(p, until_ms));
        begin_walk(&walk, p)->mode = WALK_MARK_BOUNDED;
        mark_operators(&walk, stage->stream, stage->index + 1, NULL, stage->marked_until_ms);
    }
}

/* ---- Marks of single cells ----
 * These marks always end, and they do not mark other operators in advance. */

/* Returns the number of calls of stage_renew() after which the results no longer use the cell's current contents.
 * Returns 0 if the contents expire by time, or never. `has_event` adds an event that is about to be processed. */
static uint32_t pending_renewals(const struct program_operator *op, bool has_event)
{
    if (op->kind == OPERATOR_DEBOUNCE) return 1u + has_event;
    if (op->kind == OPERATOR_PREV)
        return op->prev->is_recursive || op->prev->back_max == 0 ? 0 : op->prev->back_max + has_event;
    if (op->kind != OPERATOR_WINDOW) return 0;
    const struct program_window *window = op->window;
    if (window->kind == PROGRAM_WINDOW_WHILE) return 2u + has_event; /* See advance_while_window(). */
    if (window->kind == PROGRAM_WINDOW_COUNT && window->slide > 0) return effect_of(op).renewals - 1 + has_event;
    return window->kind == PROGRAM_WINDOW_COUNT || window->kind == PROGRAM_WINDOW_SESSION;
}
static bool is_session(const struct program_operator *op)
{
    return op->kind == OPERATOR_WINDOW && op->window->kind == PROGRAM_WINDOW_SESSION;
}
static void mark_pending(struct stage *stage, struct cell *cell, uint32_t renewals)
{
    /* The results of a group take the mark of their window. */
    if (renewals == 0 || (stage->op->kind == OPERATOR_WINDOW && is_group(stage, cell))) return;
    (void)losses_get_or_create(&stage->store.losses);
    if (renewals > cell->renewals_left) cell->renewals_left = renewals;
    stage->is_incomplete = true;
}
void budget_mark_pending(struct stage *stage, struct cell *cell)
{
    if (stage->op->kind == OPERATOR_MATCH)
        match_mark_runs(stage, cell);
    else if (!is_session(stage->op) || cell->due_ms != STORE_NEVER)
        mark_pending(stage, cell, pending_renewals(stage->op, false));
}
/* Marks the results that will use the current event, if it is incomplete or if a gap may hide its neighbors. */
__attribute__((noinline)) static void mark_event(const struct pipeline *p, struct stage *stage, struct cell *cell)
{
    const struct program_operator *op = stage->op;
    if (!p->current.is_incomplete && !gap_follows(&p->gap, p->vm.now_ms - (is_session(op) ? op->window->length : 0)))
        return;
    uint32_t renewals = pending_renewals(op, true);
    mark_pending(stage, cell, renewals);
    /* These operators compare their own times with the gap, or do not depend on other events. */
    bool expires = op->kind == OPERATOR_JOIN || op->kind == OPERATOR_DELAY ||
                   (op->kind == OPERATOR_WINDOW && op->window->kind != PROGRAM_WINDOW_ALL && renewals == 0);
    if (!p->current.is_incomplete || !expires) return;
    (void)losses_get_or_create(&stage->store.losses);
    int64_t until_ms = affected_until_ms(stage, stage->now_ms);
    if (stage->class == &latest_class) until_ms = clock_earlier(until_ms, stage->now_ms + LIMIT_LATEST_MARK_MS);
    cell->incomplete_until_ms = clock_later(cell->incomplete_until_ms, until_ms);
    stage->is_incomplete = true;
}

/* ---- Reporting marks ---- */
static struct pipeline_mark mark_of(const struct pipeline *p, const struct stage *stage, int64_t now_ms)
{
    const struct losses *losses = stage->store.losses;
    struct pipeline_mark mark = {.stream = p->program->streams[stage->stream].name,
                                 .name = stage->op->display_name,
                                 .until_ms = losses_last_ms(losses),
                                 .has_all_keys = losses->all_until_ms > now_ms || !has_several_keys(p, stage)};
    /* No event renews a row that is missing from a table, or a value that `distinct` has not seen. */
    bool is_never_renewed = stage->op->kind == OPERATOR_LOOKUP || stage->op->kind == OPERATOR_DISTINCT;
    if (is_never_renewed && losses->all_until_ms != LOSSES_NONE) {
        mark.until_ms = stage_expires_keys(stage) ? clock_shifted(mark.until_ms, stage->timing.keep_ms) : FOREVER_MS;
        mark.has_all_keys = true;
    }
    return mark;
}
bool pipeline_find_mark(const struct pipeline *p, uint64_t wall_ms, struct pipeline_mark *out)
{
    int64_t now_ms = clock_later(p->scheduler.clock_ms, p->event_time == NULL ? (int64_t)wall_ms : 0);
    struct pipeline_mark longest = {.until_ms = now_ms};
    for (uint32_t i = 0; i < p->stages.stateful_count; i++) {
        if (p->stages.stateful[i]->store.losses == NULL) continue;
        struct pipeline_mark mark = mark_of(p, p->stages.stateful[i], now_ms);
        bool is_wider = mark.until_ms == longest.until_ms && mark.has_all_keys && !longest.has_all_keys;
        if (mark.until_ms > longest.until_ms || is_wider) longest = mark;
    }
    *out = longest;
    return longest.until_ms > now_ms;
}

/* ---- Clock steps and paused timers ---- */
/* Aligned windows do not move with the clock. An active mark must then cover the windows at the new time. */
static void shift_mark(const struct stage *stage, int64_t *until_ms, int64_t from_ms, int64_t by_ms)
{
    if (*until_ms == LOSSES_NONE || *until_ms == FOREVER_MS) return;
    if (stage->timing.period != NULL && *until_ms > from_ms)
        *until_ms = affected_until_ms(stage, from_ms + by_ms);
    else if (stage_expires_keys(stage) && *until_ms > from_ms && by_ms > 0)
        *until_ms = clock_later(*until_ms, from_ms + by_ms); /* A loss within a pause counts from the pause's end. */
    else if (__builtin_add_overflow(*until_ms, by_ms, until_ms))
        *until_ms = FOREVER_MS;
}
void stage_shift_marks(struct stage *stage, int64_t from_ms, int64_t by_ms)
{
    struct store *store = &stage->store;
    if (store->losses == NULL) return;
    shift_mark(stage, &store->losses->all_until_ms, from_ms, by_ms);
    for (uint32_t i = 0; i < LOSSES_SLOTS; i++) shift_mark(stage, &store->losses->until_ms[i], from_ms, by_ms);
    for (uint32_t i = 0; i < store->cells_used; i++)
        if (store->cells[i] != NULL) shift_mark(stage, &store->cells[i]->incomplete_until_ms, from_ms, by_ms);
}
void stage_propagate_marks(struct pipeline *p, const struct stage *stage)
{
    const struct losses *losses = stage->store.losses;
    if (losses == NULL || stage->op == NULL) return;
    int64_t until_ms = losses_last_ms(losses);
    /* Permanent marks do not move, and they are already recorded downstream. */
    if (until_ms <= p->scheduler.clock_ms || until_ms == FOREVER_MS) return;
    /* The filter cannot list its keys, so their marks extend to all keys. That must not last. */
    struct walk walk;
    begin_walk(&walk, p)->mode = until_ms > losses->all_until_ms ? WALK_MARK_BOUNDED : WALK_MARK_ALL;
    mark_operators(&walk, stage->stream, stage->index + 1, NULL, until_ms);
}

/* ---- Selecting cells ---- */
__attribute__((noinline)) static bool is_cell_incomplete(struct pipeline *p, const struct stage *stage,
                                                         struct cell *cell, struct key key)
{
    if (stage->op == NULL) return false; /* Internal stages never record losses. */
    mark_cell(stage, cell, stage->store.losses->all_until_ms);
    if (p->vm.now_ms <= cell->incomplete_until_ms) return true;
    if (stage->marked_until_ms != 0 && p->vm.now_ms <= stage->marked_until_ms) return true;
    /* The marks of single cells do not spread. */
    if (cell->renewals_left > 0 && !cell_has_pending_mark(cell)) mark_downstream(p, stage, &key, p->vm.now_ms);
    return cell->renewals_left > 0;
}
void stage_select(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    stage->selected = cell->index;
    stage->is_incomplete =
        UNLIKELY(stage->store.losses != NULL) && is_cell_incomplete(p, stage, cell, cell_key(&stage->store, cell));
}
/* Handles an event for a key whose results are incomplete. See effect.ends_when_idle. */
__attribute__((noinline)) static void extend_mark(struct pipeline *p, struct stage *stage, struct key key)
{
    if (effect_of(stage->op).ends_when_idle) record_loss(p, stage, &key, p->vm.now_ms);
}
/* Applies the earlier losses of a key to its new cell. */
static void inherit_losses(const struct pipeline *p, const struct stage *stage, struct cell *cell, struct key key)
{
    mark_cell(stage, cell, losses_until_ms(stage->store.losses, key));
    if (p->vm.now_ms > cell->incomplete_until_ms && effect_of(stage->op).ends_with_cell) cell->renewals_left = 0;
    /* A loss ends when the lost value or row would have expired. */
    int64_t expired_ms = clock_earlier(p->scheduler.clock_ms, stage->paused_ms) - stage->timing.keep_ms;
    if (stage_expires_keys(stage) && cell->incomplete_until_ms <= expired_ms) cell->renewals_left = 0;
}
__attribute__((noinline)) static struct cell *admit_new_key(struct pipeline *p, struct stage *stage, struct key key)
{
    /* An operator without partitions has a single cell, so it cannot be the cause of too many keys. */
    if (UNLIKELY(!budget_admits_key(&p->budget, key)) && key_is_set(key)) {
        stage_reject_key(p, stage, key, key);
        return NULL;
    }
    struct cell *cell = store_create(&stage->store, key);
    if (UNLIKELY(stage->store.losses != NULL)) inherit_losses(p, stage, cell, key);
    return cell;
}
struct cell *stage_admit(struct pipeline *p, struct stage *stage, struct key key)
{
    struct cell *cell = store_find(&stage->store, key);
    if (UNLIKELY(cell == NULL) && (cell = admit_new_key(p, stage, key)) == NULL) return NULL;
    stage_select(p, stage, cell);
    if (UNLIKELY(stage->is_incomplete)) extend_mark(p, stage, key);
    if (UNLIKELY(p->current.is_incomplete || p->gap.phase != GAP_NONE)) mark_event(p, stage, cell);
    return cell;
}
struct cell *stage_find(struct pipeline *p, struct stage *stage, struct key key)
{
    struct cell *cell = store_find(&stage->store, key);
    stage->is_incomplete = false;
    if (cell != NULL) {
        stage_select(p, stage, cell);
    } else if (UNLIKELY(stage->store.losses != NULL)) {
        struct cell absent = {.incomplete_until_ms = LOSSES_NONE};
        inherit_losses(p, stage, &absent, key);
        stage->is_incomplete = is_cell_incomplete(p, stage, &absent, key);
    }
    if (UNLIKELY(stage->is_incomplete)) extend_mark(p, stage, key);
    return cell;
}

/* ---- Growth of existing cells ---- */
bool stage_may_grow(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    if (LIKELY(!budget_is_full(&p->budget))) return true;
    reject(p, stage, cell_key(&stage->store, cell), p->vm.now_ms); /* A count window still counts the event. */
    return false;
}
void stage_renew(const struct pipeline *p, struct cell *cell)
{
    if (UNLIKELY(cell->renewals_left > 0) && p->vm.now_ms > cell->incomplete_until_ms) cell->renewals_left--;
}
void stage_renew_sample(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    bool is_counter = has_counter(stage->op->window);
    bool has_begun = is_counter && cell->renewals_left <= COUNTER_LEVEL_RISES;
    if (cell->renewals_left == 0 || (p->vm.now_ms <= cell->incomplete_until_ms && !has_begun)) return;
    struct key key = cell_key(&stage->store, cell);
    cell->renewals_left = is_counter ? cell->renewals_left - 1 : 0;
    cell->incomplete_until_ms = clock_later(cell->incomplete_until_ms, affected_until_ms(stage, p->vm.now_ms));
    mark_downstream(p, stage, &key, cell->incomplete_until_ms);
}
void stage_discard_cell(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    if (stage->class->shed != NULL)
        stage->class->shed(p, stage, cell);
    else
        store_remove(&stage->store, cell);
}
bool stage_shed(struct pipeline *p, struct stage *stage)
{
    struct store *store = &stage->store;
    struct cell *cell = selected_cell(stage);
    if (cell == NULL || p->budget.used_bytes * 10 <= p->budget.limit_bytes * 11) return false;
    stage_reject(p, stage, cell_key(store, cell));
    stage_discard_cell(p, stage, cell);
    return true;
}
