/* LD_PRELOAD library that opens the file named by MEMINFO in place of /proc/meminfo. */
#include <fcntl.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

int open(const char *path, int flags, ...)
{
    va_list arguments;
    va_start(arguments, flags);
    mode_t mode = (flags & O_CREAT) != 0 || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(arguments, mode_t) : 0;
    va_end(arguments);
    if (strcmp(path, "/proc/meminfo") == 0) path = getenv("MEMINFO");
    return (int)syscall(SYS_openat, AT_FDCWD, path, flags, mode);
}
