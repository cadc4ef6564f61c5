/* Detects that a directory in use was moved, deleted or replaced. A check costs one stat(2), on any thread. */
#pragma once

#include <sys/types.h>

#include "common/base/text.h"

struct directory_watch { /* A zeroed struct watches nothing. */
    char *path; /* Absolute, because the working directory can be moved too. */
    int fd; /* Follows the directory, and prevents the reuse of its inode number. */
    dev_t device;
    ino_t inode;
};

/* Leaves *watch zeroed if `path` is NULL or cannot be opened. */
void directory_watch_init(struct directory_watch *watch, const char *path);
void directory_watch_free(struct directory_watch *watch);
/* True if the path no longer leads to the directory. An I/O error does not count. Preserves errno. */
bool directory_watch_is_moved(const struct directory_watch *watch);
/* Appends "PATH was moved to OTHER" or "PATH was deleted". */
void directory_watch_describe(const struct directory_watch *watch, struct text_builder *out);
