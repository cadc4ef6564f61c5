/* LD_PRELOAD library that makes the children of forked_child.c hang, once they have closed their descriptors. */
#include <sys/syscall.h>
#include <unistd.h>

int close_range(unsigned first, unsigned last, int flags)
{
    int rc = (int)syscall(SYS_close_range, first, last, flags);
    while (last == ~0u) (void)pause();
    return rc;
}
