/* Prometheus metrics for the cluster. Gauges are computed from the replicated state at each scrape. The leader derives
 * counters and durations from the event history. All functions run on the event loop. */
#pragma once

#include "coordinator/api/api.h"

/* Registers the series that must exist from startup, so that they are exported as 0. */
void cluster_metrics_open(struct api *api);
/* Updates the gauges before a scrape. */
void cluster_metrics_collect(struct api *api);
/* Logs and counts new history events if this node is the leader. Call it after applying commands. */
void cluster_metrics_process_history(struct api *api);
/* Each of these records one duration in a histogram. */
void cluster_metrics_reconciled(struct api *api, double seconds);
void cluster_metrics_fsync(struct api *api, double seconds);
void cluster_metrics_commit(struct api *api, double seconds);
void cluster_metrics_apply(struct api *api, double seconds);
void cluster_metrics_deployed(struct api *api, double seconds, bool is_running);
