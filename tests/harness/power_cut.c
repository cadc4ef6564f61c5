/* LD_PRELOAD library for simulating a power failure.
 *
 * After each sync, the library appends the end of the written data and the file size to $SYNCED/<inode>, so that a test
 * can discard the unsynced data. Reads of the kernel's boot id are redirected to the file named by BOOT_ID. */
#include <dlfcn.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static void record_path(const struct stat *info, char path[4096])
{
    const char *directory = getenv("SYNCED");
    (void)snprintf(path, 4096, "%s/%lu", directory == NULL ? "/nowhere" : directory, (unsigned long)info->st_ino);
}
static int sync_and_record(int fd, long call)
{
    struct stat info;
    char path[4096];
    off_t end = lseek(fd, 0, SEEK_CUR); /* 0 if the descriptor has only overwritten the header. */
    int stat_rc = fstat(fd, &info), rc = (int)syscall(call, fd);
    if (rc != 0 || stat_rc != 0 || !S_ISREG(info.st_mode)) return rc;
    record_path(&info, path);
    FILE *file = fopen(path, "ae");
    if (file == NULL) return rc;
    (void)fprintf(file, "%ld %ld\n", (long)(end > 0 ? end : info.st_size), (long)info.st_size);
    (void)fclose(file);
    return rc;
}
/* Runs a rename or unlink that removes the file `name`. Also deletes the file's size record, because the inode number
 * may be reused. */
static int remove_file(const char *name, long call, const char *from)
{
    struct stat info;
    char path[4096];
    bool existed = stat(name, &info) == 0;
    int rc = (int)(call == SYS_rename ? syscall(call, from, name) : syscall(call, name));
    if (rc != 0 || !existed) return rc;
    record_path(&info, path);
    (void)syscall(SYS_unlink, path);
    return rc;
}
int rename(const char *from, const char *to)
{
    return remove_file(to, SYS_rename, from);
}
int unlink(const char *path)
{
    return remove_file(path, SYS_unlink, NULL);
}
int fsync(int fd)
{
    return sync_and_record(fd, SYS_fsync);
}
int fdatasync(int fd)
{
    return sync_and_record(fd, SYS_fdatasync);
}

FILE *fopen(const char *path, const char *mode)
{
    static FILE *(*real)(const char *path, const char *mode);
    const char *boot = getenv("BOOT_ID");
    if (real == NULL) *(void **)&real = dlsym(RTLD_NEXT, "fopen");
    return real(boot != NULL && strcmp(path, "/proc/sys/kernel/random/boot_id") == 0 ? boot : path, mode);
}
