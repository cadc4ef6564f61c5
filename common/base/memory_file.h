/* An anonymous file in memory that has a path, for libraries that accept only paths. Requires /proc. */
#pragma once

#include "common/base/err.h"
#include "common/base/text.h"

#define MEMORY_FILE_PREFIX "/proc/self/fd/"

struct memory_file { /* A zeroed struct has no content and an empty path. */
    int fd;
    char path[sizeof MEMORY_FILE_PREFIX + 10];
};

/* Replaces the content atomically. The file has mode 0600, and its path stays the same until memory_file_free. Returns
 * ERR_IO with a description in *why, and then leaves the file unchanged. */
MUST_CHECK int memory_file_replace(struct memory_file *file, struct text content, struct text_builder *why);
void memory_file_free(struct memory_file *file);
