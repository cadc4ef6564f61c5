/* LD_PRELOAD library that makes a single libc call fail and logs the failure to stderr.
 *
 * FAIL_CALL selects the category: allocate, open, write (to a file), send (on a socket) or sync. FAIL_AT is the number
 * of the call that fails, counted from program start. With FAIL_AT=0, no call fails and the total count is printed at
 * exit. */
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

void *__libc_malloc(size_t size);
void *__libc_calloc(size_t count, size_t size);
void *__libc_realloc(void *old, size_t size);

static const char *failing_kind = "";
static long fail_at;
static atomic_long calls;

__attribute__((constructor)) static void read_settings(void)
{
    const char *kind = getenv("FAIL_CALL"), *at = getenv("FAIL_AT");
    if (kind == NULL || at == NULL) return;
    fail_at = strtol(at, NULL, 10);
    failing_kind = kind;
}

__attribute__((destructor)) static void print_count(void)
{
    if (*failing_kind != '\0' && fail_at == 0)
        (void)dprintf(STDERR_FILENO, "calls counted: %ld\n", atomic_load(&calls));
}

static bool should_fail(const char *kind, int error)
{
    static const char message[] = "a call fails\n";
    if (strcmp(kind, failing_kind) != 0 || atomic_fetch_add(&calls, 1) + 1 != fail_at) return false;
    (void)syscall(SYS_write, STDERR_FILENO, message, sizeof message - 1);
    errno = error;
    return true;
}

static bool should_fail_write(int fd)
{
    struct stat info;
    if (*failing_kind == '\0' || fstat(fd, &info) != 0) return false;
    return S_ISREG(info.st_mode) ? should_fail("write", ENOSPC)
                                 : S_ISSOCK(info.st_mode) && should_fail("send", ECONNRESET);
}

void *malloc(size_t size)
{
    return should_fail("allocate", ENOMEM) ? NULL : __libc_malloc(size);
}

void *calloc(size_t count, size_t size)
{
    return should_fail("allocate", ENOMEM) ? NULL : __libc_calloc(count, size);
}

void *realloc(void *old, size_t size)
{
    return should_fail("allocate", ENOMEM) ? NULL : __libc_realloc(old, size);
}

void *reallocarray(void *old, size_t count, size_t size)
{
    return realloc(old, count * size);
}

int fsync(int fd)
{
    return should_fail("sync", EIO) ? -1 : (int)syscall(SYS_fsync, fd);
}

int fdatasync(int fd)
{
    return should_fail("sync", EIO) ? -1 : (int)syscall(SYS_fdatasync, fd);
}

ssize_t pwrite(int fd, const void *data, size_t length, off_t offset)
{
    return should_fail_write(fd) ? -1 : syscall(SYS_pwrite64, fd, data, length, offset);
}

ssize_t write(int fd, const void *data, size_t length)
{
    return should_fail_write(fd) ? -1 : syscall(SYS_write, fd, data, length);
}

ssize_t writev(int fd, const struct iovec *parts, int count)
{
    return should_fail_write(fd) ? -1 : syscall(SYS_writev, fd, parts, count);
}

ssize_t sendmsg(int fd, const struct msghdr *message, int flags)
{
    return should_fail_write(fd) ? -1 : syscall(SYS_sendmsg, fd, message, flags);
}

ssize_t send(int fd, const void *data, size_t length, int flags)
{
    return should_fail_write(fd) ? -1 : syscall(SYS_sendto, fd, data, length, flags, NULL, 0);
}

static int open_at(int dir_fd, const char *path, int flags, va_list list)
{
    mode_t mode = (flags & (O_CREAT | O_TMPFILE)) != 0 ? va_arg(list, mode_t) : 0;
    return should_fail("open", EMFILE) ? -1 : (int)syscall(SYS_openat, dir_fd, path, flags, mode);
}

int openat(int dir_fd, const char *path, int flags, ...)
{
    va_list list;
    va_start(list, flags);
    int fd = open_at(dir_fd, path, flags, list);
    va_end(list);
    return fd;
}

int open(const char *path, int flags, ...)
{
    va_list list;
    va_start(list, flags);
    int fd = open_at(AT_FDCWD, path, flags, list);
    va_end(list);
    return fd;
}
