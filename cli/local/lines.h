/* Reads a file or stdin incrementally, in blocks of complete lines. Drops a byte order mark. Memory use does not depend
 * on the input size. Not thread-safe. */
#pragma once

#include <signal.h>

#include "common/base/err.h"
#include "common/base/text.h"

#define LINES_BLOCK_BYTES (64u << 10)
#define LINES_LINE_BYTES_MAX (4u << 20) /* Longer lines are truncated. */
#define LINES_SKIPPED_BYTES_MAX (64u << 20) /* Reading fails if a truncated line continues for this long. */

struct lines {
    const char *path; /* "-" means stdin. */
    const volatile sig_atomic_t *is_interrupted; /* Reading stops when this flag is set. */
    int fd;
    struct text_builder buffer; /* The block returned last, followed by any incomplete line. */
    size_t block_length; /* Length of the block returned last, in bytes. */
    bool is_at_end;
    bool is_in_long_line;
    uint64_t skipped_bytes; /* Discarded from the current line. */
    int copy_fd; /* Between lines_mark and lines_rewind, a temporary file that receives a pipe's data. Otherwise -1. */
    uint64_t bytes_read;
    uint64_t bytes_total; /* File size, or 0 if the input is not a regular file. */
};

/* Opens the input. On failure, prints a message and returns ERR_IO. The caller must close *out in either case. */
MUST_CHECK int lines_open(struct lines *out, const char *path, const volatile sig_atomic_t *is_interrupted);
/* Returns the next block of lines, which is valid until the next call. An input that consists of one multi-line JSON
 * value is returned as a single line. Returns ERR_NOT_FOUND at the end of the input, ERR_CANCELED if interrupted, or
 * ERR_IO after printing a message. */
MUST_CHECK int lines_next(struct lines *lines, struct text *block);
/* Puts the last `length` bytes of the current block back, so that they start the next block. */
static inline void lines_unread(struct lines *lines, size_t length)
{
    lines->block_length -= length;
}
/* Saves the position in *mark. Always call lines_rewind afterwards. A pipe is copied to a temporary file if `may_copy`
 * is set, and must then be read to its end. Otherwise it appears to end here. Returns ERR_IO after printing a message.
 */
MUST_CHECK int lines_mark(struct lines *lines, struct lines *mark, bool may_copy);
void lines_rewind(struct lines *lines, struct lines *mark); /* Restores the buffer too, at another address. */
void lines_close(struct lines *lines);
