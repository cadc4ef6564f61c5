/* LD_PRELOAD library that blocks each fsync and fdatasync while the file named by HUNG_DISK exists. Each blocked call
 * appends one byte to that file. */
#include <dlfcn.h>
#include <fcntl.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

static const struct timespec poll_interval = {.tv_nsec = 20000000};

/* Calls the next definition of `name`, so that another preloaded library can follow this one. */
static int sync_when_released(const char *name, int fd)
{
    int (*next_sync)(int) = (int (*)(int))dlsym(RTLD_NEXT, name);
    const char *path = getenv("HUNG_DISK");
    int trigger = path == NULL ? -1 : open(path, O_WRONLY | O_APPEND | O_CLOEXEC);
    if (trigger >= 0) {
        if (write(trigger, ".", 1) != 1) abort();
        (void)close(trigger);
        while (access(path, F_OK) == 0) (void)clock_nanosleep(CLOCK_MONOTONIC, 0, &poll_interval, NULL);
    }
    return next_sync(fd);
}

int fsync(int fd)
{
    return sync_when_released("fsync", fd);
}

int fdatasync(int fd)
{
    return sync_when_released("fdatasync", fd);
}
