/* Decides which files the file sinks of `perun run` may append to, and opens them. Every client of the API can choose
 * such a path. These functions block, and may be used on any thread. */
#pragma once

#include <sys/stat.h>

#include "common/base/err.h"
#include "common/base/text.h"

struct workdir {
    const char *path; /* The value of --workdir. If it is NULL, no file may be written. */
    const char *state_dir; /* Files on the same file system leave space for it. May be NULL. */
    /* Returns why the file at the resolved `path` must not be written, as a static string, or NULL. Thread-safe. The
     * function may be NULL. */
    const char *(*protection)(void *self, const char *path);
    void *self;
    bool skips_syncs; /* Rows count as delivered when they are written. */
    uint64_t boot_hash; /* Changes when the machine restarts. 0 if it is unknown. */
};

/* Returns the absolute path without symbolic links, which the caller frees. Unlike realpath(3), this also follows a
 * link to a missing file, and keeps the missing components. Returns NULL and sets errno on failure. */
char *workdir_resolve(const char *path);
/* Returns ERR_FORBIDDEN, with the reason and the fix in *why, if a sink may not write `path`. A problem that could be
 * temporary, such as a missing directory, passes. A NULL `workdir` allows no file. */
MUST_CHECK int workdir_check(const struct workdir *workdir, const char *path, struct text_builder *why);

struct workdir_file {
    const struct workdir *workdir;
    int folder, fd; /* `fd` is open for reading and appending. */
    char *name; /* Within `folder`. NULL if the file is not open. */
    uint32_t depth; /* The number of folders from `folder` up to the directory, including both. */
    struct stat status;
};
/* Checks `path`, creates the file and its folders below the directory if they are missing, and opens it. Returns
 * ERR_FORBIDDEN if the path is at fault and otherwise ERR_IO, with a description in *why. */
MUST_CHECK int workdir_open(const struct workdir *workdir, const char *path, struct workdir_file *out,
                            struct text_builder *why);
void workdir_file_free(struct workdir_file *file); /* Closes the file. Accepts a zeroed struct. */
int workdir_fail(struct text_builder *why); /* Describes errno, and returns ERR_IO. */
/* Returns ERR_FULL, with the reason and the fix in *why, if appending `bytes` to the file would leave less than
 * LIMIT_BUFFER_FREE_DISK_BYTES on the file system of the state directory. */
MUST_CHECK int workdir_check_space(const struct workdir_file *file, size_t bytes, struct text_builder *why);
