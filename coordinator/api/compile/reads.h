/* Describes the subscriptions of a compiled pipeline, from which plan_feeds.h decides what it shares. */
#pragma once

#include "common/vpl/program/program.h"
#include "coordinator/control/state/spec.h"

/* Sets pipeline->reads, except for the feed id. If the pipeline cannot share a feed, leaves the reads empty and returns
 * the reason as a clause. Otherwise returns NULL. */
const char *reads_describe(struct spec_pipeline *pipeline, const struct program *program);
