/* Resolves cells whose keys differ only in their spelling, such as 7 and "7". They can come from two replicas. */
#pragma once

#include "common/engine/streams.h"

/* Call after reading valid cells into the stage's store. Of cells with equal keys, keeps an active alarm or else the
 * newest one. Records the others for pipeline_take_collisions(). */
void key_merge(struct pipeline *p, struct stage *stage);
