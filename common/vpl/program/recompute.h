/* Decides whether a program's results can be recomputed from past inputs and stored over the earlier results. */
#pragma once

#include "common/vpl/program/program.h"

/* Finds the sink connector `name`, and sets *connector to its index. Returns ERR_INVALID with the cause and the fix in
 * *why unless both of these hold:
 *
 * - A row that is sent again replaces the stored one.
 * - Each result depends only on the inputs of a bounded period, and on tables from files or sources. */
MUST_CHECK int recompute_check(const struct program *program, struct text name, uint32_t *connector,
                               struct text_builder *why);
