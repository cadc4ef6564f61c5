/* Implements memory files with memfd_create(2). */
#include "common/base/memory_file.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "common/base/file.h"

int memory_file_replace(struct memory_file *file, struct text content, struct text_builder *why)
{
    if (access(MEMORY_FILE_PREFIX, F_OK) != 0) {
        text_append_cstr(why, "/proc is not mounted");
        return ERR_IO;
    }
    bool is_new = file->path[0] == '\0';
    int fd = memfd_create("perun", MFD_CLOEXEC);
    bool is_written = fd >= 0 && fchmod(fd, 0600) == 0 && file_write(fd, content.data, content.length) &&
                      (is_new || dup3(fd, file->fd, O_CLOEXEC) >= 0);
    if (!is_written) text_append_cstr(why, strerror(errno));
    if (is_written && is_new) {
        file->fd = fd;
        (void)snprintf(file->path, sizeof file->path, MEMORY_FILE_PREFIX "%u", (unsigned)fd);
    } else if (fd >= 0) {
        (void)close(fd);
    }
    return is_written ? 0 : ERR_IO;
}

void memory_file_free(struct memory_file *file)
{
    if (file->path[0] != '\0') (void)close(file->fd);
    *file = (struct memory_file){0};
}
