/* Recommends a number of workers based on the scaling policy and the current load. */
#pragma once

#include "coordinator/control/state/state.h"

struct scaling_advice {
    enum scaling_action action;
    uint32_t current_workers; /* Number of ready workers. */
    uint32_t target_workers;
    const char *reason; /* Static string. */
    double pipelines_per_worker;
    uint32_t pipelines; /* Number of instances, counting each replica. */
    uint32_t lagging; /* Number of instances with CONDITION_CONSUMER_LAG. */
};
void scaling_advise(const struct control *c, struct scaling_advice *out);
