/* LD_PRELOAD library that simulates a busy disk by delaying each fsync and fdatasync by SLOW_SYNC_MS milliseconds. Raft
 * syncs every vote and every batch of log entries.
 *
 * If SLOW_SYNC_LOG is set, syncs are slow only while that file exists. Each appends the number of syncs in progress. */
#include <dlfcn.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

/* Calls the next definition of `name`, so that another preloaded library can follow this one. */
static int delayed_sync(const char *name, int fd)
{
    int (*next_sync)(int) = (int (*)(int))dlsym(RTLD_NEXT, name);
    static _Atomic int in_progress;
    const char *text = getenv("SLOW_SYNC_MS"), *log_path = getenv("SLOW_SYNC_LOG");
    int log = log_path == NULL ? -1 : open(log_path, O_WRONLY | O_APPEND | O_CLOEXEC);
    if (log_path != NULL && log < 0) return next_sync(fd);
    int count = ++in_progress;
    if (log >= 0) {
        (void)dprintf(log, "%d\n", count);
        (void)close(log);
    }
    long ms = text == NULL ? 0 : strtol(text, NULL, 10);
    (void)clock_nanosleep(CLOCK_MONOTONIC, 0, &(struct timespec){.tv_sec = ms / 1000, .tv_nsec = ms % 1000 * 1000000},
                          NULL);
    in_progress--;
    return next_sync(fd);
}

int fsync(int fd)
{
    return delayed_sync("fsync", fd);
}

int fdatasync(int fd)
{
    return delayed_sync("fdatasync", fd);
}
