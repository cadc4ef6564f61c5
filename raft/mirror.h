/* A second copy of a log directory on the same file system. A single-node cluster has no other member that could
 * replace a damaged file, so it writes every file twice. directory.c compares the two copies at startup. */
#pragma once

#include "raft/disk.h"

/* Opens a disk that reads from `directory`, and applies every change to it and then to `mirror`. A change fails if it
 * fails in either. The directories must have the same content. Returns 0, or ERR_IO with a message in *why. */
MUST_CHECK int mirror_open(struct disk *out, const char *directory, const char *mirror, struct text_builder *why);
/* Durably gives `mirror` the content of `directory`. Writes only the files that differ, and the vote file last. Returns
 * 0, or ERR_IO with a message in *why. */
MUST_CHECK int mirror_update(const char *directory, const char *mirror, struct text_builder *why);
