/* LD_PRELOAD library that delays each write to standard error by the process whose name is SLOW_CONSOLE_PROCESS, as if
 * its writer thread had to wait for a busy CPU. */
#include <dlfcn.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <unistd.h>

#define DELAY_MS 50

ssize_t write(int fd, const void *data, size_t length)
{
    ssize_t (*next_write)(int, const void *, size_t) = (ssize_t(*)(int, const void *, size_t))dlsym(RTLD_NEXT, "write");
    const char *slow_name = getenv("SLOW_CONSOLE_PROCESS");
    char name[16];
    if (fd == STDERR_FILENO && slow_name != NULL && prctl(PR_GET_NAME, name) == 0 && strcmp(name, slow_name) == 0)
        (void)poll(NULL, 0, DELAY_MS);
    return next_write(fd, data, length);
}
