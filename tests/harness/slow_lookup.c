/* LD_PRELOAD library that resolves names in the domain "test" to 127.0.0.1. Each such lookup takes the number of
 * seconds in the file named by SLOW_LOOKUP. A change of that file also affects the lookups in progress. Names in
 * "dead.test" fail after that time, which is logged. */
#include <dlfcn.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#define POLLS_PER_S 10

static int delay_s(void)
{
    int seconds = 0;
    FILE *file = fopen(getenv("SLOW_LOOKUP"), "re");
    if (file == NULL) return 0;
    if (fscanf(file, "%d", &seconds) != 1) seconds = 0;
    (void)fclose(file);
    return seconds;
}

int getaddrinfo(const char *host, const char *service, const struct addrinfo *hints, struct addrinfo **out)
{
    __typeof__(getaddrinfo) *next = (__typeof__(getaddrinfo) *)dlsym(RTLD_NEXT, "getaddrinfo");
    if (host == NULL || strstr(host, ".test") == NULL || (hints != NULL && (hints->ai_flags & AI_NUMERICHOST) != 0))
        return next(host, service, hints, out);
    for (int polls = 0; polls < delay_s() * POLLS_PER_S; polls++)
        (void)clock_nanosleep(CLOCK_MONOTONIC, 0, &(struct timespec){.tv_nsec = 1000000000 / POLLS_PER_S}, NULL);
    if (strstr(host, ".dead.test") == NULL) return next("127.0.0.1", service, hints, out);
    (void)fprintf(stderr, "no response for %s\n", host);
    return EAI_AGAIN;
}
