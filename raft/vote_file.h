/* What a voter must never forget: its term, its vote, and the mark: the last log entry that it has told anybody to be on its disk.
 * The file `vote`, four pages of 4096 bytes, each record in two of them, so that one may rot. A record fits into a sector, which a disk writes whole:
 *  - page 0 and 1: {who, term, vote}, both written at each change: the older of two would make a node vote twice;
 *  - page 2 and 3: the mark, in turns; written before an entry is acknowledged, synced a little later. After the death of the process it
 *    is exact, after a power cut it may be older: then a damaged end of the log may pass for a write that was cut off.
 *
 * An older copy has forgotten promises, and is refused. Put in the place of the file it has another inode or time of birth. Written over the file
 * (cp) it has not; but beside it lies the empty file `stamp-N`, which gets the next name at each start, each vote, and the first mark after each
 * sync. The copy brings its own, and then there are two. A disk that is set back as a whole shows nothing.
 * One thread at a time, but for vote_file_sync_mark. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "raft/disk.h"

struct log_position {                    /* of an entry; 0, 0: before the first */
    uint64_t term;
    uint64_t index;
};

/* As Raft compares logs (section 5.4.1): by the term of the last entry, then by its index. */
static inline bool log_position_is_before(struct log_position a, struct log_position b)
{
    return a.term != b.term ? a.term < b.term : a.index < b.index;
}

struct vote_record {
    uint64_t magic, sequence;
    uint64_t node;
    uint64_t file[2];                    /* inode and birth of this file: a copy of it has forgotten what came later */
    uint64_t term, vote;
    uint32_t unused, checksum;
};

struct mark_record {
    uint64_t magic, sequence;
    struct log_position at;
    uint32_t unused, checksum;
};

struct vote_file {                       /* zeroed is closed */
    const struct disk *disk;             /* borrowed */
    int file;
    bool is_open;
    bool is_mark_synced;
    uint64_t stamp;
    struct vote_record vote;
    struct mark_record mark;
};

/* Of node `node`. ERR_NOT_FOUND: there is none, and *why is as it was. ERR_CORRUPT: both pages are damaged; ERR_CONFLICT: another node's, or a
 * copy; `takes_copy`: to be read only, whosever it is. ERR_IO. */
MUST_CHECK int vote_file_open(struct vote_file *file, const struct disk *disk, uint64_t node, bool takes_copy, struct text_builder *why);
/* A new one: term 0, no vote. ERR_IO. */
MUST_CHECK int vote_file_make(struct vote_file *file, const struct disk *disk, uint64_t node, struct text_builder *why);
void vote_file_close(struct vote_file *file);
/* On disk when it returns. ERR_IO. */
MUST_CHECK int vote_file_set(struct vote_file *file, uint64_t term, uint64_t vote, struct text_builder *why);
/* Entries up to `at` will be acknowledged; lower ones change nothing. */
MUST_CHECK int vote_file_raise_mark(struct vote_file *file, struct log_position at, struct text_builder *why);
/* May run beside the others. -errno. */
MUST_CHECK int vote_file_sync_mark(const struct vote_file *file);
