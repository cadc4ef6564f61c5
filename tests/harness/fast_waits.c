/* LD_PRELOAD library that speeds up the waits of the process named FAST_WAITS_PROCESS, while the file named by
 * FAST_WAITS_TRIGGER exists. The monotonic clock jumps over the skipped time. A process that has a socket waits in real
 * time, so that no request times out early. */
#include <dlfcn.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#define STEP_MS 50
#define FDS_MAX 64

static atomic_long skipped_s;

int clock_gettime(clockid_t clock, struct timespec *now)
{
    static int (*real)(clockid_t, struct timespec *);
    if (real == NULL) real = (int (*)(clockid_t, struct timespec *))dlsym(RTLD_NEXT, "clock_gettime");
    int rc = real(clock, now);
    if (clock == CLOCK_MONOTONIC || clock == CLOCK_MONOTONIC_COARSE) now->tv_sec += skipped_s;
    return rc;
}

static bool is_idle_target(void)
{
    char name[16] = "";
    struct stat status;
    prctl(PR_GET_NAME, name);
    if (strcmp(name, getenv("FAST_WAITS_PROCESS")) != 0) return false;
    for (int fd = STDERR_FILENO + 1; fd < FDS_MAX; fd++)
        if (fstat(fd, &status) == 0 && S_ISSOCK(status.st_mode)) return false;
    return true;
}

int epoll_pwait(int fd, struct epoll_event *events, int count, int timeout_ms, const sigset_t *signals)
{
    static int (*real)(int, struct epoll_event *, int, int, const sigset_t *);
    if (real == NULL) real = dlsym(RTLD_NEXT, "epoll_pwait");
    if (timeout_ms <= STEP_MS || !is_idle_target()) return real(fd, events, count, timeout_ms, signals);
    int ready = real(fd, events, count, STEP_MS, signals);
    if (ready == 0 && access(getenv("FAST_WAITS_TRIGGER"), F_OK) == 0) skipped_s += timeout_ms / 1000 + 1;
    return ready;
}

int epoll_wait(int fd, struct epoll_event *events, int count, int timeout_ms)
{
    return epoll_pwait(fd, events, count, timeout_ms, NULL);
}
