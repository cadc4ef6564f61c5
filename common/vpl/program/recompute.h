/* Decides whether recomputed results can be stored over the earlier ones. */
#pragma once

#include "common/vpl/program/program.h"

/* Finds the sink connector `name`, and sets *connector to its index. Returns ERR_INVALID with the cause and the fix in
 * *why unless a row that is sent again replaces the stored one. */
MUST_CHECK int recompute_check(const struct program *program, struct text name, uint32_t *connector,
                               struct text_builder *why);
