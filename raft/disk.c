#include "raft/disk.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "common/base/bytes.h"
#include "common/base/err.h"
#include "common/base/mem.h"

static int directory_fd(void *self)
{
    return (int)(intptr_t)self;
}

static int posix_open(void *self, const char *name, bool is_new)
{
    int file = openat(directory_fd(self), name, O_RDWR | O_CLOEXEC | (is_new ? O_CREAT | O_TRUNC : 0), 0600);
    return file < 0 ? -errno : file;
}

static void posix_close(void *self, int file)
{
    (void)self;
    (void)close(file);
}

static int64_t posix_size(void *self, int file)
{
    struct stat info;
    (void)self;
    return fstat(file, &info) == 0 ? info.st_size : -errno;
}

static int posix_read(void *self, int file, void *out, size_t length, uint64_t offset)
{
    (void)self;
    for (size_t done = 0; done < length;) {
        ssize_t got = pread(file, (char *)out + done, length - done, (off_t)(offset + done));
        if (got < 0 && errno == EINTR) continue;
        if (got <= 0) return got == 0 ? -ENODATA : -errno;
        done += (size_t)got;
    }
    return 0;
}

static int posix_write(void *self, int file, const void *data, size_t length, uint64_t offset)
{
    (void)self;
    for (size_t done = 0; done < length;) {
        ssize_t put = pwrite(file, (const char *)data + done, length - done, (off_t)(offset + done));
        if (put < 0 && errno == EINTR) continue;
        if (put <= 0) return put == 0 ? -ENOSPC : -errno;
        done += (size_t)put;
    }
    return 0;
}

static int posix_truncate(void *self, int file, uint64_t length)
{
    (void)self;
    return ftruncate(file, (off_t)length) == 0 ? 0 : -errno;
}

static int posix_sync(void *self, int file)
{
    (void)self;
    return fdatasync(file) == 0 ? 0 : -errno;
}

static int posix_rename(void *self, const char *from, const char *to)
{
    return renameat(directory_fd(self), from, directory_fd(self), to) == 0 ? 0 : -errno;
}

static int posix_remove(void *self, const char *name)
{
    return unlinkat(directory_fd(self), name, 0) == 0 ? 0 : -errno;
}

static int posix_sync_directory(void *self)
{
    return fsync(directory_fd(self)) == 0 ? 0 : -errno;
}

