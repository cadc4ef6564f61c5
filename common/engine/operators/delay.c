/* The .delay operator. Each event has its own cell, whose timer releases it. Timers with the same deadline fire in the
 * order in which their cells were created, so events keep their order across partitions. A cell's key is a serial
 * number followed by the partition key. */
#include "common/engine/diagnose/cell_view.h"
#include "common/engine/operators/retained_event.h"

static void delay_open(struct stage *stage, struct store_layout *layout)
{
    (void)stage;
    layout->head.values = RETAINED_EVENT_VALUES;
}

/* The serial number of an imported cell comes from another store, so a number can already be in use. */
static struct key unused_key(struct pipeline *p, struct stage *stage)
{
    for (uint64_t serial = stage->store.tick;; serial++) {
        struct key key = key_with_prefix(&p->vm.work, &stage->key, value_int((int64_t)serial), p->current.key);
        if (store_find(&stage->store, key) == NULL) return key;
    }
}

/* An event whose deadline the watermark has passed is released at the watermark, so that it is not late downstream. */
static bool delay_on_event(struct pipeline *p, struct stage *stage, const struct event *event)
{
    struct cell *cell = stage_admit(p, stage, unused_key(p, stage));
    if (cell == NULL) return false;
    retained_event_set(p, stage, cell->head, event);
    stage_set_due(p, stage, cell, clock_later(stage->now_ms + stage->op->number, p->scheduler.clock_ms));
    if (p->event_time != NULL) event_time_note_pending(p, clock_earlier(stage->now_ms, CLOCK_MS_MAX));
    return false;
}

static void release(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    retained_event_emit(p, stage, key_without_prefix(cell_key(&stage->store, cell)), cell->head);
}

static void delay_on_timer(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t due_ms)
{
    (void)due_ms;
    release(p, stage, cell);
    store_remove(&stage->store, cell);
}

static bool delay_validate(struct pipeline *p, const struct stage *stage, struct cell *cell)
{
    return cell->due_ms != STORE_NEVER && key_is_valid(key_without_prefix(cell_key(&stage->store, cell))) &&
           cell->head[RETAINED_EVENT_TYPE].kind != VALUE_NULL && retained_event_is_valid(p, cell->head);
}

static void delay_inspect(struct cell_view *view)
{
    cell_view_event_row(view, view->cell->head);
}

const struct operator_class delay_class = {.open = delay_open,
                                           .on_event = delay_on_event,
                                           .on_timer = delay_on_timer,
                                           .flush = release,
                                           .validate = delay_validate,
                                           .convert_cell = conversion_retime_cell,
                                           .inspect = delay_inspect};
