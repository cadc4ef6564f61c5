/* LD_PRELOAD library that simulates a lack of disk space. While the file DIRECTORY.low exists, statvfs reports 1 MiB of
 * free space for DIRECTORY and its subdirectories. While DIRECTORY.full exists, writes to their files also fail.
 * If DIRECTORY.size exists, its length is the size of a disk that holds only the files in DIRECTORY. */
#include <dlfcn.h>
#include <errno.h>
#include <ftw.h>
#include <stdbool.h>
#include <stdio.h>
#include <string.h>
#include <sys/statvfs.h>
#include <sys/syscall.h>
#include <unistd.h>

#define PATH_BYTES 4096

/* `path` must be zeroed. Returns false if the descriptor has no path. */
static bool find_path(int fd, char path[PATH_BYTES])
{
    char link[32];
    (void)snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    return readlink(link, path, PATH_BYTES - 1) > 0 && path[0] == '/';
}

static _Thread_local char trigger[4200];
static _Thread_local off_t used_bytes;

/* True if an ancestor of `path` has a trigger file with this suffix. Its path is then in `trigger`. */
static bool has_trigger(const char *path, const char *suffix)
{
    for (const char *end = path + 1;; end++) {
        if (*end != '/' && *end != '\0') continue;
        (void)snprintf(trigger, sizeof trigger, "%.*s%s", (int)(end - path), path, suffix);
        if (access(trigger, F_OK) == 0) return true;
        if (*end == '\0') return false;
    }
}

ssize_t write(int fd, const void *data, size_t length)
{
    char path[PATH_BYTES] = "";
    int error = errno;
    bool is_full = find_path(fd, path) && has_trigger(path, ".full");
    errno = is_full ? ENOSPC : error;
    return is_full ? -1 : syscall(SYS_write, fd, data, length);
}

static int add_file(const char *path, const struct stat *file, int type)
{
    (void)path;
    if (type == FTW_F && file->st_nlink > 0) used_bytes += file->st_size / (off_t)file->st_nlink;
    return 0;
}

static void apply_size(struct statvfs *out)
{
    struct stat size;
    if (stat(trigger, &size) != 0) return;
    *strrchr(trigger, '.') = '\0';
    used_bytes = 0;
    (void)ftw(trigger, add_file, 8);
    out->f_bavail = used_bytes < size.st_size ? (fsblkcnt_t)(size.st_size - used_bytes) / out->f_frsize : 0;
}

int statvfs(const char *path, struct statvfs *out)
{
    int (*real)(const char *, struct statvfs *) = dlsym(RTLD_NEXT, "statvfs");
    int rc = real(path, out);
    if (rc == 0 && has_trigger(path, ".size")) apply_size(out);
    if (rc == 0 && (has_trigger(path, ".low") || has_trigger(path, ".full"))) out->f_bavail = (1 << 20) / out->f_frsize;
    return rc;
}

int fstatvfs(int fd, struct statvfs *out)
{
    int (*real)(int, struct statvfs *) = dlsym(RTLD_NEXT, "fstatvfs");
    char path[PATH_BYTES] = "";
    return find_path(fd, path) && statvfs(path, out) == 0 ? 0 : real(fd, out);
}
