/* Compares an open directory with the one at its path. */
#include "common/base/directory_watch.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

void directory_watch_init(struct directory_watch *watch, const char *path)
{
    struct text_builder absolute = {0};
    struct stat status;
    int fd = path == NULL ? -1 : open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    *watch = (struct directory_watch){0};
    if (fd < 0) return;
    if (fstat(fd, &status) != 0) {
        (void)close(fd);
        return;
    }
    char *current = path[0] == '/' ? NULL : get_current_dir_name();
    if (current != NULL) text_append_format(&absolute, "%s/", current);
    free(current);
    text_append_cstr(&absolute, path);
    *watch = (struct directory_watch){text_builder_take(&absolute), fd, status.st_dev, status.st_ino};
}

void directory_watch_free(struct directory_watch *watch)
{
    if (watch->path != NULL) (void)close(watch->fd);
    free(watch->path);
    *watch = (struct directory_watch){0};
}

bool directory_watch_is_moved(const struct directory_watch *watch)
{
    struct stat status;
    int error = errno;
    if (watch->path == NULL) return false;
    bool is_moved = stat(watch->path, &status) == 0 ? status.st_dev != watch->device || status.st_ino != watch->inode
                                                    : errno == ENOENT || errno == ENOTDIR;
    errno = error;
    return is_moved;
}

void directory_watch_describe(const struct directory_watch *watch, struct text_builder *out)
{
    struct stat status;
    char link[32], target[PATH_MAX];
    (void)snprintf(link, sizeof link, "/proc/self/fd/%d", watch->fd);
    ssize_t length = readlink(link, target, sizeof target);
    bool is_deleted = fstat(watch->fd, &status) != 0 || status.st_nlink == 0;
    text_append_format(out, "%s was %s", watch->path, is_deleted ? "deleted" : "moved");
    if (!is_deleted && length > 0) text_append_format(out, " to %.*s", (int)length, target);
}
