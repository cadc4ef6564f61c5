/* Outages, clock steps and the clocks in snapshots. */
#include "common/engine/time/wall_clock.h"

#include "common/base/mem.h"
#include "common/engine/operators/alarm.h"
#include "common/engine/operators/timer.h"
#include "common/engine/time/expiry.h"
#include "common/engine/time/partitions.h"

/* ---- Connections ---- */
void wall_clock_map_connections(struct pipeline *p)
{
    struct watermark *w = &p->watermark;
    uint32_t *routes = mem_zalloc_array(p->routes.sources_count + 1, sizeof *routes);
    w->connections = mem_realloc_array(w->connections, p->routes.sources_count + 1, sizeof *w->connections);
    partitions_clear(w);
    free(w->logs);
    w->logs = mem_zalloc_array(p->routes.sources_count + 1, sizeof *w->logs);
    w->connections_count = 0;
    for (struct source *source = p->routes.sources; source < p->routes.sources + p->routes.sources_count; source++) {
        uint32_t i = 0;
        while (p->routes.is_explicit && i < w->connections_count && routes[i] != source->route) i++;
        if (i == w->connections_count)
            w->connections[w->connections_count++] = (struct watermark_connection){
                .id = source->id, .newest_ms = WATERMARK_NONE, .listening = PIPELINE_LISTENING};
        routes[i] = source->route;
        source->connection = &w->connections[i];
        source->log = &w->logs[i];
        source->connection->is_timed |= source->from->time.code.count > 0;
    }
    free(routes);
}

/* With processing time, inputs advance only the program clock, so that clock may hold the latest reading. */
static int64_t last_reading(const struct pipeline *p)
{
    return p->event_time != NULL ? p->watermark.wall_ms : clock_later(p->watermark.wall_ms, p->scheduler.clock_ms);
}

int64_t pipeline_wall_ms(const struct pipeline *p)
{
    return last_reading(p);
}

/* ---- Silence timers ---- */
/* Moves all timers and stored times of the stage by `by_ms`. */
static void shift_stage(struct pipeline *p, struct stage *stage, int64_t by_ms)
{
    for (uint32_t i = 0; by_ms != 0 && i < stage->store.cells_used; i++) {
        struct cell *cell = stage->store.cells[i];
        if (cell == NULL) continue;
        if (cell->due_ms != STORE_NEVER) cell_set_due(&stage->store, cell, clock_shifted(cell->due_ms, by_ms));
        if (stage->class->shift != NULL) stage->class->shift(p, stage, cell, by_ms);
        if (p->vm.work.bytes_used > WORK_RECLAIM_BYTES) work_batch_end(&p->vm.work);
    }
    stage_shift_marks(stage, p->scheduler.clock_ms, by_ms);
    p->scheduler.due_ms = INT64_MIN;
}

void wall_clock_resume_stage(struct pipeline *p, struct stage *stage, int64_t now_ms)
{
    if (stage_expires_keys(stage)) {
        expiry_resume(p, stage, now_ms);
        return;
    }
    int64_t by_ms = now_ms - stage->paused_ms;
    if (stage->timing.holds_values) window_skip_time(p, stage, by_ms, now_ms);
    stage->paused_ms = STORE_NEVER;
    if (stage->timing.feeds_alarm) window_resume_alarm_results(p, stage, by_ms, now_ms);
    if (stage->timing.holds_values || stage->timing.feeds_alarm) return;
    if (stage->class->resume == NULL) {
        shift_stage(p, stage, by_ms);
        return;
    }
    for (uint32_t i = 0; i < stage->store.cells_used; i++)
        if (stage->store.cells[i] != NULL) stage->class->resume(p, stage, stage->store.cells[i], by_ms);
    stage_shift_marks(stage, p->scheduler.clock_ms, by_ms);
}

static bool can_pause(const struct stage *stage)
{
    return stage->timing.measures_silence || stage->timing.holds_values || stage->timing.feeds_alarm ||
           stage_expires_keys(stage);
}

/* An event type without a source of its own can arrive on any connection. */
static bool is_type_down(const struct pipeline *p, uint32_t type)
{
    for (const struct source *source = p->routes.sources; source < p->routes.sources + p->routes.sources_count;
         source++)
        if (source->connection->listening == PIPELINE_NOT_LISTENING && source->from->query.length == 0 &&
            (source->type == type || !p->program->types[type].has_from))
            return true;
    return false;
}

/* Returns true if a connection that feeds a stream's input is not listening. `is_down` covers the upstream streams. */
static bool is_input_down(const struct pipeline *p, uint32_t stream, uint32_t index, const bool *is_down)
{
    const struct program_input *input = &p->program->streams[stream].inputs[index];
    uint32_t source = p->routes.source_of_input[p->routes.inputs_first[stream] + index];
    if (input->kind == PROGRAM_INPUT_STREAM && is_down[input->stream]) return true;
    if (input->kind == PROGRAM_INPUT_TYPE && is_type_down(p, input->type)) return true;
    return source != PROGRAM_NONE && p->routes.sources[source].connection->listening == PIPELINE_NOT_LISTENING;
}

