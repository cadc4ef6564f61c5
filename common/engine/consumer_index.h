/* Index over the leading conditions of the streams that read one event type. A consumer is one input of one stream.
 *
 * Numeric thresholds are sorted and strings are hashed, so 10,000 conditions cost about as much as 100. The index only
 * excludes consumers whose first condition is certainly false. The remaining consumers still evaluate their condition,
 * so the index never affects results. Use it only on the pipeline's thread. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/engine/vm/predicate.h"
#include "common/engine/vm/vm.h"

#define CONSUMER_INDEX_MIN 16u /* With fewer consumers, testing each one is fast enough. */

struct consumer_index;
/* Returns NULL if too few consumers start with an indexable comparison. Free the result with consumer_index_free(). */
struct consumer_index *consumer_index_create(const struct vm *vm, const struct predicate_set *predicates,
                                             const struct program_type *type);
void consumer_index_free(struct consumer_index *index);
/* Finds the consumers that may accept the event. The caller must then call consumer_index_next(), which yields them in
 * declaration order, until it returns false. */
void consumer_index_find(struct consumer_index *index, struct vm *vm, const struct event *event);
bool consumer_index_next(struct consumer_index *index, uint32_t *consumer);
