/* LD_PRELOAD library that makes fsync or fdatasync fail while a file of that name exists in the folder FAILING_SYNC. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int sync_or_fail(const char *name, long call, int fd)
{
    char trigger[4096];
    const char *folder = getenv("FAILING_SYNC");
    (void)snprintf(trigger, sizeof trigger, "%s/%s", folder == NULL ? "/nowhere" : folder, name);
    if (access(trigger, F_OK) != 0) return (int)syscall(call, fd);
    errno = EIO;
    return -1;
}

int fsync(int fd)
{
    return sync_or_fail("fsync", SYS_fsync, fd);
}

int fdatasync(int fd)
{
    return sync_or_fail("fdatasync", SYS_fdatasync, fd);
}
