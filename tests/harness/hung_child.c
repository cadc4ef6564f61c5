/* LD_PRELOAD library that makes the children of forked_child.c hang, once they have closed their descriptors.
 * If HUNG_CHILD_LOCK names a file, they hang only while that file is locked. */
#include <fcntl.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/syscall.h>
#include <unistd.h>

int close_range(unsigned first, unsigned last, int flags)
{
    int rc = (int)syscall(SYS_close_range, first, last, flags);
    if (last != ~0u) return rc;
    const char *lock = getenv("HUNG_CHILD_LOCK");
    while (lock == NULL) (void)pause();
    if (flock(open(lock, O_RDONLY), LOCK_SH) != 0) abort();
    return rc;
}
