/* The outcome of an input, as shown in traces and simulations. Pipeline counters report every input that an operator
 * accepted as "passed". Outcomes also distinguish whether the input produced an output, was buffered, or produced a
 * result that was filtered out later. */
#pragma once

#include "common/base/map.h"
#include "common/base/text.h"

enum outcome {
    OUTCOME_EMITTED,
    OUTCOME_FILTERED,
    OUTCOME_SKIPPED,
    OUTCOME_BUFFERED,
    OUTCOME_REJECTED,
    OUTCOME_FAILED,
    OUTCOME_COUNT
};
extern const char *const outcome_names[OUTCOME_COUNT]; /* Names used in the API. */
/* Display labels. The extra entry at OUTCOME_COUNT means "unknown". */
extern const char *const outcome_labels[OUTCOME_COUNT + 1];

#define OUTCOME_LIST "out, filtered, skip, buffered, rejected and failed (comma-separated)"

/* Looks up an outcome by API name or display label. Returns OUTCOME_COUNT if none matches. */
enum outcome outcome_find(struct text name);
/* Parses a list such as "filtered,skip" into a bit mask. Returns false if a name is unknown. */
bool outcome_parse_list(struct text list, uint32_t *out);

struct outcome_reason { /* Aggregates the inputs that were stopped for the same reason. */
    enum outcome outcome;
    uint64_t line; /* Source line of the operator, or 0 if no operator was involved. */
    const char *text;
    const char *field; /* The first field that the condition read. */
    uint64_t count, numbers; /* Number of inputs, and how many of them had a numeric value in `field`. */
    double low, high; /* Range of the numeric values of `field`. */
};

/* Merges a copy of *more into `reasons`, a map of struct outcome_reason. Entries with the same outcome, line and text
 * are combined. */
void outcome_reasons_add(struct map *reasons, const struct outcome_reason *more);
void outcome_reasons_free(struct map *reasons); /* Frees all entries and leaves the map empty. */
