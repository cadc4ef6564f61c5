/* The events `reasons` of traces, added up: how many inputs came to which fate, and what stops them most often. */
#pragma once

#include "common/base/fate.h"
#include "common/base/map.h"
#include "common/json/value.h"

struct trace_sum {                           /* zeroed is empty */
    uint64_t inputs, explained, fates[FATES];
    struct map rules;                        /* -> struct fate_reason, whose text has pipeline and line */
};

/* `pipeline`: named in front of each reason; NULL: there is but one. */
void trace_sum_add(struct trace_sum *sum, const struct json *event, const char *pipeline);
/* ": 31 out, 176 no"; nothing if none came. */
void trace_sum_append_fates(const struct trace_sum *sum, struct text_builder *out);
/* A line for each, the most frequent first: "  151  line 4  pressure > 80 is false; pressure was 50.9 to 79.8". `print` borrows. */
void trace_sum_each_reason(const struct trace_sum *sum, void (*print)(struct text_builder *line));
void trace_sum_free(struct trace_sum *sum);
