/* Repairs the state that releases up to 0.5.0 wrote but could not read. Remove it together with
 * replace_invalid_bytes() in store/retained.c, once no supported release can leave such state. */
#pragma once

#include "common/engine/streams.h"

/* Gives the stored events and table rows of a restored cell their current form. Call it before the cell is validated.
 * It ignores all other damage. */
void release_0_5_0_repair(struct pipeline *p, struct stage *stage, struct cell *cell);
