/* Blocking file helpers for size-limited reads and crash-safe replacement. They may be used on any thread. */
#pragma once

#include "common/base/err.h"
#include "common/base/text.h"

/* Reads `fd` to the end, appends the content to *out and closes `fd`. Pass the result of open(2) directly, so that a
 * failed open is reported too. Returns ERR_NOT_FOUND, ERR_TOO_BIG (above bytes_max) or ERR_IO, with a description in
 * *why. The caller must free *out even on failure. */
MUST_CHECK int file_read(int fd, size_t bytes_max, struct text_builder *out, struct text_builder *why);
/* Returns ERR_INVALID with a description in *why if `path` is a directory, pipe, device or socket. Follows symbolic
 * links. A missing file passes, because opening it fails promptly. */
MUST_CHECK int file_check_regular(const char *path, struct text_builder *why);
/* Reads a regular file like file_read. Returns ERR_INVALID for any other type of file, without opening it. */
MUST_CHECK int file_load(const char *path, size_t bytes_max, struct text_builder *out, struct text_builder *why);
/* Applies text_accept_file to the content of a file, in place. Returns ERR_PARSE with a description in *why. */
MUST_CHECK int file_accept_text(struct text_builder *content, struct text_builder *why);
/* Reads a user's text file with file_load and file_accept_text. *out must be empty. */
MUST_CHECK int file_load_text(const char *path, size_t bytes_max, struct text_builder *out, struct text_builder *why);
/* Checks a certificate, key or credentials file before a library reads it without a limit. Returns ERR_INVALID if the
 * read could block or exceed LIMIT_CREDENTIAL_FILE_BYTES_MAX, or if the file is in UTF-16. The message in *why starts
 * with `name`, the option or parameter that holds the path. NULL passes, and so does a file that cannot be opened,
 * which the library reports. */
MUST_CHECK int file_check_credential(const char *name, const char *path, struct text_builder *why);
/* Writes all bytes, without syncing. Returns false and sets errno on failure. */
MUST_CHECK bool file_write(int fd, const void *data, size_t length);
/* Syncs the directory that contains `path`. Returns false and sets errno on failure. */
MUST_CHECK bool file_sync_parent_directory(const char *path);
/* Replaces a file atomically and durably, with mode 0600. Returns ERR_IO and sets errno on failure. The old content is
 * then intact, unless only the final directory sync failed. */
MUST_CHECK int file_replace(const char *path, struct text content);
