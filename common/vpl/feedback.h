/* Programs that feed themselves: what a stream publishes comes back from the broker to a source of its own, directly or by way of other
 * streams and programs. One event then becomes thousands a second.
 * The same graph of sinks and sources also reveals sources that ignore the output of a stream because of its type. */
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

struct feedback_mismatch {
    struct feedback link;                     /* `taker` subscribes to the topic of `sink`, but expects another type */
    struct text published, expected;          /* event types, borrowed from the programs */
};

/* Finds at most `max` sources that ignore a known output (W042) and returns their number. The source or the sink is in
 * one of the first `own_count` programs. Given several programs, it omits mismatches inside one program, which
 * vpl_compile reports. Stops after LIMIT_FEEDBACK_STEPS_MAX. */
uint32_t feedback_find_mismatches(const struct program *const *programs, uint32_t own_count, uint32_t programs_count,
                                  struct feedback_mismatch *out, uint32_t max);
/* Appends the message and hint of W042. Each place follows the name of its stream: "" or " in pipeline g/p". */
void feedback_describe_mismatch(const struct feedback_mismatch *found, const char *reader_place,
                                const char *producer_place, struct text_builder *message, struct text_builder *hint);
