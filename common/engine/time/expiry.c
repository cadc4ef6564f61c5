/* Sets, converts and fires the deadlines of `keep`. See expiry.h. */
#include "common/engine/time/expiry.h"

#include "common/engine/operators/row_versions.h"

/* A timer with this time sets the key's deadline when the clock next advances. The value is stored in snapshots. */
#define DEFERRED_MS 0
#define STEPS_PER_KEY 10u /* Lets the scheduler yield while many keys expire together. */

static bool is_table(const struct stage *stage)
{
    return stage->class == &lookup_class;
}

bool expiry_is_supported(const struct stage *stage)
{
    return is_table(stage) || stage->class == &distinct_class;
}

/* False for a free slot, and for the cell that marks a table as loaded. */
static bool is_key(const struct cell *cell)
{
    return cell != NULL && cell->key_length > 0;
}

/* A row that is published in advance is kept from its own time on. */
static int64_t own_time_ms(const struct stage *stage, const struct cell *cell)
{
    if (!is_table(stage)) return CLOCK_MS_MIN;
    /* A converted row has not been validated yet. */
    return clock_shifted(CLOCK_MS_MIN, (int64_t)version_of(cell->head)->start);
}

/* The end of a pause postpones all deadlines by its whole length, so a deadline that is set within it is backdated. */
static int64_t deadline_ms(const struct stage *stage, int64_t time_ms, int64_t now_ms)
{
    int64_t paused_for_ms = now_ms - clock_earlier(now_ms, stage->paused_ms);
    return clock_later(time_ms, now_ms) + stage->timing.keep_ms - paused_for_ms;
}

void expiry_renew(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t time_ms)
{
    /* A load does not advance the clock, and rows can arrive before the first watermark. */
    int64_t now_ms = p->event_time != NULL ? p->scheduler.clock_ms : clock_later(p->scheduler.clock_ms, p->vm.now_ms);
    bool is_deferred = is_table(stage) && p->event_time != NULL && p->event_time->target_ms == WATERMARK_NONE;
    int64_t due_ms = is_deferred ? DEFERRED_MS : deadline_ms(stage, time_ms, now_ms);
    if (cell->due_ms == STORE_NEVER || due_ms > cell->due_ms) stage_set_due(p, stage, cell, due_ms);
}

bool expiry_is_overdue(const struct pipeline *p, const struct cell *cell, int64_t time_ms)
{
    return p->event_time != NULL && cell->due_ms != DEFERRED_MS && cell->due_ms <= time_ms - p->watermark.lateness_ms &&
           !watermark_is_future(&p->watermark, time_ms);
}

void expiry_on_timer(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t due_ms)
{
    work_record(&p->vm.work, STEPS_PER_KEY);
    if (due_ms == DEFERRED_MS)
        stage_set_due(p, stage, cell, deadline_ms(stage, own_time_ms(stage, cell), p->scheduler.target_ms));
    else
        store_remove(&stage->store, cell);
}

void expiry_resume(struct pipeline *p, struct stage *stage, int64_t now_ms)
{
    int64_t by_ms = now_ms - stage->paused_ms;
    for (uint32_t i = 0; i < stage->store.cells_used; i++) {
        struct cell *cell = stage->store.cells[i];
        if (is_key(cell) && cell->due_ms != DEFERRED_MS)
            stage_set_due(p, stage, cell, clock_shifted(cell->due_ms, by_ms));
    }
    stage_shift_marks(stage, stage->paused_ms, by_ms);
    stage->paused_ms = STORE_NEVER;
}

/* ---- Updates ---- */
/* The old program did not record when a key was last renewed, so a new `keep` counts from the update. On arrival time,
 * the clock of an idle program can be long before the update. */
static int64_t first_deadline_ms(const struct conversion *c, const struct cell *cell)
{
    if (c->p->event_time == NULL || c->now_ms == 0) return DEFERRED_MS;
    return deadline_ms(c->stage, own_time_ms(c->stage, cell), c->now_ms + c->p->watermark.lateness_ms);
}

static int64_t converted_due_ms(const struct conversion *c, const struct cell *cell)
{
    if (!stage_expires_keys(c->stage)) {
        bool is_deleted_row = is_table(c->stage) && version_is_deletion(cell->head);
        return is_deleted_row ? c->now_ms + LIMIT_ROW_DELETED_MS : STORE_NEVER;
    }
    if (c->old.header.timeout_ms == STORE_NEVER) return first_deadline_ms(c, cell);
    return cell->due_ms == DEFERRED_MS ? DEFERRED_MS : clock_later(conversion_retime(c, cell->due_ms), c->now_ms);
}

void expiry_convert(const struct conversion *c)
{
    struct stage *stage = c->stage;
    if (!expiry_is_supported(stage) || c->old.header.timeout_ms == stage->schema.header.timeout_ms) return;
    for (uint32_t i = 0; i < stage->store.cells_used; i++) {
        struct cell *cell = stage->store.cells[i];
        if (is_key(cell)) stage_set_due(c->p, stage, cell, converted_due_ms(c, cell));
    }
}

void expiry_restart(struct pipeline *p, struct stage *stage)
{
    if (!stage_expires_keys(stage)) return;
    for (uint32_t i = 0; i < stage->store.cells_used; i++)
        if (is_key(stage->store.cells[i])) stage_set_due(p, stage, stage->store.cells[i], DEFERRED_MS);
}