static bool is_stream_down(const struct pipeline *p, uint32_t index, const bool *is_down)
{
    const struct program_stream *stream = &p->program->streams[index];
    for (uint32_t i = 0; i < stream->inputs_count && !program_is_table_input(stream, i); i++)
        if (is_input_down(p, index, i, is_down)) return true;
    return false;
}

/* A table depends on the connections of its rows and of all its readers. */
static bool is_stage_down(const struct pipeline *p, const struct stage *stage, const bool *is_down)
{
    if (stage->class != &lookup_class) return is_down[stage->stream];
    for (uint32_t s = 0; s < p->program->streams_count; s++)
        for (uint32_t i = 0; is_down[s] && i < p->program->streams[s].operators_count; i++) {
            const struct program_lookup *reader = p->program->streams[s].operators[i].lookup;
            if (reader != NULL && reader->id == stage->op->lookup->id) return true;
        }
    return is_input_down(p, stage->stream, stage->op->lookup->input, is_down);
}

void wall_clock_update_pauses(struct pipeline *p)
{
    if (p->event_time != NULL) return;
    bool *is_down = mem_zalloc_array(p->program->streams_count + 1, sizeof *is_down);
    for (uint32_t i = 0; i < p->program->streams_count; i++)
        is_down[p->scheduler.stream_order[i]] = is_stream_down(p, p->scheduler.stream_order[i], is_down);
    for (uint32_t i = 0; i < p->stages.stateful_count; i++) {
        struct stage *stage = p->stages.stateful[i];
        if (!can_pause(stage) || is_stage_down(p, stage, is_down) == stage_is_paused(stage)) continue;
        if (stage_is_paused(stage)) {
            wall_clock_resume_stage(p, stage, last_reading(p));
            stage_propagate_marks(p, stage);
        } else {
            stage->paused_ms = p->scheduler.clock_ms;
        }
    }
    free(is_down);
}

bool pipeline_needs_listening(const struct pipeline *p)
{
    for (uint32_t i = 0; i < p->stages.stateful_count; i++)
        if (can_pause(p->stages.stateful[i])) return true;
    return p->event_time != NULL && p->stages.stateful_count > 0;
}

/* An outage cannot end in the future. It seems to if the date was wrong before or after a restart, and it would then
 * silence the alarms for as long as the date was off. */
static void limit_outages(struct pipeline *p)
{
    if (p->event_time == NULL) return;
    int64_t limit_ms = clock_later(p->watermark.wall_ms, p->event_time->newest_ms) + LIMIT_TIME_AHEAD_MS;
    if (!outages_end_by(&p->event_time->outages, limit_ms)) return;
    alarm_schedule_timers(p);
    for (uint32_t i = 0; i < p->stages.stateful_count; i++)
        if (p->stages.stateful[i]->timing.feeds_alarm) window_schedule_alarm_results(p, p->stages.stateful[i]);
}

/* Records an outage that ends now. A log is left out, because it retains the events of an outage. */
static void record_outage(struct pipeline *p, const struct source *source)
{
    const struct watermark_connection *c = source->connection;
    if (p->event_time == NULL || p->alarms.count == 0 || !c->is_timed || p->event_time->target_ms == WATERMARK_NONE ||
        source_is_log(p, source))
        return;
    /* The source may have been silent before the outage, while its event time stood still. */
    int64_t from_ms = clock_later(p->event_time->target_ms, clock_shifted(c->newest_ms, c->down_ms - c->raised_ms));
    outages_add(&p->event_time->outages, from_ms, p->watermark.wall_ms - c->down_ms);
    if (p->watermark.wall_ms >= from_ms) limit_outages(p); /* Otherwise the date is still wrong. */
}

void pipeline_set_listening(struct pipeline *p, uint32_t route, enum pipeline_listening state, uint64_t now_ms)
{
    const struct source *source = p->routes.sources, *end = source + p->routes.sources_count;
    while (source < end && source->route != route) source++;
    if (source == end || source->connection->listening == state) return;
    bool affects_pauses = state == PIPELINE_NOT_LISTENING || source->connection->listening == PIPELINE_NOT_LISTENING;
    pipeline_advance(p, (uint64_t)clock_later((int64_t)now_ms, last_reading(p)));
    if (source->connection->listening == PIPELINE_NOT_LISTENING) record_outage(p, source);
    watermark_set_listening(&p->watermark, source->connection, state);
    if (affects_pauses) wall_clock_update_pauses(p);
}

