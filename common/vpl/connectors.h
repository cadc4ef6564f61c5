/* Lists the connectors that a program declares, without compiling its streams. Thread-safe. */
#pragma once

#include "common/base/arena.h"
#include "common/base/connector_def.h"
#include "common/base/text.h"

/* `source` is a stored program. The parameters equal those of its struct program_connector. The result points into
 * `arena`. */
const struct connector_def *vpl_declared_connectors(struct text source, struct arena *arena, uint32_t *count);
