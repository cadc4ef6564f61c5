/* Finds the tables and topics that an edit stops using, because a backlog may still need them. Pure. */
#pragma once

#include "common/vpl/program/program.h"

/* Appends a line "CONNECTOR\tTABLE" for each table that `before` writes and `after` does not, unless `after` has no
 * sink with that connector. Appends a line "\tFILTER" for each subscription of `before` that `after` does not cover. */
void dropped_append(struct text_builder *out, const struct program *before, const struct program *after);
