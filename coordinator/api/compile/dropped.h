/* Finds the tables and topics that an edit stops using, because a backlog may still need them. Pure. */
#pragma once

#include "common/vpl/program/program.h"

#define DROPPED_NARROWED "<" /* Not a valid name of a connector. */

/* Appends a line "CONNECTOR\tTABLE" for each table that `before` writes and `after` does not, unless `after` has no
 * sink with that connector. Appends a line "\tFILTER" for each subscription of `before` that `after` does not cover.
 * That line starts with DROPPED_NARROWED if `after` still reads a part of the filter, and reads no new topics. */
void dropped_append(struct text_builder *out, const struct program *before, const struct program *after);
