/* The whole state as bytes: one JSON object per line, in an order that is the same on every coordinator, closed by a line with
 * the number of lines and their hash. Reading needs memory for one line at a time. */
#pragma once

#include "common/base/bytes.h"
#include "coordinator/control/state.h"

/* Appends. */
void control_snapshot(const struct control *c, struct bytes_buffer *out);
/* Replaces the whole state of `c` (pointers into it become invalid). An error leaves it untouched:
 * ERR_CORRUPT, ERR_UNSUPPORTED (the format is too new) or ERR_OBSOLETE (too old). */
MUST_CHECK int control_restore(struct control *c, struct bytes snapshot);
