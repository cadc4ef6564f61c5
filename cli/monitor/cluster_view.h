/* The cluster view that `perun top` displays. cluster_view.c loads the data, and cluster_view_render.c lays it out for
 * a window. Main thread only. */
#pragma once

#include "cli/client/client.h"
#include "cli/monitor/activity.h"
#include "cli/monitor/rates.h"

#define VIEW_NARROW_COLUMNS 60u /* Windows narrower than this use a compact layout with fewer columns. */

/* Pipeline states, in display order. */
enum view_state { VIEW_FAILED, VIEW_DEGRADED, VIEW_WAITING, VIEW_MIGRATING, VIEW_RUNNING };

struct view_pipeline {
    char *path; /* The name as "group/pipeline". Owned. */
    const struct json *json; /* The pipeline's object in the topology response. Borrowed. */
    enum view_state state; /* A pipeline is still shown as migrating for a few seconds after a migration. */
    struct rate rate;
    char *top_filter; /* The condition that filters out the most inputs, or NULL if unknown. Owned. */
    uint64_t filtered_at_fetch; /* Value of rate.filtered_count when top_filter was fetched. */
};

struct view_worker {
    char *id, *status, *since; /* Owned. */
    bool is_lost;
    double in;
    uint64_t pipelines, pipelines_max, capacity_used, memory_bytes;
};

struct cluster_view { /* A zeroed struct is an empty view. */
    struct client_response members, topology, events, last_loss;
    struct worker_loss loss; /* The latest worker loss. loss.event is NULL if no worker was lost recently. */
    struct view_pipeline *pipelines; /* Sorted by state with problems first, then by descending input rate. */
    size_t pipelines_count, running;
    struct view_worker *workers; /* Sorted by descending input rate, with lost workers last. */
    size_t workers_count;
    struct rate total;
    bool has_rates;
    bool is_brief; /* See client_is_brief_for. */
    char stale_since[32]; /* Time since which there has been no leader. Empty if the view is current. */
    uint64_t updated_ms; /* Wall-clock time of the last update, or 0 before the first update. */
};

struct view_window {
    size_t rows, columns; /* SIZE_MAX means unlimited. */
    const char *filter; /* Show only pipelines whose name contains this string or whose worker has this id. */
    const char *selected; /* Path of the selected pipeline, which is marked and kept visible. Empty if none. */
    const char *key_hints; /* Key hints for the bottom line, or NULL. */
};

/* Reloads the view from the API and returns EXIT_OK. On failure, prints an error, leaves the view unchanged and returns
 * another exit code. */
int cluster_view_load(struct cluster_view *view, struct client *client);
/* Replaces the coordinator list with the data of a "members" stream event. Takes ownership of `members`. */
void cluster_view_set_members(struct cluster_view *view, struct json *members);
/* Updates the workers' memory usage from the "workers" array of a "counters" stream event. */
void cluster_view_set_memory(struct cluster_view *view, const struct json *workers);
/* Recomputes rates and display states, and sorts the pipelines and workers. */
void cluster_view_update(struct cluster_view *view, const struct rates *rates);
/* Fetches the condition that filters out the most inputs for each of the first pipelines in the window, within a short
 * time budget. A result is cached until the pipeline's filtered count doubles. */
void cluster_view_fetch_top_filters(struct cluster_view *view, struct client *client, const struct view_window *window);
bool view_pipeline_matches(const struct view_pipeline *pipeline, const char *filter);
/* Lays out the view for `window` and appends the lines to *out. */
void cluster_view_render(const struct cluster_view *view, const struct view_window *window, struct text_builder *out);
void cluster_view_free(struct cluster_view *view);
