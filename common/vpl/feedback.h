/* Programs that feed themselves: what a stream publishes comes back from the broker to a source of its own, directly or by way of other
 * streams and programs. One event then becomes thousands a second. */
#pragma once

#include "common/vpl/program.h"

struct feedback {
    uint32_t program;                         /* index into programs */
    const struct program_stream *stream;      /* of it */
    const struct program_sink *sink;          /* of it: what is published here may come back */
    const struct program_stream *taker;       /* takes it first */
    uint32_t taker_program;                   /* index into programs */
};

/* Looks from the first `own_count` programs; returns how many of their streams can feed themselves, at most `max`, and writes a row for each.
 * Conditions of `where` are not looked at. It gives up after LIMIT_FEEDBACK_STEPS_MAX: what it has found by then is true. */
uint32_t feedback_find(const struct program *const *programs, uint32_t own_count, uint32_t programs_count, struct feedback *out, uint32_t max);
