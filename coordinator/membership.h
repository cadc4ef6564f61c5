/* Steps that run before a coordinator starts: checking its data directory and joining a Raft cluster. */
#pragma once

#include "coordinator/node_config.h"

/* Returns ERR_OBSOLETE and appends a message to *why if the stored log or snapshot has an obsolete control format.
 * Does not modify the directory. */
MUST_CHECK int check_stored_format(const char *data_dir, struct text_builder *why);
/* Goes on until a member of --join has answered; then config has the number of this node and the addresses of the others. At once for a node
 * whose data directory belongs to a group already. ERR_REFUSED, ERR_INVALID with a sentence. */
MUST_CHECK int join_group(struct node_config *config, struct text_builder *why);
