/* Carries the captures of sequences and joins across an update.
 *
 * These operators capture the fields that the program reads, because captured fields are fast to access. They also
 * store each event unparsed (PROGRAM_CAPTURE_SOURCE). After an update, any new capture is computed from that copy. */
#pragma once

#include "common/engine/streams.h"

/* Sets *value to the result of event_capture(). This uses no steps, so that it cannot affect the program's results. */
static inline void capture_store(struct pipeline *p, struct pool *pool, struct retained *value,
                                 const struct event *event, const struct program_capture *capture)
{
    struct work *work = &p->vm.work;
    if (capture->kind == PROGRAM_CAPTURE_SOURCE_TIME) {
        retained_set(pool, value, work, value_int(event->time_ms));
    } else if (capture->kind == PROGRAM_CAPTURE_SOURCE && event->kind != EVENT_BUILT &&
               event->scan.timestamp.kind == SCAN_MISSING) {
        retained_set_object(pool, value, event->scan.body);
    } else {
        uint64_t steps_left = work_suspend(work);
        retained_set(pool, value, work, event_capture(work, event, p->program, capture));
        work_resume(work, steps_left);
    }
}
/* Returns the id of the capture's column. */
uint64_t capture_id(const struct program *program, const struct program_capture *capture);
/* Adds one column per capture. The captures must be the first values of the records in `area`. */
void capture_describe(const struct program *program, const struct program_capture *captures, uint32_t count,
                      uint32_t area, struct schema *schema);
/* Reconstructs an event from its PROGRAM_CAPTURE_SOURCE and PROGRAM_CAPTURE_SOURCE_TIME, or from a
 * PROGRAM_CAPTURE_EVENT, for which `time` may be NULL. The event borrows from them and from the work arena. Returns
 * false if they hold no valid event. */
bool capture_restore_event(struct work *work, const struct retained *source, const struct retained *time,
                           struct event *event);
/* Reconstructs the last event of a step or side in a record of the old program. Returns false if there is none. */
bool capture_old_event(const struct conversion *c, uint32_t area, struct record_view old, uint32_t step,
                       struct event *event);
/* Sets *value if the old record lacks the capture, which must depend on a single event. */
void capture_convert(const struct conversion *c, uint32_t area, struct record_view old,
                     const struct program_capture *capture, struct retained *value);
