/* Derives delivery guarantees from a program and the capabilities of its connectors. A guarantee describes the effect
 * of a worker crash, under the assumptions in docs/concepts/guarantees.md. */
#pragma once

#include "common/vpl/program.h"

enum guarantee_level { GUARANTEE_AT_MOST_ONCE, GUARANTEE_AT_LEAST_ONCE, GUARANTEE_EXACTLY_ONCE };

struct guarantee {
    enum guarantee_level level;
    const char *reason; /* A static string that explains the limit. NULL for GUARANTEE_EXACTLY_ONCE. */
};

/* Returns the best guarantee that a source allows. `delivery` is its `qos` argument. */
struct guarantee guarantee_of_source(const struct program_connector *connector, uint8_t delivery);
