/* LD_PRELOAD library that accompanies tests/harness/clock_back.c. The NATS client computes its deadlines from the
 * shifted wall clock, and the kernel compares them with the real one, so every wait would time out at once. */
#include <pthread.h>
#include <time.h>

#define WALL_S_MIN 1000000000 /* A smaller deadline refers to the monotonic clock. */

int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *deadline)
{
    if (deadline->tv_sec < WALL_S_MIN) return pthread_cond_clockwait(condition, mutex, CLOCK_MONOTONIC, deadline);
    struct timespec shifted, real, until = *deadline;
    clock_gettime(CLOCK_REALTIME, &shifted);
    timespec_get(&real, TIME_UTC);
    until.tv_sec += real.tv_sec - shifted.tv_sec - (real.tv_nsec < shifted.tv_nsec);
    return pthread_cond_clockwait(condition, mutex, CLOCK_REALTIME, &until);
}
