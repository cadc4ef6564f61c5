/* A path is resolved and checked first. The result is then opened one component at a time, without following any link.
 * A link that appears after the check therefore fails the attempt instead of redirecting it. */
#include "common/base/workdir.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "common/base/limits.h"
#include "common/base/mem.h"

#define LINKS_MAX 40u /* The limit of Linux. */

/* ---- Resolving ---- */

/* Moves the first component of *rest to the end of *done. Returns true if it was a link, whose target then precedes the
 * other components in *rest. */
static bool resolve_component(struct text_builder *done, struct text_builder *rest)
{
    OWNED(text_builder) before = *rest;
    struct text name, tail;
    char target[PATH_MAX];
    ssize_t length = -1;
    size_t parent_length = done->length;
    *rest = (struct text_builder){0};
    (void)text_cut(text_builder_view(&before), '/', &name, &tail);
    if (text_is(name, "..")) {
        while (done->length > 0 && done->data[--done->length] != '/') continue;
    } else if (name.length > 0 && !text_is(name, ".")) {
        text_append_format(done, "/%.*s", TEXT_ARGS(name));
        length = readlink(text_builder_cstr(done), target, sizeof target);
    }
    if (length > 0) {
        done->length = target[0] == '/' ? 0 : parent_length;
        text_append_format(rest, "%.*s/", (int)length, target);
    }
    text_append(rest, tail);
    return length > 0;
}

char *workdir_resolve(const char *path)
{
    OWNED(text_builder) done = {0}, rest = {0};
    char *current = path[0] == '/' ? mem_strdup("") : getcwd(NULL, 0);
    if (current == NULL) return NULL;
    if (strcmp(current, "/") != 0) text_append_cstr(&done, current);
    free(current);
    text_append_cstr(&rest, path);
    for (unsigned links = 0; rest.length > 0;) {
        links += resolve_component(&done, &rest);
        if (links <= LINKS_MAX) continue;
        errno = ELOOP;
        return NULL;
    }
    return done.length == 0 ? mem_strdup("/") : mem_strndup(done.data, done.length);
}

/* ---- Checking ---- */

struct target {
    char *root, *file; /* The resolved paths of the directory and the file. */
    const char *inside; /* The end of `file`, from the slash that follows the directory. */
};

static void target_free(struct target *target)
{
    free(target->root);
    free(target->file);
}

static int fail(struct text_builder *why, int rc, const char *reason)
{
    text_append_cstr(why, reason);
    return rc;
}

int workdir_fail(struct text_builder *why)
{
    return fail(why, ERR_IO, strerror(errno));
}

/* Another attempt cannot succeed if the file system refuses the path itself. */
static int fail_on_path(struct text_builder *why)
{
    bool is_permanent =
        errno == ENOTDIR || errno == ENAMETOOLONG || errno == ELOOP || errno == EINVAL || errno == EILSEQ;
    return fail(why, is_permanent ? ERR_FORBIDDEN : ERR_IO, strerror(errno));
}

/* A hard link can lead out of the directory, and a pipe or a device passes the results to another program. */
static int check_status(const struct stat *status, struct text_builder *why)
{
    if (!S_ISREG(status->st_mode)) return fail(why, ERR_FORBIDDEN, "it is not a regular file; choose another path");
    if (status->st_nlink <= 1) return 0;
    return fail(why, ERR_FORBIDDEN, "it has several hard links; replace it with a copy, or choose another path");
}

static int find_target(struct target *out, const struct workdir *workdir, const char *path, struct text_builder *why)
{
    OWNED(text_builder) joined = {0};
    struct stat status;
    if (workdir == NULL || workdir->path == NULL || workdir->path[0] == '\0')
        return fail(why, ERR_FORBIDDEN, "file sinks require --workdir; restart perun run with --workdir DIR");
    if (path[0] != '/') text_append_format(&joined, "%s/", workdir->path);
    text_append_cstr(&joined, path);
    if ((out->root = workdir_resolve(workdir->path)) == NULL ||
        (out->file = workdir_resolve(text_builder_cstr(&joined))) == NULL)
        return fail_on_path(why);
    size_t length = strcmp(out->root, "/") == 0 ? 0 : strlen(out->root);
    if (strncmp(out->file, out->root, length) != 0 || out->file[length] != '/')
        return fail(why, ERR_FORBIDDEN, "it leads out of --workdir; choose another path, or change --workdir");
    out->inside = out->file + length;
    if (strstr(out->inside, "/.") != NULL)
        return fail(why, ERR_FORBIDDEN, "it leads to a hidden file; use names that do not begin with a dot");
    const char *reason = workdir->protection == NULL ? NULL : workdir->protection(workdir->self, out->file);
    if (reason != NULL) return fail(why, ERR_FORBIDDEN, reason);
    return lstat(out->file, &status) == 0 ? check_status(&status, why) : errno == ENOENT ? 0 : fail_on_path(why);
}

