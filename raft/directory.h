/* A node's data directory. It has mode 0700, is locked against other processes, and is marked with the node id and the
 * format, so that a node never starts with another node's votes or a later version's entries. The log is in the
 * subdirectory `raft`, and a single-node cluster has a mirror of it in `mirror`. All calls block.
 *
 * directory.c also implements the functions in replog.h that operate on the directory of a stopped node. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/bytes.h"
#include "common/base/macros.h"
#include "common/base/text.h"
#include "raft/vote_file.h"

struct directory { /* A zeroed struct is closed. */
    char *path; /* owned */
    char *log_path; /* owned; path + "/raft" */
    char *mirror_path; /* owned; NULL unless directory_check has prepared a mirror */
    uint64_t node; /* Full Raft id (see transport_number). */
    uint64_t format; /* The format that the marker has, or gets from directory_mark_used. */
    int lock_fd;
    bool is_open;
    bool is_ephemeral; /* removed on close */
    bool is_new; /* The log is unused. Bootstrap it if needed, then call directory_mark_used. */
};

/* Opens `path` for node `id`. If `path` is NULL, creates a temporary directory that is removed on close. On failure,
 * appends a message to *why and returns ERR_IO or one of:
 * - ERR_BUSY: another process holds the lock.
 * - ERR_CONFLICT: the directory belongs to another node or contains unrelated files.
 * - ERR_CORRUPT: the node marker is damaged or missing.
 * - ERR_OBSOLETE or ERR_UNSUPPORTED: see replog_check_format. */
MUST_CHECK int directory_open(struct directory *directory, const char *path, uint32_t id, struct text_builder *why);
/* Replaces a damaged log with its mirror, or a damaged mirror with the log, and logs that. Then updates the mirror of a
 * single-node cluster, and removes that of a larger one. `has_others` is true if the node is configured with peers.
 * Returns 0, ERR_IO, or ERR_CORRUPT if entries are lost that no other node can supply. No file is changed then. */
MUST_CHECK int directory_check(struct directory *directory, bool has_others, struct text_builder *why);
/* Records the format, and that the log is in use. From then on, an empty log is treated as data loss. Returns 0 or
 * ERR_IO. */
MUST_CHECK int directory_mark_used(struct directory *directory, struct text_builder *why);
void directory_close(struct directory *directory);
