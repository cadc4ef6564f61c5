/* LD_PRELOAD library that sets the wall clock back by CLOCK_BACK_S seconds while the file named by CLOCK_BACK_TRIGGER
 * exists. If that is a symbolic link, its target gives the seconds. CLOCK_BACK_MONOTONIC selects the monotonic clock
 * instead. */
#include <dlfcn.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *now)
{
    static int (*real)(clockid_t, struct timespec *);
    if (real == NULL) real = (int (*)(clockid_t, struct timespec *))dlsym(RTLD_NEXT, "clock_gettime");
    int rc = real(clock, now);
    int is_selected = getenv("CLOCK_BACK_MONOTONIC") == NULL
                          ? clock == CLOCK_REALTIME
                          : clock == CLOCK_MONOTONIC || clock == CLOCK_MONOTONIC_COARSE;
    if (!is_selected) return rc;
    char seconds[32] = "";
    if (readlink(getenv("CLOCK_BACK_TRIGGER"), seconds, sizeof seconds - 1) > 0) {
        long long ns = now->tv_sec * 1000000000LL + now->tv_nsec - (long long)(atof(seconds) * 1e9);
        *now = (struct timespec){(time_t)(ns / 1000000000), (long)(ns % 1000000000)};
    } else if (access(getenv("CLOCK_BACK_TRIGGER"), F_OK) == 0) {
        now->tv_sec -= atol(getenv("CLOCK_BACK_S"));
    }
    return rc;
}