int workdir_check(const struct workdir *workdir, const char *path, struct text_builder *why)
{
    OWNED(target) target = {0};
    OWNED(text_builder) reason = {0};
    if (find_target(&target, workdir, path, &reason) != ERR_FORBIDDEN) return 0;
    return fail(why, ERR_FORBIDDEN, text_builder_cstr(&reason));
}

/* ---- Opening ---- */

/* Opens the folder of the file. A missing --workdir is not created, because its disk may not be mounted yet. */
static int open_folder(struct target *target)
{
    const int flags = O_PATH | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC;
    int fd = open("/", flags);
    for (char *name = target->file + 1, *end; fd >= 0 && (end = strchr(name, '/')) != NULL; name = end + 1) {
        *end = '\0';
        int next = openat(fd, name, flags);
        if (next < 0 && errno == ENOENT && name > target->inside && (mkdirat(fd, name, 0755) == 0 || errno == EEXIST))
            next = openat(fd, name, flags);
        int error = errno;
        *end = '/';
        (void)close(fd);
        fd = next;
        errno = error;
    }
    return fd;
}

/* O_NONBLOCK keeps a pipe that has just replaced the file from blocking the thread. */
int workdir_open(const struct workdir *workdir, const char *path, struct workdir_file *out, struct text_builder *why)
{
    const int flags = O_RDWR | O_CREAT | O_APPEND | O_NONBLOCK | O_NOCTTY | O_NOFOLLOW | O_CLOEXEC;
    OWNED(target) target = {0};
    int rc = find_target(&target, workdir, path, why);
    if (rc != 0) return rc;
    struct workdir_file file = {.workdir = workdir, .name = mem_strdup(strrchr(target.file, '/') + 1)};
    for (const char *at = target.inside; *at != '\0'; at++) file.depth += *at == '/';
    file.folder = open_folder(&target);
    file.fd = file.folder < 0 ? -1 : openat(file.folder, file.name, flags, 0644);
    rc = file.fd < 0 || fstat(file.fd, &file.status) != 0 ? fail_on_path(why) : check_status(&file.status, why);
    if (rc == 0)
        *out = file;
    else
        workdir_file_free(&file);
    return rc;
}

void workdir_file_free(struct workdir_file *file)
{
    if (file->name != NULL && file->fd >= 0) (void)close(file->fd);
    if (file->name != NULL && file->folder >= 0) (void)close(file->folder);
    free(file->name);
}

/* ---- Free space ---- */

static bool is_low(const struct statvfs *disk, size_t bytes)
{
    return disk->f_blocks > 0 && (uint64_t)disk->f_bavail * disk->f_frsize < LIMIT_BUFFER_FREE_DISK_BYTES + bytes;
}

/* Device numbers cannot identify a file system, because its subvolumes and overlays have their own. Two directories
 * count as sharing one if they report the same size, and both are low on space. */
int workdir_check_space(const struct workdir_file *file, size_t bytes, struct text_builder *why)
{
    const struct workdir *workdir = file->workdir;
    struct statvfs own, state;
    if (workdir->state_dir == NULL || fstatvfs(file->fd, &own) != 0 || !is_low(&own, bytes) ||
        statvfs(workdir->state_dir, &state) != 0 || state.f_blocks != own.f_blocks || !is_low(&state, bytes))
        return 0;
    text_append_format(why,
                       "the last %u MiB of the disk are reserved for the site's state; free disk space, or move "
                       "--workdir to another disk",
                       (unsigned)(LIMIT_BUFFER_FREE_DISK_BYTES >> 20));
    return ERR_FULL;
}
