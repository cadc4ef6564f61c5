/* The aggregates that relate each sample to the previous one: time_avg, integral, duration_where and increase.
 *
 * A value applies from its sample until the next sample (last observation carried forward). Each key therefore keeps
 * its latest sample across windows, and samples must arrive in time order. Both structs are plain bytes, and a zeroed
 * struct is empty. */
#pragma once

#include "common/vpl/program/program.h"
#include "common/engine/value/value.h"

struct weighted_sample { /* The latest sample of a key. */
    int64_t kind; /* VALUE_INT, VALUE_FLOAT, or VALUE_NULL before the first sample. */
    int64_t bits; /* The int or the float. */
    int64_t at_ms;
};

struct weighted_span { /* Summarizes the samples of a pane or window. */
    uint32_t has_samples, has_floats;
    /* The value `before` applied from before_ms until the span's first sample at first_ms. It is not in the total,
     * because the window can start within that interval. */
    double before;
    int64_t before_ms, first_ms;
    /* The sum of value times milliseconds, or of the rises. `error` holds the part that `total` lost by rounding. */
    double total, error;
};

/* Values of weighted_interval.start_ms for windows that have no fixed start. */
#define WEIGHTED_FROM_PREVIOUS INT64_MIN /* The event before the window's first event. */
#define WEIGHTED_FROM_FIRST INT64_MAX /* The window's first event. */
struct weighted_interval {
    int64_t start_ms, end_ms;
};

/* Adds a sample. A null or unusable value repeats the latest one. */
void weighted_add(enum aggregate kind, struct weighted_sample *latest, struct weighted_span *span, struct value v,
                  int64_t at_ms);
/* Appends the span that directly follows `span`. */
void weighted_merge(struct weighted_span *span, const struct weighted_span *later);
/* `span` must cover all samples in the window, and `latest` must not be after the window's end. */
struct value weighted_result(enum aggregate kind, const struct weighted_sample *latest,
                             const struct weighted_span *span, struct weighted_interval window);
/* Validates data from a snapshot. */
bool weighted_is_valid(const struct weighted_sample *latest, const struct weighted_span *span);
