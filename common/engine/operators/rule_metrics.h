/* The metrics that a program defines with `.tap`. Any thread may call these functions.
 *
 * Metrics are statistics, like the pipeline's counters. They are not part of snapshots and never affect outputs. */
#pragma once

#include "common/base/metrics.h"
#include "common/engine/pipeline.h"

#define RULE_METRICS_OVERFLOW_FIX "use labels with fewer or shorter values"

/* Copies at most `series_max` series into `registry`, each with `labels` (see metric_labels) before its own. Returns
 * the number of series that the pipeline has. */
uint32_t rule_metrics_export(const struct pipeline *p, struct metrics *registry, const char *labels,
                             uint32_t series_max);
/* Returns the number of events whose labels exceeded a limit of program->metrics[metric]. */
uint64_t rule_metrics_overflows(const struct pipeline *p, uint32_t metric);
