/* LD_PRELOAD library that simulates a busy disk by delaying each fsync and fdatasync by SLOW_SYNC_MS milliseconds. Raft
 * syncs every vote and every batch of log entries.
 *
 * If SLOW_SYNC_LOG is set, syncs are slow only while that file exists. Each appends the number of syncs in progress. */
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int delayed_sync(long call, int fd)
{
    static _Atomic int in_progress;
    const char *text = getenv("SLOW_SYNC_MS"), *log_path = getenv("SLOW_SYNC_LOG");
    int log = log_path == NULL ? -1 : open(log_path, O_WRONLY | O_APPEND | O_CLOEXEC);
    if (log_path != NULL && log < 0) return (int)syscall(call, fd);
    int count = ++in_progress;
    if (log >= 0) {
        (void)dprintf(log, "%d\n", count);
        (void)close(log);
    }
    long ms = text == NULL ? 0 : strtol(text, NULL, 10);
    (void)clock_nanosleep(CLOCK_MONOTONIC, 0, &(struct timespec){.tv_sec = ms / 1000, .tv_nsec = ms % 1000 * 1000000},
                          NULL);
    in_progress--;
    return (int)syscall(call, fd);
}

int fsync(int fd)
{
    return delayed_sync(SYS_fsync, fd);
}

int fdatasync(int fd)
{
    return delayed_sync(SYS_fdatasync, fd);
}
