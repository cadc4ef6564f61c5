/* Unnamed temporary files. They are in $TMPDIR, or in /var/tmp because /tmp is often held in memory. */
#pragma once

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "common/base/err.h"
#include "common/base/text.h"

static inline const char *scratch_file_directory(void)
{
    const char *directory = getenv("TMPDIR");
    return directory == NULL || *directory == '\0' ? "/var/tmp" : directory;
}

/* Returns a file descriptor, or -1 with errno set. */
static inline int scratch_file_open(void)
{
    OWNED(text_builder) path = {0};
    text_append_format(&path, "%s/perun-events-XXXXXX", scratch_file_directory());
    int fd = mkstemp(path.data);
    if (fd >= 0) (void)unlink(path.data);
    return fd;
}

/* Prints errno as the reason why the events cannot be handled as `verb` describes. Returns ERR_IO. */
static inline int scratch_file_fail(const char *verb)
{
    fprintf(stderr, "perun: cannot %s the events in %s: %s; set TMPDIR to a directory with enough free space\n", verb,
            scratch_file_directory(), strerror(errno));
    return ERR_IO;
}
