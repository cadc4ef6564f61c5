/* Index over the leading conditions of the streams that read one event type. A feed is one input of one stream.
 *
 * Numeric thresholds are sorted and strings are hashed, so 10,000 conditions cost about as much as 100. The index only
 * excludes feeds whose first condition is certainly false. The remaining feeds still evaluate their condition, so the
 * index never affects results. Use it only on the pipeline's thread. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/engine/vm/predicate.h"
#include "common/engine/vm/vm.h"

#define FEED_INDEX_MIN 16u /* With fewer feeds, testing each one is fast enough. */

struct feed_index;
/* Returns NULL if too few feeds start with an indexable comparison. Free the result with feed_index_free(). */
struct feed_index *feed_index_create(const struct vm *vm, const struct predicate_set *predicates,
                                     const struct program_type *type);
void feed_index_free(struct feed_index *index);
/* Finds the feeds that may accept the event. The caller must then call feed_index_next(), which yields them in
 * declaration order, until it returns false. */
void feed_index_find(struct feed_index *index, struct vm *vm, const struct event *event);
bool feed_index_next(struct feed_index *index, uint32_t *feed);
