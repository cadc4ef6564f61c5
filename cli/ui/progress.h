/* A progress bar on stderr. It is disabled if stderr is not a terminal. Main thread only. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

struct progress {
    bool is_enabled;
    bool is_drawn; /* The bar is currently visible on the last line of the terminal. */
    uint64_t start_ns;
    uint64_t drawn_ns;
};

/* Initializes the bar. Pass false for is_enabled if other output is going to the terminal. */
void progress_begin(struct progress *progress, bool is_enabled);
/* Redraws the bar at most ten times per second, starting after half a second. If `total` is 0 (unknown), shows only the
 * count and rate. */
void progress_update(struct progress *progress, const char *unit, uint64_t count, uint64_t done, uint64_t total);
/* Erases the bar. Call this before printing anything else to the terminal. */
void progress_clear(struct progress *progress);
