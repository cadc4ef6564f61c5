/* Classifies operators by their use of time. */
#include "common/engine/time/timing.h"

#include "common/base/clock.h"
#include "common/vpl/program/program_time.h"

static bool has_ordered_aggregate(const struct program_window *window)
{
    for (uint32_t i = 0; i < window->aggregates_count; i++)
        if (window->aggregates[i].kind == AGGREGATE_EMA) return true;
    return window->is_time_weighted;
}

static void describe_window(const struct program_window *window, bool is_event_time, struct timing *timing)
{
    if (window->kind == PROGRAM_WINDOW_ALL && !has_ordered_aggregate(window)) timing->order = TIMING_ARRIVAL;
    if (window->kind == PROGRAM_WINDOW_SESSION || window->kind == PROGRAM_WINDOW_TRAILING)
        timing->timeout_ms = window->length;
    if (window->kind == PROGRAM_WINDOW_LATEST) {
        timing->timeout_ms = window->keep;
        timing->waits_for_watermark = is_event_time;
        if (is_event_time) timing->order = TIMING_ARRIVAL;
    }
    timing->feeds_alarm = window->feeds_alarm;
    timing->has_departures = window->feeds_alarm && window->is_trailing;
    if (window->kind != PROGRAM_WINDOW_TIME) return;
    timing->holds_values = window->hold > 0;
    timing->waits_for_watermark = is_event_time && window->early > 0;
    timing->is_time_window = timing->emits_windows = true;
    timing->timeout_ms = window->slide > 0 ? window->slide : window->length;
    if (window->is_from_first) return;
    timing->period = &window->period;
    timing->takes_windows = true;
    timing->has_open_panes = is_event_time;
    if (is_event_time && !has_ordered_aggregate(window)) timing->order = TIMING_PANES;
}

/* Each step after the first needs a time limit of its own or of a later step. A run expires 1 ms after its limit. */
static int64_t sequence_timeout(const struct program_match *match)
{
    int64_t longest_ms = 0, later_limit_ms = 0;
    for (uint32_t i = match->steps_count; i > (match->steps_count > 1); i--) {
        const struct program_step *step = &match->steps[i - 1];
        later_limit_ms = clock_later(later_limit_ms, step->within_ms);
        if (later_limit_ms == 0 && step->since_previous_ms == 0) return INT64_MAX;
        longest_ms = clock_later(longest_ms, clock_later(later_limit_ms, step->since_previous_ms));
    }
    return longest_ms + 1;
}

static void describe_alarm(const struct program_alarm *alarm, struct timing *timing)
{
    timing->has_own_clocks = alarm->form == PROGRAM_ALARM_CONDITION;
    if (!timing->has_own_clocks)
        timing->timeout_ms = alarm->form == PROGRAM_ALARM_ABSENCE ? alarm->raise_ms : alarm->clear_ms;
    timing->accepts_late = timing->yields_to_results = true;
    timing->keeps_key_clocks = alarm->form != PROGRAM_ALARM_OCCURRENCE;
}

struct timing timing_of(const struct program_operator *op, bool is_event_time)
{
    struct timing timing = {.order = TIMING_ORDERED,
                            .timeout_ms = INT64_MAX,
                            .measures_silence = program_measures_silence(op),
                            .forwards_window = program_forwards_window(op)};
    switch (op->kind) {
    case OPERATOR_DISTINCT:
    case OPERATOR_LOOKUP:
        timing.order = TIMING_ARRIVAL;
        /* A stored program runs without expiry if an alarm follows the rows. A new one is refused. */
        if (op->lookup == NULL || !op->lookup->table->is_followed) timing.keep_ms = op->number;
        break;
    case OPERATOR_LIMIT:
    case OPERATOR_TIMER: timing.order = TIMING_ARRIVAL; break;
    case OPERATOR_DEBOUNCE:
    case OPERATOR_THROTTLE:
        timing.timeout_ms = op->number;
        timing.accepts_late = true;
        break;
    case OPERATOR_ALARM: describe_alarm(op->alarm, &timing); break;
    case OPERATOR_REORDER:
        timing.order = TIMING_ARRIVAL;
        timing.waits_for_watermark = true;
        break;
    case OPERATOR_DELAY:
        timing.order = TIMING_ARRIVAL;
        timing.timeout_ms = op->number;
        break;
    case OPERATOR_WINDOW: describe_window(op->window, is_event_time, &timing); break;
    case OPERATOR_MATCH:
        timing.timeout_ms = sequence_timeout(op->match);
        timing.has_wildcard_key = op->match->key_count > 0;
        break;
    case OPERATOR_JOIN:
        timing.timeout_ms = op->join->length_ms + 1;
        timing.emits_windows = timing.takes_windows = op->join->pairs_windows;
        break;
    default: break;
    }
    return timing;
}
