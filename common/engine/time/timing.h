/* Describes how each stateful operator depends on time. The scheduler, the reorder buffers and the handling of outages
 * and clock steps act on this description only, so a new operator needs just an entry in timing_of(). */
#pragma once

#include "common/vpl/program/program.h"

enum timing_order {
    /* The operator needs the events of each key in time order. With event time, ordering.h provides that order. */
    TIMING_ORDERED,
    TIMING_ARRIVAL, /* The operator takes events as they arrive. No event waits or is late. */
    TIMING_PANES, /* A window on event time that assigns each event to its pane at once, in any order. */
};
struct timing {
    enum timing_order order;
    /* The longest time after an event at which a timer that it started can be due. INT64_MAX if there is no limit. */
    int64_t timeout_ms;
    /* The `keep` of `distinct` or a table, or 0. It is not a timeout, because it makes no event late. See expiry.h. */
    int64_t keep_ms;
    const struct period *period; /* The boundaries of a window that is aligned to the clock, otherwise NULL. */
    /* An aligned window on event time. It uses the layout of TIMING_PANES even if its calls are ordered, so that an
     * update can add or remove such calls. */
    bool has_open_panes;
    bool is_time_window; /* A tumbling or sliding time window. */
    bool emits_windows; /* The outputs of a timer are the results of the window that ends at its deadline. */
    bool takes_windows; /* The result of an upstream window counts at the last millisecond of that window. */
    bool has_wildcard_key; /* An event with the empty key affects all keys. */
    bool measures_silence; /* With processing time, the timers pause while a source is not listening. */
    bool holds_values; /* A time window whose values expire. Only that expiry pauses while a source is not listening. */
    bool feeds_alarm; /* A window whose results for alarms pause while a source is not listening. */
    bool has_departures; /* A trailing window that feeds an alarm. Only its last timer ends a timeout. */
    /* The operator is not TIMING_ORDERED, but must not see an event before the watermark has reached it. */
    bool waits_for_watermark;
    bool accepts_late; /* A late event is reported but still processed, unless its key has seen a newer event. */
    bool keeps_key_clocks; /* An event that is older than the newest one of its key is dropped, however old it is. */
    /* Each key follows the watermark at its own distance, so an event is late only if its key has a newer one. The
     * operator maintains key_clock.reached_ms. */
    bool has_own_clocks;
    bool yields_to_results; /* The result of an upstream timer comes before the operator's own timers of that time. */
    bool forwards_window; /* The outputs keep current.window_end_ms, so that rollups assign them to that window. */
};

struct timing timing_of(const struct program_operator *op, bool is_event_time);
