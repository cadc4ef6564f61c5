/* Handles a data directory that cannot be opened as it is. recovery.c also implements parts of node.h. */
#pragma once

#include "coordinator/node_config.h"

/* Recovers the data directory of a single coordinator if it is a complete copy. Returns 0 and leaves any other
 * directory to replog_open. Appends the cause of an error to *why. */
MUST_CHECK int recovery_adopt(const struct node_config *config, struct text_builder *why);
/* Prints the steps that fit the size of the cluster to standard error. The directory must not be locked. */
void recovery_print_advice(const struct coordinator_options *options);
