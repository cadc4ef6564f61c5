/* Implements `perun diff --since`. A coordinator runs the deployed and the new rule on the pipeline's past inputs, and
 * this module prints its report. Main thread only. */
#pragma once

#include "cli/client/diff.h"

/* Like diff_item, followed by a report for each deployed pipeline that the item changes. With JSON output, prints only
 * the reports. */
int backtest_item(struct client *client, const struct spec_item *item, const char *since, struct diff_summary *summary);
