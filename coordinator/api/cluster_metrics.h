/* The figures of section 4.2 that belong to the cluster: gauges are read from the state at each scrape, counters and durations follow
 * the history of the cluster on the node that leads. */
#pragma once

#include "coordinator/api/api.h"

/* Makes every series that exists from the start, at 0. */
void cluster_metrics_open(struct api *api);
void cluster_metrics_collect(struct api *api);
/* After applies: what is new in the history is logged and counted by the leader. */
void cluster_metrics_follow(struct api *api);
void cluster_metrics_reconciled(struct api *api, double seconds);
void cluster_metrics_fsync(struct api *api, double seconds);
void cluster_metrics_commit(struct api *api, double seconds);
void cluster_metrics_apply(struct api *api, double seconds);
void cluster_metrics_deployed(struct api *api, double seconds, bool is_running);
