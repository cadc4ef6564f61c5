/* Sets and ends advisory marks. See advisory.h. */
#include "common/engine/time/advisory.h"

#include "common/base/mem.h"
#include "common/engine/streams.h"

static bool is_long_outage(const struct pipeline *p, int64_t now_ms)
{
    return p->advisories.outage_ms != 0 && now_ms > p->advisories.outage_ms + LIMIT_UNMARKED_OUTAGE_MS;
}

bool advisory_follows(const struct pipeline *p, const struct stage *stage, int64_t time_ms)
{
    if (stage->advisory.is_open || (stage->advisory.until_ms != 0 && time_ms < stage->advisory.until_ms)) return true;
    /* A timer counts at its own time, so that the mark does not depend on how late the timer fires. */
    return stage->class != &latest_class &&
           is_long_outage(p, p->event_time == NULL ? p->scheduler.clock_ms : p->watermark.wall_ms);
}

/* ---- Setting marks ---- */
void advisory_take_event(struct stage *stage)
{
    stage->advisory.until_ms = clock_later(stage->advisory.until_ms, clock_shifted(stage->now_ms, 1));
}

void advisory_mark_cell(const struct pipeline *p, const struct stage *stage, struct cell *cell)
{
    const struct program_window *window = stage->op->window;
    if (window->slide > 0 || window->kind == PROGRAM_WINDOW_ALL) return; /* Their marks would never end. */
    cell->has_advisory |= p->current.has_advisory || (window->kind == PROGRAM_WINDOW_SESSION &&
                                                      advisory_follows(p, stage, stage->now_ms - window->length));
}

/* Records that the stage lacks inputs of the last `length_ms` before the wall-clock time `now_ms`. `is_open` is set
 * if the event times of those inputs are unknown. */
static void mark_stage(struct pipeline *p, struct stage *stage, int64_t now_ms, int64_t length_ms, bool is_open)
{
    if (stage->op->kind != OPERATOR_WINDOW) return;
    /* Event time need not follow the wall clock. The next event alone is no bound, because the broker can queue it. */
    if (p->event_time != NULL) now_ms = clock_shifted(p->event_time->newest_ms, length_ms + 1);
    stage->advisory.until_ms = clock_later(stage->advisory.until_ms, clock_later(now_ms, 1)); /* 0 means no mark. */
    if (is_open && p->event_time != NULL) stage->advisory.is_open = p->advisories.has_open = true;
    enum program_window_kind kind = stage->op->window->kind;
    if (kind != PROGRAM_WINDOW_SESSION && kind != PROGRAM_WINDOW_WHILE) return;
    for (uint32_t i = 0; i < stage->store.cells_used; i++) {
        struct cell *cell = stage->store.cells[i];
        if (cell != NULL && (kind == PROGRAM_WINDOW_WHILE || cell->due_ms != STORE_NEVER)) cell->has_advisory = true;
    }
}

/* `latest_by` keeps its values during an outage, so it lacks none. */
static void mark_all(struct pipeline *p, int64_t now_ms, int64_t length_ms)
{
    for (uint32_t i = 0; i < p->stages.stateful_count; i++)
        if (p->stages.stateful[i]->class == &window_class)
            mark_stage(p, p->stages.stateful[i], now_ms, length_ms, true);
}

void pipeline_note_outage(struct pipeline *p, enum pipeline_outage outage, uint64_t time_ms, uint64_t now_ms)
{
    int64_t *outage_ms = &p->advisories.outage_ms,
            until_ms = (int64_t)(outage == PIPELINE_OUTAGE_BEGINS ? now_ms : time_ms);
    if (outage == PIPELINE_OUTAGE_BEGINS && *outage_ms == 0) *outage_ms = (int64_t)time_ms;
    if (outage == PIPELINE_INPUTS_LOST)
        mark_all(p, until_ms, 0);
    else if (is_long_outage(p, until_ms))
        mark_all(p, until_ms, until_ms - *outage_ms);
    if (outage == PIPELINE_OUTAGE_ENDS) *outage_ms = 0;
}

bool pipeline_is_in_outage(const struct pipeline *p)
{
    return p->advisories.outage_ms != 0;
}

/* ---- Resets ---- */
void pipeline_take_resets(struct pipeline *p, struct bytes_buffer *out)
{
    for (struct stage **at = p->stages.stateful; at < p->stages.stateful + p->stages.stateful_count; at++) {
        if ((*at)->is_reset) bytes_buffer_append(out, &(*at)->op->identity->index, sizeof(uint32_t));
        (*at)->is_reset = false;
    }
}

static bool is_listed(struct bytes resets, const struct state_identity *identity)
{
    for (uint32_t index; bytes_take(&resets, &index, sizeof index);)
        if (index == identity->index) return true;
    return false;
}

static void mark_from(struct pipeline *p, uint32_t index, uint32_t first, int64_t now_ms, bool *is_visited)
{
    const struct program_stream *stream = &p->program->streams[index];
    bool has_no_clock = p->event_time != NULL && p->event_time->newest_ms == WATERMARK_NONE;
    for (uint32_t i = first; i < stream->operators_count; i++)
        mark_stage(p, &p->stages.by_stream[index][i], now_ms, 0, has_no_clock);
    if (is_visited[index]) return;
    is_visited[index] = true;
    for (const struct program_consumer *c = stream->consumers; c < stream->consumers + stream->consumers_count; c++)
        mark_from(p, c->stream, p->program->streams[c->stream].inputs[c->input].entry_operator, now_ms, is_visited);
}

void pipeline_note_reset(struct pipeline *p, struct bytes resets, uint64_t now_ms)
{
    bool *is_visited = mem_zalloc_array(p->program->streams_count + 1, sizeof *is_visited);
    for (uint32_t i = 0; i < p->stages.stateful_count; i++) {
        const struct stage *stage = p->stages.stateful[i];
        if (is_listed(resets, stage->op->identity))
            mark_from(p, stage->stream, stage->index, (int64_t)now_ms, is_visited);
    }
    free(is_visited);
}

/* ---- Clocks and snapshots ---- */
void advisory_close(struct pipeline *p, int64_t time_ms)
{
    if (p->vm.metadata != NULL && p->vm.metadata->is_retained) return; /* A retained message can be old. */
    p->advisories.has_open = false;
    for (uint32_t i = 0; i < p->stages.stateful_count; i++) {
        struct advisory *advisory = &p->stages.stateful[i]->advisory;
        if (advisory->is_open) *advisory = (struct advisory){.until_ms = clock_later(advisory->until_ms, time_ms)};
    }
}

void advisory_step_clock(struct pipeline *p, int64_t by_ms)
{
    if (p->advisories.outage_ms != 0) p->advisories.outage_ms = clock_shifted(p->advisories.outage_ms, by_ms);
    for (uint32_t i = 0; p->event_time == NULL && i < p->stages.stateful_count; i++) {
        struct advisory *advisory = &p->stages.stateful[i]->advisory;
        if (advisory->until_ms != 0) advisory->until_ms = clock_shifted(advisory->until_ms, by_ms);
    }
}

bool advisory_read(struct pipeline *p, struct stage *stage, struct bytes in)
{
    struct advisory saved;
    if (!bytes_take(&in, &saved, sizeof saved) || !clock_is_valid(saved.until_ms)) return false;
    if (stage == NULL) return true;
    stage->advisory.until_ms = clock_later(stage->advisory.until_ms, saved.until_ms);
    stage->advisory.is_open |= saved.is_open != 0 && p->event_time != NULL;
    p->advisories.has_open |= stage->advisory.is_open != 0;
    return true;
}
