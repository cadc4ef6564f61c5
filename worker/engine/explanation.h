/* What became of an input, in the words that people read: live (worker/host/trace.c), in a trial (coordinator/trial.c), and in `perun simulate`. */
#pragma once

#include "common/base/fate.h"
#include "common/json/value.h"
#include "worker/engine/pipeline.h"

#define EXPLANATION_NO_SOURCE "the program has no source with this topic"      /* the reason of a result that never was in a pipeline */

struct explanation {                         /* zeroed is empty */
    struct text_builder reasons, outputs;    /* members of JSON arrays */
    struct text_builder topics;              /* "a/1, b/1" */
    struct text_builder stops;               /* "Hot: t > 80 is false (t = 72); Mean: window until 12:42:00" */
    uint32_t stops_count;
    uint32_t line;                           /* of the first reason that holds it, else of the first one */
    bool is_held;                            /* one of the reasons says so */
};

/* For the callbacks of the pipeline that has the input. */
void explanation_add_output(struct explanation *explanation, const struct pipeline_output *output);
void explanation_add_reason(struct explanation *explanation, const struct pipeline_reason *reason);
enum fate explanation_fate(const struct explanation *explanation, const struct pipeline_result *result);
/* Why, as far as the result alone can tell: "no JSON at byte 18; sent to dead/in". Perhaps nothing. */
void explanation_append_cause(const struct pipeline_result *result, struct text_builder *out);
/* The same without any value of the input. */
void explanation_append_rule(const struct pipeline_result *result, struct text_builder *out);
/* "no: t > 80 is false (t = 72)". Of what came out it also says where other streams have stopped it. */
void explanation_append_line(const struct explanation *explanation, const struct pipeline_result *result, struct text_builder *out);
/* "fate", "operator", "text", "reasons" and "outputs" of an object that the caller has begun. Then *explanation is empty again. */
void explanation_write(struct explanation *explanation, const struct pipeline_result *result, struct json_writer *w);
void explanation_clear(struct explanation *explanation);
void explanation_free(struct explanation *explanation);