/* ---- Clock steps ---- */
/* Closes the windows that end at or before `to_ms`, and all windows of a key whose next window starts after it. */
static void close_other_windows(struct pipeline *p, struct stage *stage, int64_t to_ms)
{
    int64_t due_ms;
    /* All keys share their next boundary, because the timers up to the step have fired. */
    while ((due_ms = store_due_ms(&stage->store)) != STORE_NEVER) {
        if (due_ms > to_ms && window_start_of(stage, due_ms) <= to_ms) break;
        clock_fire(p, stage, due_ms);
    }
}

static void move_clock(struct pipeline *p, int64_t to_ms)
{
    int64_t by_ms = to_ms - p->scheduler.clock_ms;
    p->scheduler.target_ms = to_ms;
    for (uint32_t i = 0; i < p->scheduler.stages_count; i++)
        if (p->scheduler.stages[i]->timing.period != NULL) close_other_windows(p, p->scheduler.stages[i], to_ms);
    for (uint32_t i = 0; i < p->stages.stateful_count; i++) {
        struct stage *stage = p->stages.stateful[i];
        if (stage->class == &timer_class) continue;
        if (stage->timing.period == NULL)
            shift_stage(p, stage, by_ms);
        else
            stage_shift_marks(stage, p->scheduler.clock_ms, by_ms);
        if (stage->timing.holds_values) window_skip_time(p, stage, by_ms, to_ms);
        if (stage_is_paused(stage)) stage->paused_ms = clock_shifted(stage->paused_ms, by_ms);
    }
    p->scheduler.clock_ms = to_ms;
    for (uint32_t i = 0; i < p->stages.stateful_count; i++) stage_propagate_marks(p, p->stages.stateful[i]);
}

/* A small step back would reopen a window that has been published. The program clock waits at its end instead. */
static int64_t clock_after_step(const struct pipeline *p, int64_t to_ms)
{
    int64_t clock_ms = to_ms;
    for (uint32_t i = 0; !p->is_legacy && i < p->scheduler.stages_count; i++) {
        const struct period *period = p->scheduler.stages[i]->timing.period;
        int64_t start_ms = period == NULL ? to_ms : period_start(period, period_end(period, p->scheduler.clock_ms), 1);
        if (start_ms <= to_ms + LIMIT_CLOCK_HOLD_MS) clock_ms = clock_later(clock_ms, start_ms);
    }
    return clock_ms;
}

/* Returns the timer() that is due first, or NULL if none is due by `until_ms`. */
static struct stage *first_due_timer(const struct pipeline *p, int64_t until_ms)
{
    struct stage *first = NULL;
    for (uint32_t i = 0; i < p->scheduler.stages_count; i++) {
        struct stage *stage = p->scheduler.stages[i];
        if (stage->class != &timer_class || store_due_ms(&stage->store) > until_ms) continue;
        first = stage;
        until_ms = store_due_ms(&stage->store) - 1;
    }
    return first;
}

/* The step stops at each missed time, so that no operator sees the clock go back. */
static void step_processing_time(struct pipeline *p, int64_t to_ms)
{
    for (uint32_t i = 0; i < p->scheduler.stages_count; i++)
        if (p->scheduler.stages[i]->class == &timer_class) timer_step(p, p->scheduler.stages[i], to_ms);
    for (struct stage *stage; (stage = first_due_timer(p, to_ms)) != NULL;) {
        int64_t due_ms = store_due_ms(&stage->store);
        if (due_ms > p->scheduler.clock_ms) move_clock(p, due_ms);
        clock_fire(p, stage, due_ms);
    }
    move_clock(p, to_ms);
}

void pipeline_step_clock(struct pipeline *p, uint64_t from_ms, uint64_t to_ms)
{
    int64_t before_ms = clock_later((int64_t)from_ms, last_reading(p));
    pipeline_advance(p, (uint64_t)before_ms);
    while (!pipeline_catch_up(p, (uint64_t)before_ms)) continue;
    int64_t after_ms = p->event_time == NULL ? clock_after_step(p, (int64_t)to_ms) : (int64_t)to_ms;
    if (p->event_time == NULL) step_processing_time(p, after_ms);
    gap_step_clock(p, before_ms, after_ms);
    advisory_step_clock(p, after_ms - before_ms);
    watermark_shift(&p->watermark, after_ms - before_ms);
    limit_outages(p);
}

int64_t pipeline_restart(struct pipeline *p, uint64_t now_ms)
{
    struct watermark *w = &p->watermark;
    w->wall_ms = last_reading(p) == 0 ? (int64_t)now_ms : last_reading(p);
    for (uint32_t i = 0; i < w->connections_count; i++)
        watermark_set_listening(w, &w->connections[i], PIPELINE_NOT_LISTENING);
    wall_clock_update_pauses(p);
    int64_t step_ms = (int64_t)now_ms - w->wall_ms;
    if (step_ms >= -LIMIT_CLOCK_STEP_MS) return 0;
    pipeline_step_clock(p, (uint64_t)w->wall_ms, now_ms);
    return step_ms;
}

