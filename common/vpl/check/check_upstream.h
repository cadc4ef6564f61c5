/* The common parts of the searches that follow events from an operator towards the sources. */
#pragma once

#include "common/vpl/check/check.h"

struct place { /* The input of one operator, or the output of a stream if `op` is the number of its operators. */
    const struct stream_decl *stream;
    uint32_t op;
    uint32_t depth; /* The number of streams and items that the search has passed. */
};

static inline struct place place_before(const struct stream_decl *stream, const struct op *op)
{
    return (struct place){stream, (uint32_t)(op - stream->ops.items), 0};
}
/* Counts one visited operator or expression. Returns false at the limits that bound the compile time and the stack. The
 * search then finds nothing. */
bool upstream_charge(struct checker *c, uint32_t depth);
/* Ensures a minimum of work for the searches of the next stream, even if earlier ones have reached the limit. */
void upstream_begin_stream(struct checker *c);
/* Gets the output of the stream that step `index` of at.stream reads. Returns false for a table or an event type. */
bool upstream_step(const struct checker *c, struct place at, uint32_t index, struct place *out);
/* Returns the condition of a filter, or NULL for another operator. */
struct expr *upstream_filter(const struct op *op);
