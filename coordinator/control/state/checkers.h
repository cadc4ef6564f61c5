/* Selects the workers that must check an edit of an instance before it is stored
 * (docs/internals/control-protocol.md). */
#pragma once

#include "coordinator/control/state/state.h"

struct checkers { /* Both are NULL if the edit needs no check, because the instance is not running anywhere. */
    const struct worker *primary;
    const struct worker *target; /* Of a move in progress. */
};

struct checkers instance_checkers(const struct instance *instance);
/* Identifies what a check of these instances has assumed: their checkers, the versions of their groups and the settings
 * of the connectors. Returns 0 for an empty list. The result is exact as a JSON number. */
uint64_t checkers_hash(const struct control *c, const struct text_list *pipeline_ids);
