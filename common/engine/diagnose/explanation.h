/* Describes the outcome of an input in human-readable form. Used by live traces, by trial runs on the coordinator and
 * by `perun simulate`. An explanation copies the text passed to it and is not thread-safe. */
#pragma once

#include "common/model/outcome.h"
#include "common/json/value.h"
#include "common/engine/pipeline.h"

/* Reason for a message that was not passed to the pipeline at all. */
#define EXPLANATION_NO_SOURCE "no source subscribes to this topic"

struct explanation { /* Collects the outputs and reasons of one input. A zeroed struct is empty. */
    struct text_builder reasons, outputs; /* Comma-separated JSON array elements. */
    struct text_builder topics; /* Output topics, such as "a/1, b/1". */
    /* Why the event stopped in each stream, such as "Hot: t > 80 is false (t = 72); Mean: window until 12:42:00". */
    struct text_builder stops;
    uint32_t stops_count;
    uint32_t line; /* Source line of the first operator that buffered the event, or else of the first reason. */
    bool is_buffered; /* An operator has buffered the event. */
};

/* Call these from the pipeline's on_output and on_reason callbacks. */
void explanation_add_output(struct explanation *explanation, const struct pipeline_output *output);
void explanation_add_reason(struct explanation *explanation, const struct pipeline_reason *reason);
enum outcome explanation_outcome(const struct explanation *explanation, const struct pipeline_result *result);
/* Appends the cause that can be derived from `result` alone, such as "invalid JSON at byte 18; sent to dead/in". May
 * append nothing. */
void explanation_append_cause(const struct pipeline_result *result, struct text_builder *out);
/* Like explanation_append_cause(), but never includes values from the input. */
void explanation_append_rule(const struct pipeline_result *result, struct text_builder *out);
/* Appends a one-line summary with the outcome and its reasons. If the input produced outputs, the summary also lists
 * the streams in which the event stopped. */
void explanation_append_line(const struct explanation *explanation, const struct pipeline_result *result,
                             struct text_builder *out);
/* Writes the outcome, source line, summary, reasons and outputs as fields of an open JSON object. Then clears the
 * explanation. */
void explanation_write(struct explanation *explanation, const struct pipeline_result *result, struct json_writer *w);
void explanation_clear(struct explanation *explanation);
void explanation_free(struct explanation *explanation);
