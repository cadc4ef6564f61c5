/* Snapshots of the replicated state. A snapshot has one JSON object per line, in the same order on every coordinator.
 * The last line contains the line count and a hash. Lines are parsed one at a time to limit memory use. */
#pragma once

#include "common/base/bytes.h"
#include "coordinator/control/state/state.h"

/* Appends a snapshot of `c` to *out. */
void control_snapshot(const struct control *c, struct bytes_buffer *out);
/* Replaces the state in `c`, which invalidates all pointers into it. On error the state is unchanged. Unknown
 * fields are ignored. Returns 0 or ERR_CORRUPT. */
MUST_CHECK int control_restore(struct control *c, struct bytes snapshot);
