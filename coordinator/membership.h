/* Joins a Raft cluster before the coordinator starts. */
#pragma once

#include "coordinator/node_config.h"

/* Blocks until one of the --join members accepts or rejects this node. On success, stores the node id and the members'
 * addresses in `config`. A node that is listed in --raft-peers keeps that list and tries each member only once. Returns
 * immediately if the data directory already belongs to a cluster. On ERR_REFUSED or ERR_INVALID, appends the reason to
 * `why`. */
MUST_CHECK int join_cluster(struct node_config *config, struct text_builder *why);
