/* Hash indexes for constant arrays, so that the cost of `x in list` does not depend on the length of the list. */
#pragma once

#include "common/engine/value/value.h"

/* Returns a shallow copy of `array` in `arena` with value.is_indexed set. Returns `array` itself if it is short, null
 * or contains arrays or maps. The array must not be backed by input JSON. */
struct value array_index_build(struct arena *arena, struct value array);
/* Returns true if an element of the indexed `array` equals `element`. */
bool array_index_contains(struct work *work, struct value array, struct value element);
