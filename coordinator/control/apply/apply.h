/* Applies committed commands to the replicated state. Apply is deterministic and has no side effects, so the same
 * sequence of commands produces the same state on every coordinator. Loop thread only. */
#pragma once

#include "coordinator/control/state/command.h"

/* Applies one command and copies any data that it retains. `index` must increase with every call. Returns 0 or an error
 * listed in command.def. The result is the same on every node and is passed to the proposer. A rejected command changes
 * only the applied index and time. */
MUST_CHECK int control_apply(struct control *c, uint64_t index, const struct command *cmd);
/* Decodes and applies a log entry. An unreadable command is rejected with its decoding error. */
MUST_CHECK int control_apply_bytes(struct control *c, uint64_t index, struct bytes command);
