/* Steps that run before a coordinator starts: checking its data directory and joining a Raft cluster. */
#pragma once

#include "coordinator/node_config.h"

/* Returns ERR_OBSOLETE and appends a message to *why if the stored log or snapshot has an obsolete control format.
 * Does not modify the directory. */
MUST_CHECK int check_stored_format(const char *data_dir, struct text_builder *why);
/* Blocks until one of the --join members accepts or rejects this node. On success, stores the node id and the members'
 * addresses in `config`. Returns immediately if the data directory already belongs to a cluster. On ERR_REFUSED or
 * ERR_INVALID, appends the reason to `why`. */
MUST_CHECK int join_cluster(struct node_config *config, struct text_builder *why);
