/* Stores a node's term, vote and mark in the file `vote`. The mark is the last log position that the node has
 * acknowledged.
 *
 * The file has four 4096-byte pages. Each record uses two pages, so one of them may be damaged. A record fits into a
 * sector, which the disk writes atomically.
 * - Pages 0 and 1 hold the node id, term and vote. Both are written on every change, because falling back to an older
 *   record could make the node vote twice.
 * - Pages 2 and 3 hold the mark and are written alternately. The mark is written before an entry is acknowledged and
 *   synced shortly afterwards. It is exact after a process crash. After a power failure it may lag, so damage at the
 *   end of the log can be mistaken for a torn write.
 *
 * A restored copy of the file may lack recent votes and is rejected. A replaced file is detected by its inode and
 * creation time. A file overwritten in place is detected through the empty file `stamp-N`, which is renamed at each
 * start, each vote and the first mark after each sync. Copying the directory back adds a second stamp file. A rollback
 * of the whole disk cannot be detected.
 *
 * Use from one thread at a time, except for vote_file_sync_mark. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "raft/disk.h"

#define VOTE_FILE_NAME "vote"

struct entry_position { /* Position of a log entry. {0, 0} precedes the first entry. */
    uint64_t term;
    uint64_t index;
};

/* Compares positions by term, then by index (Raft paper, section 5.4.1). */
static inline bool log_position_is_before(struct entry_position a, struct entry_position b)
{
    return a.term != b.term ? a.term < b.term : a.index < b.index;
}

struct vote_record {
    uint64_t magic, sequence;
    uint64_t node;
    uint64_t file[2]; /* Inode and creation time of the vote file, used to detect a restored copy. */
    uint64_t term, vote;
    uint32_t unused, checksum;
};

struct mark_record {
    uint64_t magic, sequence;
    struct entry_position at;
    uint32_t unused, checksum;
};

struct vote_file { /* A zeroed struct is closed. */
    const struct disk *disk; /* borrowed */
    int file;
    bool is_open;
    bool is_mark_synced;
    bool is_copy;
    bool has_damaged_page; /* At the time of opening. The other page of its record is valid. */
    uint64_t stamp;
    struct vote_record vote;
    struct mark_record mark;
};

/* Opens the vote file of `node`. With `is_read_only`, a copy or another node's file is also accepted. Returns 0, ERR_IO
 * or one of:
 * - ERR_NOT_FOUND: the file does not exist. *why is unchanged.
 * - ERR_CORRUPT: both pages of a record are damaged.
 * - ERR_CONFLICT: the file belongs to another node or is a copy. */
MUST_CHECK int vote_file_open(struct vote_file *file, const struct disk *disk, uint64_t node, bool is_read_only,
                              struct text_builder *why);
/* Creates a vote file with term 0 and no vote. Returns 0 or ERR_IO. */
MUST_CHECK int vote_file_create(struct vote_file *file, const struct disk *disk, uint64_t node,
                                struct text_builder *why);
void vote_file_close(struct vote_file *file);
/* Stores the term and vote durably. Returns 0 or ERR_IO. */
MUST_CHECK int vote_file_set(struct vote_file *file, uint64_t term, uint64_t vote, struct text_builder *why);
/* Advances the mark to `at`. Call before acknowledging that entry. An earlier position is ignored. Returns 0 or
 * ERR_IO. */
MUST_CHECK int vote_file_raise_mark(struct vote_file *file, struct entry_position at, struct text_builder *why);
/* Syncs the mark. May run concurrently with the other functions. Returns 0 or -errno. */
MUST_CHECK int vote_file_sync_mark(const struct vote_file *file);