/* ---- Snapshots ---- */
void wall_clock_write(const struct pipeline *p, struct bytes_buffer *out)
{
    const struct event_time none = {.target_ms = WATERMARK_NONE}, *time = p->event_time == NULL ? &none : p->event_time;
    struct clock_header header = {.clock_ms = p->scheduler.clock_ms,
                                  .wall_ms = last_reading(p),
                                  .target_ms = time->target_ms,
                                  .newest_ms = time->newest_ms,
                                  .input_number = p->vm.work.input_number,
                                  .arrivals = time->arrivals,
                                  .connections_count = pipeline_needs_listening(p) ? p->watermark.connections_count : 0,
                                  .is_behind = time->is_behind};
    bytes_buffer_append(out, &header, sizeof header);
    bytes_buffer_append(out, p->watermark.connections, header.connections_count * sizeof *p->watermark.connections);
}

bool wall_clock_read(struct bytes *in, struct saved_clocks *out)
{
    struct clock_header *header = &out->header;
    struct watermark_connection connection;
    if (!bytes_take(in, header, sizeof *header) ||
        !bytes_cut(in, header->connections_count * sizeof connection, &out->connections))
        return false;
    for (struct bytes rest = out->connections; bytes_take(&rest, &connection, sizeof connection);)
        if (!watermark_connection_is_valid(&connection)) return false;
    return clock_is_valid(header->clock_ms) && clock_is_valid(header->wall_ms) && clock_is_valid(header->newest_ms) &&
           (header->target_ms == WATERMARK_NONE ? !header->is_behind : clock_is_valid(header->target_ms));
}

/* Copies the saved connections that still exist. If `is_merge` is set, only those that are further ahead are copied. */
static void restore_connections(struct pipeline *p, struct bytes in, bool is_merge)
{
    struct watermark *w = &p->watermark;
    for (struct watermark_connection saved; bytes_take(&in, &saved, sizeof saved);) {
        struct watermark_connection *c = w->connections, *end = c + w->connections_count;
        while (c < end && c->id != saved.id) c++;
        if (c == end || (is_merge && saved.newest_ms < c->newest_ms)) continue;
        saved.is_timed = c->is_timed;
        *c = saved;
        /* A simulation can start from the snapshot of a worker, but has no outages. */
        if (p->options.is_replay) c->listening = PIPELINE_LISTENING, c->grace_end_ms = 0;
    }
    w->follows_wall = true;
    p->scheduler.due_ms = INT64_MIN; /* The next advance recomputes the due time. */
}

void wall_clock_restore(struct pipeline *p, const struct saved_clocks *saved)
{
    const struct clock_header *header = &saved->header;
    p->vm.now_ms = p->scheduler.clock_ms = header->clock_ms;
    p->watermark.wall_ms = header->wall_ms;
    p->vm.work.input_number = header->input_number;
    restore_connections(p, saved->connections, false);
    if (p->event_time == NULL) return;
    p->event_time->target_ms = header->target_ms;
    p->event_time->newest_ms = header->newest_ms;
    p->event_time->arrivals = header->arrivals;
    p->event_time->is_behind = header->is_behind != 0;
}

bool wall_clock_restore_pause(const struct pipeline *p, struct stage *stage, int64_t paused_ms)
{
    bool is_pausable = p->event_time == NULL && can_pause(stage);
    /* An update can remove the reason for which an operator was paused. */
    if (!is_pausable && (stage->op->kind == OPERATOR_WINDOW || expiry_is_supported(stage))) paused_ms = STORE_NEVER;
    if (paused_ms != STORE_NEVER && (!is_pausable || paused_ms < CLOCK_MS_MIN || paused_ms > p->scheduler.clock_ms))
        return false;
    stage->paused_ms = paused_ms;
    return true;
}

void wall_clock_merge(struct pipeline *p, const struct saved_clocks *saved)
{
    const struct clock_header *header = &saved->header;
    struct event_time *time = p->event_time;
    p->snapshots.imported_clock_ms =
        clock_later(p->snapshots.imported_clock_ms, clock_later(header->clock_ms, header->target_ms));
    p->watermark.wall_ms = clock_later(p->watermark.wall_ms, header->wall_ms);
    if (header->input_number > p->vm.work.input_number) p->vm.work.input_number = header->input_number;
    restore_connections(p, saved->connections, true);
    if (time == NULL) return;
    time->target_ms = clock_later(time->target_ms, header->target_ms);
    time->newest_ms = clock_later(time->newest_ms, header->newest_ms);
    if (header->arrivals > time->arrivals) time->arrivals = header->arrivals;
}
