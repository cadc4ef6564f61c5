/* Aggregates the "reasons" events of a trace into counts per outcome and the most frequent reasons why inputs produced
 * no output. Not thread-safe. */
#pragma once

#include "common/model/outcome.h"
#include "common/base/map.h"
#include "common/json/value.h"

struct trace_summary { /* A zeroed struct is empty. */
    uint64_t inputs, explained, outcomes[OUTCOME_COUNT];
    struct map reasons; /* Counts per reason. Each reason's text includes the pipeline and source line. */
};

/* Adds one "reasons" event. Each reason is prefixed with `pipeline`, which is NULL if only one pipeline is traced. */
void trace_summary_add(struct trace_summary *summary, const struct json *event, const char *pipeline);
/* Appends a colon and the number of inputs for each outcome. Appends nothing if there were no inputs. */
void trace_summary_append_outcomes(const struct trace_summary *summary, struct text_builder *out);
/* Calls `print` with one line per reason, most frequent first. The line is valid only during the call. Example:
 * "  151  line 4  pressure > 80 is false; pressure was 50.9 to 79.8" */
void trace_summary_each_reason(const struct trace_summary *summary, void (*print)(struct text_builder *line));
void trace_summary_free(struct trace_summary *summary);