static int posix_list(void *self, void (*visit)(void *arg, const char *name), void *arg)
{
    int dir_fd = openat(directory_fd(self), ".", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    DIR *all = dir_fd < 0 ? NULL : fdopendir(dir_fd);
    if (all == NULL) return -errno;
    for (struct dirent *entry; (entry = readdir(all)) != NULL;)
        if (strcmp(entry->d_name, ".") != 0 && strcmp(entry->d_name, "..") != 0) visit(arg, entry->d_name);
    (void)closedir(all);
    return 0;
}

static int posix_identify(void *self, int file, uint64_t out[2])
{
    struct statx info;
    (void)self;
    if (statx(file, "", AT_EMPTY_PATH, STATX_INO | STATX_BTIME, &info) != 0) return -errno;
    out[0] = info.stx_ino;
    out[1] = (uint64_t)info.stx_btime.tv_sec * 1000000000u + info.stx_btime.tv_nsec;
    return 0;
}

static void posix_release(void *self)
{
    (void)close(directory_fd(self));
}

int disk_open(struct disk *out, const char *directory, struct text_builder *why)
{
    int dir_fd = open(directory, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (dir_fd < 0) return disk_error(why, "open", directory, -errno);
    *out = (struct disk){
        .self = (void *)(intptr_t)dir_fd,
        .open = posix_open,
        .close = posix_close,
        .size = posix_size,
        .read = posix_read,
        .write = posix_write,
        .truncate = posix_truncate,
        .sync = posix_sync,
        .rename = posix_rename,
        .remove = posix_remove,
        .sync_directory = posix_sync_directory,
        .list = posix_list,
        .identify = posix_identify,
        .release = posix_release,
    };
    return 0;
}

static int open_read_only(void *self, const char *name, bool is_new)
{
    if (is_new) return -EROFS;
    int file = openat(directory_fd(self), name, O_RDONLY | O_CLOEXEC);
    return file < 0 ? -errno : file;
}

static int skip_write(void *self, int file, const void *data, size_t length, uint64_t offset)
{
    (void)self, (void)file, (void)data, (void)length, (void)offset;
    return 0;
}

static int skip_truncate(void *self, int file, uint64_t length)
{
    (void)self, (void)file, (void)length;
    return 0;
}

static int skip_sync(void *self, int file)
{
    (void)self, (void)file;
    return 0;
}

static int skip_rename(void *self, const char *from, const char *to)
{
    (void)self, (void)from, (void)to;
    return 0;
}

static int skip_remove(void *self, const char *name)
{
    (void)self, (void)name;
    return 0;
}

int disk_open_read_only(struct disk *out, const char *directory, struct text_builder *why)
{
    int rc = disk_open(out, directory, why);
    if (rc != 0) return rc;
    out->open = open_read_only;
    out->write = skip_write;
    out->truncate = skip_truncate;
    out->sync = skip_sync;
    out->rename = skip_rename;
    out->remove = skip_remove;
    return 0;
}

void disk_close(struct disk *disk)
{
    if (disk->release != NULL) disk->release(disk->self);
    *disk = (struct disk){0};
}

int disk_error(struct text_builder *why, const char *action, const char *name, int error)
{
    text_append_format(why, "cannot %s %s: %s", action, name, strerror(-error));
    return ERR_IO;
}

void disk_append_problem(struct text_builder *problems, const char *name, const char *problem)
{
    text_append_format(problems, "%s%s %s", problems->length == 0 ? "" : "; ", name, problem);
}

int disk_quarantine(const struct disk *disk, const char *name, const char *problem, struct text_builder *problems)
{
    char new_name[64];
    disk_append_problem(problems, name, problem);
    (void)snprintf(new_name, sizeof new_name, "bad-%s", name);
    for (int number = 2, file; (file = disk->open(disk->self, new_name, false)) >= 0; number++) {
        disk->close(disk->self, file);
        (void)snprintf(new_name, sizeof new_name, "bad-%s.%d", name, number);
    }
    int rc = disk->rename(disk->self, name, new_name);
    return rc == 0 ? 0 : disk_error(problems, "rename", name, rc);
}

struct search {
    const char *prefix;
    struct disk_numbers *found;
};

static void on_name(void *arg, const char *name)
{
    const struct search *search = arg;
    struct disk_numbers *found = search->found;
    uint64_t number;
    if (!text_starts_with(text_of(name), search->prefix) ||
        text_parse_u64(text_of(name + strlen(search->prefix)), UINT64_MAX / 2, &number) != 0)
        return;
    found->items = mem_realloc_array(found->items, found->count + 1, sizeof *found->items);
    size_t at = found->count++;
    for (; at > 0 && found->items[at - 1] > number; at--) found->items[at] = found->items[at - 1];
    found->items[at] = number;
}

int disk_numbers_find(const struct disk *disk, const char *prefix, struct disk_numbers *out, struct text_builder *why)
{
    int rc = disk->list(disk->self, on_name, &(struct search){prefix, out});
    return rc == 0 ? 0 : disk_error(why, "list", "the log directory", rc);
}

void disk_numbers_free(struct disk_numbers *numbers)
{
    free(numbers->items);
}

int disk_read_file(const struct disk *disk, const char *name, struct bytes_buffer *out)
{
    int file = disk->open(disk->self, name, false);
    if (file < 0) return file;
    int64_t size = disk->size(disk->self, file);
    int rc =
        size < 0 ? (int)size : disk->read(disk->self, file, bytes_buffer_reserve(out, (size_t)size), (size_t)size, 0);
    if (rc == 0) out->length += (size_t)size;
    disk->close(disk->self, file);
    return rc;
}
