/* LD_PRELOAD library that delays the sync of each new journal by 5 s. The thread wakes up SNAPSHOT_WAKEUPS times
 * meanwhile, as it does when a disk completes writes. With 0 wakeups, the sync never returns. */
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

int fdatasync(int fd)
{
    char link[64], path[4096] = {0};
    const char *text = getenv("SNAPSHOT_WAKEUPS");
    (void)snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (text != NULL && readlink(link, path, sizeof path - 1) > 0 && strstr(path, ".journal.new-") != NULL) {
        int wakeups = (int)strtol(text, NULL, 10);
        if (wakeups == 0) (void)prctl(PR_SET_DUMPABLE, 0);
        if (wakeups == 0) (void)pause();
        for (int i = 0; i < wakeups; i++) (void)poll(NULL, 0, 5000 / wakeups);
    }
    return (int)syscall(SYS_fdatasync, fd);
}
