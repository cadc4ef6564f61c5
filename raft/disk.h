/* File operations within the log directory. They go through a function table so that tests can inject errors and
 * simulate power loss. Threads may call them concurrently for different files. The functions in the table return -errno
 * on failure. */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "common/base/macros.h"
#include "common/base/text.h"

struct disk {
    void *self;
    /* Returns a file handle. With `is_new`, the file is created or truncated. */
    MUST_CHECK int (*open)(void *self, const char *name, bool is_new);
    void (*close)(void *self, int file);
    MUST_CHECK int64_t (*size)(void *self, int file);
    /* Reads exactly `length` bytes, or fails. */
    MUST_CHECK int (*read)(void *self, int file, void *out, size_t length, uint64_t offset);
    MUST_CHECK int (*write)(void *self, int file, const void *data, size_t length, uint64_t offset);
    MUST_CHECK int (*truncate)(void *self, int file, uint64_t length);
    MUST_CHECK int (*sync)(void *self, int file); /* Makes the file's data and size durable. */
    MUST_CHECK int (*rename)(void *self, const char *from, const char *to);
    int (*remove)(void *self, const char *name);
    MUST_CHECK int (*sync_directory)(void *self); /* Makes the directory entries durable. */
    /* Calls `visit` for each file name, in unspecified order. */
    MUST_CHECK int (*list)(void *self, void (*visit)(void *arg, const char *name), void *arg);
    /* Stores the file's inode number and creation time in `out`. These distinguish a file from a copy of it. */
    MUST_CHECK int (*identify)(void *self, int file, uint64_t out[2]);
    void (*release)(void *self); /* Called by disk_close. May be NULL. */
};

/* Opens a directory on the real file system. Returns 0, or ERR_IO with a message in *why. */
MUST_CHECK int disk_open(struct disk *out, const char *directory, struct text_builder *why);
/* Like disk_open, but changes are discarded and reported as successful. Loading a log normally trims and repairs its
 * files. Loading it through this disk leaves them unchanged. */
MUST_CHECK int disk_open_read_only(struct disk *out, const char *directory, struct text_builder *why);
void disk_close(struct disk *disk);

/* Appends "cannot ACTION NAME: REASON" to *why and returns ERR_IO. `error` is a negative errno value. */
int disk_error(struct text_builder *why, const char *action, const char *name, int error);
/* Appends "NAME PROBLEM" to a semicolon-separated list of problems. */
void disk_append_problem(struct text_builder *problems, const char *name, const char *problem);
/* Renames an unusable file to bad-NAME or the first unused bad-NAME.N. Adds it to *problems. Returns 0 or ERR_IO. */
MUST_CHECK int disk_quarantine(const struct disk *disk, const char *name, const char *problem,
                               struct text_builder *problems);

struct disk_numbers {
    uint64_t *items; /* ascending */
    size_t count;
};
/* Collects the numbers of all files named `prefix` followed by a number. Returns 0, or ERR_IO with a message in
 * *why. */
MUST_CHECK int disk_numbers_find(const struct disk *disk, const char *prefix, struct disk_numbers *out,
                                 struct text_builder *why);
void disk_numbers_free(struct disk_numbers *numbers);

struct bytes_buffer;
/* Appends a whole file to *out, which the caller owns. Returns 0 or -errno. */
MUST_CHECK int disk_read_file(const struct disk *disk, const char *name, struct bytes_buffer *out);
