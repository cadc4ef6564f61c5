/* Converts a worker's trace responses into the server-sent events `input` and `reasons`. These functions do no I/O and
 * only borrow their JSON arguments. Times are monotonic milliseconds. */
#pragma once

#include "common/model/outcome.h"
#include "common/base/map.h"
#include "common/json/value.h"

struct trace_filter { /* Selects the inputs to show. Only `topic` also applies to the summaries. */
    struct text topic; /* A topic filter, which the worker applies, or empty. Borrowed. */
    uint32_t outcomes; /* Bit mask of the outcomes to show. */
    /* Show only inputs that the operator on this source line dropped or buffered. 0 matches any line. */
    uint64_t line;
    uint64_t rate; /* Maximum number of inputs shown per second. */
    bool has_payloads; /* If false, payloads and values derived from them are omitted. */
};

struct trace_view {
    struct trace_filter filter;
    bool has_replica; /* The stream combines several replicas, so each event has the field `replica`. */
    uint32_t replica;
    struct text_builder out; /* Events that have not been sent yet. */
    uint64_t counted[OUTCOME_COUNT]; /* The worker's counters in its last response. */
    uint64_t second, shown_in_second, deliveries_in_second; /* State of the rate limit. */
    uint64_t summarized_ms; /* Time of the last `reasons` event. The fields below accumulate from that time. */
    uint64_t outcomes[OUTCOME_COUNT], explained, shown;
    struct map rules; /* The values are struct outcome_reason. */
};

/* Uses the counters in `response` as the baseline for later responses. NULL sets the baseline to 0. */
void trace_view_set_baseline(struct trace_view *view, const struct json *response);
/* Appends an `input` event or a `delivery` event for each matching record, followed by a `reasons` summary. */
void trace_view_add_response(struct trace_view *view, const struct json *response, uint64_t now_ms);
/* Appends a `reasons` event that summarizes the inputs since the previous summary. */
void trace_view_summarize(struct trace_view *view, uint64_t now_ms);
/* Starts an event with the given name. Write its JSON fields, then call trace_view_end. */
struct json_writer trace_view_begin(struct trace_view *view, const char *event);
void trace_view_end(struct json_writer *w);
void trace_view_free(struct trace_view *view);
