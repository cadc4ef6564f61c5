/* Size-limited file reads and atomic file replacement. */
#include "common/base/file.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

#include "common/base/limits.h"

#define CHUNK_BYTES 16384u

int file_read(int fd, size_t bytes_max, struct text_builder *out, struct text_builder *why)
{
    size_t begin = out->length;
    ssize_t got = fd;
    struct stat status;
    bool is_too_big =
        fd >= 0 && fstat(fd, &status) == 0 && S_ISREG(status.st_mode) && (uint64_t)status.st_size > bytes_max;
    while (got >= 0 && !is_too_big) {
        char *at = text_builder_reserve(out, CHUNK_BYTES);
        got = read(fd, at, CHUNK_BYTES);
        if (got < 0 && errno == EINTR)
            got = 0;
        else if (got <= 0)
            break;
        at[got] = '\0';
        out->length += (size_t)got;
        is_too_big = out->length - begin > bytes_max;
    }
    int rc = got >= 0 ? 0 : errno == ENOENT ? ERR_NOT_FOUND : ERR_IO;
    if (rc != 0) text_append_cstr(why, strerror(errno));
    if (fd >= 0) (void)close(fd);
    if (rc != 0 || !is_too_big) return rc;
    unsigned shift = bytes_max >> 30 > 0 ? 30 : bytes_max >> 20 > 0 ? 20 : 10;
    text_append_format(why, "larger than %zu %s", bytes_max >> shift,
                       shift == 30   ? "GiB"
                       : shift == 20 ? "MiB"
                                     : "KiB");
    return ERR_TOO_BIG;
}

int file_check_regular(const char *path, struct text_builder *why)
{
    struct stat status;
    if (stat(path, &status) != 0 || S_ISREG(status.st_mode)) return 0;
    text_append_format(why, "it is a %s, not a regular file",
                       S_ISDIR(status.st_mode)    ? "directory"
                       : S_ISFIFO(status.st_mode) ? "pipe"
                       : S_ISSOCK(status.st_mode) ? "socket"
                                                  : "device");
    return ERR_INVALID;
}

int file_load(const char *path, size_t bytes_max, struct text_builder *out, struct text_builder *why)
{
    int rc = file_check_regular(path, why);
    return rc != 0 ? rc : file_read(open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK | O_NOCTTY), bytes_max, out, why);
}

int file_accept_text(struct text_builder *content, struct text_builder *why)
{
    struct text text = text_builder_view(content);
    uint64_t line = text_accept_file(&text);
    if (text.length < content->length) {
        memmove(content->data, text.data, text.length);
        explicit_bzero(content->data + text.length, content->length - text.length);
        content->length = text.length;
    }
    if (line != 0) text_append_format(why, "line %" PRIu64 ": " TEXT_ENCODING_ERROR, line);
    return line == 0 ? 0 : ERR_PARSE;
}

int file_load_text(const char *path, size_t bytes_max, struct text_builder *out, struct text_builder *why)
{
    int rc = file_load(path, bytes_max, out, why);
    return rc != 0 ? rc : file_accept_text(out, why);
}

/* Reads the whole file, because some files in /proc report a size of 0 but are endless or block. */
int file_check_credential(const char *name, const char *path, struct text_builder *why)
{
    OWNED(text_builder) content = {0}, cause = {0};
    if (path == NULL || faccessat(AT_FDCWD, path, R_OK, AT_EACCESS) != 0) return 0;
    int rc = file_load(path, LIMIT_CREDENTIAL_FILE_BYTES_MAX, &content, &cause);
    /* The libraries accept DER, and any bytes between PEM blocks. */
    if (rc == 0 && text_is_wide(text_builder_view(&content))) rc = file_accept_text(&content, &cause);
    if (content.data != NULL) explicit_bzero(content.data, content.length);
    if (rc == 0) return 0;
    text_append_format(why, "%s: cannot read the file: %s", name, text_builder_cstr(&cause));
    return ERR_INVALID;
}

bool file_write(int fd, const void *data, size_t length)
{
    const char *at = data;
    while (length > 0) {
        ssize_t written = write(fd, at, length);
        if (written < 0 && errno == EINTR) continue;
        if (written <= 0) return false;
        at += written;
        length -= (size_t)written;
    }
    return true;
}

bool file_sync_parent_directory(const char *path)
{
    const char *slash = strrchr(path, '/');
    OWNED(text_builder) directory = {0};
    text_append(&directory, slash == NULL ? TEXT(".") : text_slice(path, (size_t)(slash - path) + 1));
    int fd = open(text_builder_cstr(&directory), O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    bool is_synced = fd >= 0 && fsync(fd) == 0;
    if (fd >= 0) (void)close(fd);
    return is_synced;
}

int file_replace(const char *path, struct text content)
{
    OWNED(text_builder) temp_path = {0};
    text_append_format(&temp_path, "%s.new", path);
    (void)unlink(text_builder_cstr(&temp_path)); /* A leftover would keep its owner and its mode. */
    int fd = open(text_builder_cstr(&temp_path), O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    bool is_replaced = fd >= 0 && file_write(fd, content.data, content.length) && fsync(fd) == 0 &&
                       rename(text_builder_cstr(&temp_path), path) == 0;
    int error = errno;
    if (fd >= 0) (void)close(fd);
    if (fd >= 0 && !is_replaced) (void)unlink(text_builder_cstr(&temp_path));
    errno = error;
    return is_replaced && file_sync_parent_directory(path) ? 0 : ERR_IO;
}
