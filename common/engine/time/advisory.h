/* Advisory marks. After an outage or a reset, a total may lack inputs, but it is still the best available result. Its
 * output gets the field `_incomplete` if it can carry one. Unlike the marks of budget.h and gap.h, an advisory mark
 * never withholds a result, and alarms ignore it.
 *
 * Each stage stores the time before which it may have missed inputs. A marked event moves that time in the stages that
 * it reaches, so rollups are marked too. Use these functions only on the pipeline's thread. */
#pragma once

#include "common/base/bytes.h"
#include "common/base/err.h"

struct cell;
struct pipeline;
struct stage;

struct advisory { /* The mark of one stage. Written to snapshots as it is. A zeroed struct marks nothing. */
    int64_t until_ms; /* On the program clock. */
    uint64_t is_open; /* On event time, the mark also covers the time up to the next new event. */
};

struct advisories {
    int64_t outage_ms; /* The wall-clock time at which the current outage began, or 0. Written to snapshots. */
    bool has_open; /* A stage may have advisory.is_open. */
};

/* True if the stage may have missed an input at or after `time_ms`. */
bool advisory_follows(const struct pipeline *p, const struct stage *stage, int64_t time_ms);
void advisory_take_event(struct stage *stage); /* Extends the stage's mark to the current event, which is marked. */
/* Call when a window without time bounds adds the current event to the cell. Marks the cell if that event is marked, or
 * if the cell is a session that may have begun with a missing event. */
void advisory_mark_cell(const struct pipeline *p, const struct stage *stage, struct cell *cell);
/* Ends the open marks at the time of an event that is newer than all earlier ones. */
void advisory_close(struct pipeline *p, int64_t time_ms);
void advisory_step_clock(struct pipeline *p, int64_t by_ms); /* Adapts the marks to a step of the wall clock. */
/* Merges a saved mark into that of the stage, which may be NULL. Returns false if the data is malformed. */
MUST_CHECK bool advisory_read(struct pipeline *p, struct stage *stage, struct bytes in);
