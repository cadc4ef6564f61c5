/* The data directory of one node: made for its owner only, locked against a second process, and marked with the node's id, so
 * that no voter ever starts on the memory of another one. The log itself lives in the subdirectory `raft`. What replog.h offers for the folders of
 * nodes that do not run is here, too. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "common/base/bytes.h"
#include "common/base/macros.h"
#include "common/base/text.h"
#include "raft/vote_file.h"

struct directory {                       /* zeroed is closed */
    char *path;                          /* owned */
    char *log_path;                      /* owned; path + "/raft" */
    uint64_t node;                       /* the whole id: transport_number */
    int lock_fd;
    bool is_open;
    bool is_ephemeral;                   /* removed on close */
    bool is_new;                         /* the log has never been used: it must be bootstrapped, then marked */
};

/* Opens `path` (NULL: a new one in memory, gone after close) for node `id`. ERR_BUSY: another process has it. ERR_CONFLICT: it
 * belongs to another node or is not ours. ERR_CORRUPT: its marker or its log is damaged. ERR_IO.
 * ERR_OBSOLETE: it has an older layout and was not modified. Appends a sentence to *why. */
MUST_CHECK int directory_open(struct directory *directory, const char *path, uint32_t id, struct text_builder *why);
/* The log is bootstrapped: from now on an empty log is a loss, not a beginning. ERR_IO. */
MUST_CHECK int directory_mark_used(struct directory *directory, struct text_builder *why);
void directory_close(struct directory *directory);
