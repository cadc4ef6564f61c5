/* The files of one folder, as the log uses them. A table of functions, so that tests can make the n-th call fail, or cut the power.
 * Calls may come from several threads, each for files of its own. Errors are -errno. */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "common/base/macros.h"
#include "common/base/text.h"

struct disk {
    void *self;
    /* A handle. `is_new`: it is made, or emptied. */
    MUST_CHECK int (*open)(void *self, const char *name, bool is_new);
    void (*close)(void *self, int file);
    MUST_CHECK int64_t (*size)(void *self, int file);
    MUST_CHECK int (*read)(void *self, int file, void *out, size_t length, uint64_t offset);         /* all of it */
    MUST_CHECK int (*write)(void *self, int file, const void *data, size_t length, uint64_t offset);
    MUST_CHECK int (*cut)(void *self, int file, uint64_t length);     /* nothing stays behind it */
    MUST_CHECK int (*sync)(void *self, int file);            /* what was written is on disk, and how long the file is */
    MUST_CHECK int (*rename)(void *self, const char *from, const char *to);
    int (*remove)(void *self, const char *name);
    MUST_CHECK int (*sync_names)(void *self);                /* so are the names of files */
    MUST_CHECK int (*each)(void *self, void (*visit)(void *arg, const char *name), void *arg);       /* of files, in no order */
    /* Inode and time of birth: a copy of the file has others. */
    MUST_CHECK int (*identify)(void *self, int file, uint64_t out[2]);
};

/* The real one. ERR_IO with a sentence. */
MUST_CHECK int disk_open(struct disk *out, const char *directory, struct text_builder *why);
/* Like disk_open, but changes are discarded and reported as successful. Loading a log normally trims and repairs its
 * files. Loading it through this disk leaves them unchanged. */
MUST_CHECK int disk_open_read_only(struct disk *out, const char *directory, struct text_builder *why);
void disk_close(struct disk *disk);

/* "cannot WHAT NAME: No space left on device"; returns ERR_IO. */
int disk_error(struct text_builder *why, const char *what, const char *name, int error);
/* "NAME WHAT", behind "; " if there is something before it. */
void disk_complain(struct text_builder *complaint, const char *name, const char *what);
/* A file that does not count is kept as bad-NAME, and complained of. */
MUST_CHECK int disk_set_aside(const struct disk *disk, const char *name, const char *what, struct text_builder *complaint);

struct disk_numbers {
    uint64_t *items;                     /* ascending */
    size_t count;
};
/* Of the files that are called PREFIX and a number. ERR_IO with a sentence. */
MUST_CHECK int disk_numbers_find(const struct disk *disk, const char *prefix, struct disk_numbers *out, struct text_builder *why);
void disk_numbers_free(struct disk_numbers *numbers);

/* All of a file; caller owns *out. -errno. */
struct bytes_buffer;
MUST_CHECK int disk_read_file(const struct disk *disk, const char *name, struct bytes_buffer *out);
