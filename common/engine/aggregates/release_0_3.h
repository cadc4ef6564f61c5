/* Converts the aggregates of release 0.3. */
#pragma once

#include "common/engine/aggregates/holistic.h"

/* That release stored "7" and 7 as two values of count_distinct(). Invalid state is left for the usual validation. */
void release_0_3_convert_distinct(struct pool *pool, struct holistic state);
