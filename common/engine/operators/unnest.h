/* The stateless operator .unnest, which turns each element of an array into an event. */
#pragma once

#include "common/engine/streams.h"

/* Runs one event per element through the operators after `stage`. */
void unnest_run(struct pipeline *p, struct stage *stage, const struct event *parent);
