/* LD_PRELOAD library that simulates the disk below the folder RESULTS. Other files are not affected.
 *
 * A sync copies what it makes durable to the folder DURABLE: the content of a file, or a line "KEY KIND NAME" for each
 * entry of a folder. A copy is named after its key, which is "root" for RESULTS. Each sync appends a byte to
 * DURABLE/syncs. It blocks while DURABLE/hang exists. It fails while DURABLE/error exists, with the size of that file
 * as errno. */
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#define KEY_BYTES 64

static const struct timespec poll_interval = {.tv_nsec = 10000000};

/* The birth time distinguishes the files that have had the same inode number. Returns true for a folder. */
static bool key_of(int folder, const char *name, char key[KEY_BYTES])
{
    struct statx status = {0};
    struct stat root = {0};
    const char *results = getenv("RESULTS");
    (void)statx(folder, name, AT_EMPTY_PATH, STATX_BASIC_STATS | STATX_BTIME, &status);
    (void)stat(results == NULL ? "" : results, &root);
    (void)snprintf(key, KEY_BYTES, "%llu-%lld-%u", status.stx_ino, status.stx_btime.tv_sec, status.stx_btime.tv_nsec);
    if (status.stx_ino == root.st_ino) (void)snprintf(key, KEY_BYTES, "root");
    return S_ISDIR(status.stx_mode);
}

/* Closes `fd`. The rename keeps a kill from leaving half of a copy. */
static void save(int durable, int fd, bool is_recursive)
{
    char key[KEY_BYTES], other[KEY_BYTES], draft[KEY_BYTES + 16], buffer[65536];
    if (fd < 0) return;
    DIR *folder = key_of(fd, "", key) ? fdopendir(fd) : NULL;
    (void)snprintf(draft, sizeof draft, "%s.%d", key, gettid());
    int out = openat(durable, draft, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
    for (ssize_t count; folder == NULL && (count = read(fd, buffer, sizeof buffer)) > 0;)
        if (write(out, buffer, (size_t)count) != count) abort();
    for (const struct dirent *entry; folder != NULL && (entry = readdir(folder)) != NULL;) {
        if (entry->d_name[0] == '.') continue;
        bool is_folder = key_of(fd, entry->d_name, other);
        (void)dprintf(out, "%s %s %s\n", other, is_folder ? "folder" : "file", entry->d_name);
        if (is_recursive) save(durable, openat(fd, entry->d_name, O_RDONLY | O_CLOEXEC), true);
    }
    (void)close(out);
    (void)renameat(durable, draft, durable, key);
    (void)(folder == NULL ? close(fd) : closedir(folder));
}

static int simulate(const char *name, int fd)
{
    char link[32], path[4096] = {0};
    const char *results = getenv("RESULTS"), *copies = getenv("DURABLE");
    (void)snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    (void)!readlink(link, path, sizeof path - 1);
    if (results == NULL || copies == NULL || strncmp(path, results, strlen(results)) != 0)
        return ((int (*)(int))dlsym(RTLD_NEXT, name))(fd);
    int durable = open(copies, O_PATH | O_CLOEXEC);
    while (faccessat(durable, "hang", F_OK, 0) == 0) (void)clock_nanosleep(CLOCK_MONOTONIC, 0, &poll_interval, NULL);
    struct stat error;
    bool is_whole = strcmp(name, "syncfs") == 0, is_failing = fstatat(durable, "error", &error, 0) == 0;
    int log = openat(durable, "syncs", O_WRONLY | O_APPEND | O_CLOEXEC);
    if (write(log, ".", 1) != 1) abort();
    (void)close(log);
    if (!is_failing) save(durable, open(is_whole ? results : link, O_RDONLY | O_CLOEXEC), is_whole);
    (void)close(durable);
    if (is_failing) errno = (int)error.st_size;
    return is_failing ? -1 : 0;
}

int fsync(int fd)
{
    return simulate("fsync", fd);
}

int fdatasync(int fd)
{
    return simulate("fdatasync", fd);
}

int syncfs(int fd)
{
    return simulate("syncfs", fd);
}
