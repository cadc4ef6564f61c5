/* Draws the progress bar. */
#include "cli/ui/progress.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "cli/ui/screen.h"
#include "common/base/clock.h"

#define INITIAL_DELAY_NS UINT64_C(500000000)
#define REDRAW_INTERVAL_NS UINT64_C(100000000)
#define BAR_COLUMNS 30u

void progress_begin(struct progress *progress, bool is_enabled)
{
    *progress = (struct progress){.is_enabled = is_enabled && isatty(STDERR_FILENO), .start_ns = clock_monotonic_ns()};
    progress->drawn_ns = progress->start_ns + INITIAL_DELAY_NS - REDRAW_INTERVAL_NS;
}

void progress_update(struct progress *progress, const char *unit, uint64_t count, uint64_t done, uint64_t total)
{
    if (!progress->is_enabled) return;
    uint64_t now_ns = clock_monotonic_ns();
    if (now_ns < progress->drawn_ns + REDRAW_INTERVAL_NS) return;
    double seconds = (double)(now_ns - progress->start_ns) / 1e9;
    char bar[BAR_COLUMNS + 1];
    screen_write_raw("\r", stderr);
    if (total > 0) {
        if (done > total) done = total;
        unsigned filled = (unsigned)((double)done / (double)total * BAR_COLUMNS);
        memset(bar, ' ', BAR_COLUMNS);
        memset(bar, '=', filled);
        bar[BAR_COLUMNS] = '\0';
        fprintf(stderr, "[%s] %3u%%  ", bar, (unsigned)((double)done / (double)total * 100));
    }
    fprintf(stderr, "%" PRIu64 " %s, %.0f/s", count, unit, (double)count / seconds);
    screen_write_raw("\x1b[K", stderr);
    progress->drawn_ns = now_ns;
    progress->is_drawn = true;
}

void progress_clear(struct progress *progress)
{
    if (progress->is_drawn) screen_write_raw("\r\x1b[K", stderr);
    progress->is_drawn = false;
}
