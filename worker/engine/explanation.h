/* What became of an input, as JSON for whoever looks on: live (worker/host/trace.c), or in a trial (coordinator/trial.c). */
#pragma once

#include "common/json/value.h"
#include "worker/engine/pipeline.h"

#define EXPLANATION_NO_SOURCE "the program has no source with this topic"      /* the reason of a result that never was in a pipeline */

struct explanation {                         /* zeroed is empty; members of JSON arrays */
    struct text_builder reasons, outputs;
    bool is_held;                            /* one of the reasons says so */
};

/* For the callbacks of the pipeline that has the input. */
void explanation_add_output(struct explanation *explanation, const struct pipeline_output *output);
void explanation_add_reason(struct explanation *explanation, const struct pipeline_reason *reason);
/* Counters call all "passed" that an operator has taken in. Who looks is told whether it came out, is "held", or gave a result that was "filtered". */
const char *explanation_fate(const struct pipeline_result *result, bool has_outputs, bool is_held);
/* Beside the reasons of the streams; NULL: there is nothing to say. */
const char *explanation_why(const struct pipeline_result *result);
/* "fate", "why", "reasons" and "outputs" of an object that the caller has begun. Then *explanation is empty again. */
void explanation_write(struct explanation *explanation, const struct pipeline_result *result, struct json_writer *w);
void explanation_free(struct explanation *explanation);
