/* Inspects the connectors that a program declares, without compiling its streams. Thread-safe. */
#pragma once

#include "common/base/arena.h"
#include "common/model/connector_def.h"
#include "common/base/text.h"

/* `source` is a stored program. The parameters equal those of its struct program_connector. The result points into
 * `arena`. */
const struct connector_def *vpl_declared_connectors(struct text source, struct arena *arena, uint32_t *count);
/* True if a stream uses a constant that also supplies a connector's secret (W049). `source` may be masked. */
bool vpl_has_shared_secret(struct text source);
