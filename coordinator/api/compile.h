/* Programs of a group, compiled before anything is stored: which connectors they use, and what is wrong with them. Pure.
 * The cost depends on user input, so compile only in a job (job.h). */
#pragma once

#include "common/vpl/program.h"
#include "coordinator/control/plan.h"

struct compiled {                      /* owned: compiled_free */
    struct arena arena;
    struct plan_use *uses;             /* one per pipeline */
    bool *forgets;                     /* one per pipeline: something that it remembers now is lost by this update */
    uint32_t pipelines_count;
    char *diagnostics;                 /* warnings and notes: text of a JSON array; NULL for none */
};

struct compile_failure {               /* owned: compile_failure_free */
    bool is_spec;                      /* 422 invalid_spec with message; else invalid_vpl with pipeline and diagnostics */
    char *pipeline;
    struct text_builder message;
    struct text_builder diagnostics;   /* JSON array */
};

/* ERR_INVALID: *why tells. */
MUST_CHECK int compile_group(struct compiled *out, const struct control *control, const struct spec *spec,
                             struct compile_failure *why);
void compiled_free(struct compiled *compiled);
void compile_failure_free(struct compile_failure *why);

/* As programs of the cluster are compiled: with its connectors. Borrows from both. */
struct vpl_options compile_options(const struct control *control, struct arena *arena);
/* {"valid":..,"diagnostics":[..]} of one program, with the cluster's connectors. */
void compile_validate(struct text_builder *out, const struct control *control, struct text source);
