/* LD_PRELOAD library that simulates a busy disk by delaying each fsync and fdatasync by SLOW_SYNC_MS milliseconds. Raft
 * syncs every vote and every batch of log entries. */
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int delayed_sync(long call, int fd)
{
    const char *text = getenv("SLOW_SYNC_MS");
    long ms = text == NULL ? 0 : strtol(text, NULL, 10);
    (void)clock_nanosleep(CLOCK_MONOTONIC, 0, &(struct timespec){.tv_sec = ms / 1000, .tv_nsec = ms % 1000 * 1000000},
                          NULL);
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
