/* The answers of a worker that traces, as the events `input` and `reasons` of a stream. Pure. */
#pragma once

#include "common/base/fate.h"
#include "common/base/map.h"
#include "common/json/value.h"

struct trace_filter {                        /* which inputs are shown; all are counted */
    uint32_t fates;                          /* a bit for each enum fate */
    uint64_t line;                           /* of an operator at which they end or wait; 0: any */
    uint64_t rate;                           /* at most so many a second */
    bool has_payloads;                       /* else nothing is shown of what they hold */
};

struct trace_view {
    struct trace_filter filter;
    struct text_builder out;                 /* events that are not sent yet */
    uint64_t counted[FATES];                 /* by the worker, at its last answer */
    uint64_t second, shown_in_second;        /* for the rate */
    uint64_t summed_ms;                      /* the last `reasons`; all below is since then */
    uint64_t fates[FATES], explained, shown;
    struct map rules;                        /* -> struct fate_reason */
};

/* The worker's counters begin with those of this answer; NULL: at 0. */
void trace_view_count_from(struct trace_view *view, const struct json *answer);
/* Its inputs, and their `reasons` right behind them. */
void trace_view_take(struct trace_view *view, const struct json *answer, uint64_t now_ms);
void trace_view_sum(struct trace_view *view, uint64_t now_ms);
/* Any other event: its members go between the two. */
struct json_writer trace_view_begin(struct trace_view *view, const char *event);
void trace_view_end(struct json_writer *w);
void trace_view_free(struct trace_view *view);
