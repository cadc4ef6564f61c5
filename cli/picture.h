/* The cluster view that `perun top` displays. cluster_view.c loads the data, and cluster_view_render.c lays it out for
 * a window. Main thread only. */
#pragma once

#include "cli/client.h"
#include "cli/news.h"
#include "cli/rates.h"

#define PICTURE_NARROW_COLUMNS 60u /* Windows narrower than this use a compact layout with fewer columns. */

/* Pipeline states, in display order. */
enum picture_state { PICTURE_FAILED, PICTURE_WAITS, PICTURE_MOVES, PICTURE_RUNS };

struct picture_pipeline {
    char *path; /* The name as "group/pipeline". Owned. */
    const struct json *json; /* The pipeline's object in the topology response. Borrowed. */
    enum picture_state state; /* A pipeline is still shown as migrating for a few seconds after a migration. */
    struct rate rate;
    char *stopped_by; /* The condition that filters out the most inputs, or NULL if unknown. Owned. */
    uint64_t stopped_count; /* Value of rate.filtered_count when top_filter was fetched. */
};

struct picture_worker {
    char *id, *status, *since; /* Owned. */
    bool is_lost;
    double in;
    uint64_t pipelines, pipelines_max, memory_bytes;
};

struct picture { /* A zeroed struct is an empty view. */
    struct client_answer members, topology, events, last_loss;
    struct news_loss loss; /* The latest worker loss. loss.event is NULL if no worker was lost recently. */
    struct picture_pipeline *pipelines; /* Sorted by state with problems first, then by descending input rate. */
    size_t pipelines_count, running;
    struct picture_worker *workers; /* Sorted by descending input rate, with lost workers last. */
    size_t workers_count;
    struct rate all;
    bool has_rates;
    char stale_since[32]; /* Time since which there has been no leader. Empty if the view is current. */
    uint64_t at_ms; /* Wall-clock time of the last update, or 0 before the first update. */
};

struct picture_window {
    size_t rows, columns; /* SIZE_MAX means unlimited. */
    const char *only; /* Show only pipelines whose name contains this string or whose worker has this id. */
    const char *chosen; /* Path of the selected pipeline, which is marked and kept visible. Empty if none. */
    const char *keys; /* Key hints for the bottom line, or NULL. */
};

/* Reloads the view from the API and returns EXIT_OK. On failure, prints an error, leaves the view unchanged and returns
 * another exit code. */
int picture_read(struct picture *picture, struct client *client);
/* Replaces the coordinator list with the data of a "members" stream event. Takes ownership of `members`. */
void picture_take_members(struct picture *picture, struct json *members);
/* Updates the workers' memory usage from the "workers" array of a "counters" stream event. */
void picture_take_memory(struct picture *picture, const struct json *workers);
/* Recomputes rates and display states, and sorts the pipelines and workers. */
void picture_update(struct picture *picture, const struct rates *rates);
/* Fetches the condition that filters out the most inputs for each of the first pipelines in the window, within a short
 * time budget. A result is cached until the pipeline's filtered count doubles. */
void picture_ask_stops(struct picture *picture, struct client *client, const struct picture_window *window);
bool picture_is_wanted(const struct picture_pipeline *pipeline, const char *only);
/* Lays out the view for `window` and appends the lines to *out. */
void picture_write(const struct picture *picture, const struct picture_window *window, struct text_builder *out);
void picture_free(struct picture *picture);
