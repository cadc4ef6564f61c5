/* Blocking file helpers for size-limited reads and crash-safe replacement. They may be used on any thread. */
#pragma once

#include "common/base/err.h"
#include "common/base/text.h"

/* Reads `fd` to the end, appends the content to *out and closes `fd`. Pass the result of open(2) directly, so that a
 * failed open is reported too. Returns ERR_NOT_FOUND, ERR_TOO_BIG (above bytes_max) or ERR_IO, with a description in
 * *why. The caller must free *out even on failure. */
MUST_CHECK int file_read(int fd, size_t bytes_max, struct text_builder *out, struct text_builder *why);
/* Writes all bytes, without syncing. Returns false and sets errno on failure. */
MUST_CHECK bool file_write(int fd, const void *data, size_t length);
/* Syncs the directory that contains `path`. Returns false and sets errno on failure. */
MUST_CHECK bool file_sync_parent_directory(const char *path);
/* Replaces a file atomically and durably, with mode 0600. Returns ERR_IO and sets errno on failure. The old content is
 * then intact, unless only the final directory sync failed. */
MUST_CHECK int file_replace(const char *path, struct text content);
