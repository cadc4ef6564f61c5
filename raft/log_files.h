/* The log on disk: files `log-N` of 8 MiB of zeros that are made ahead of need, so that a batch of entries is one overwrite and one flush.
 * A file begins with a header; then come records, each with its index. A record with an index that was there before replaces that entry and
 * all behind it, so truncating writes nothing. After a start nothing is written behind what was found: a new file begins.
 *
 * What a reader can tell: checksums start from a random number of the file, so no payload and no former use of the disk looks like a record.
 * A write that was cut off is the last thing in a log; whatever carries a batch number two higher was written after that had been synced,
 * and proves that there is damage and not just an end.
 *
 * One thread at a time, but for log_files_make_spare. */
#pragma once

#include <raft.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#include "common/base/bytes.h"
#include "common/base/rng.h"
#include "raft/vote_file.h"

#define LOG_FILE_BYTES (8u << 20)

struct log_segment {
    uint64_t number;                     /* of its name */
    struct log_position before;          /* the entry before its first */
};

struct log_files {                       /* zeroed, then log_files_init */
    const struct disk *disk;             /* borrowed */
    uint64_t node;
    uint64_t size;                       /* of a file that is made ahead; LOG_FILE_BYTES, but for tests */
    struct log_segment *segments;        /* oldest first; the last one is written to, if `file` is open */
    size_t segments_count;
    int file;                            /* -1: the next batch begins a new one */
    uint64_t file_bytes, offset;
    struct rng rng;
    uint32_t seed;                       /* of its checksums */
    uint32_t batch;
    uint64_t sequence;                   /* of the next header */
    _Atomic uint64_t next_number;        /* of the next name; whoever makes a file takes one */
    bool is_reset_due;                   /* nothing that is on disk leads up to the next entry */
    struct bytes_buffer out;             /* records of the batch */
    struct log_position out_before;      /* the entry before its first */
    int spare;                           /* -1: none */
    uint64_t spare_number;
};

struct log_content {                     /* what was read; all with raft_malloc, as libraft takes it */
    struct log_position before;          /* the entry before the first */
    struct raft_entry *entries;
    size_t count, capacity;
};

void log_files_init(struct log_files *files, const struct disk *disk, uint64_t node, uint64_t seed);
void log_files_free(struct log_files *files);

/* Before anything is written. `snapshot`: what the log up to there was is known without it. Damage is no error: *out ends where it begins,
 * *complaint gets what is wrong with which file, and *proven is raised to what must have been there. ERR_IO with a sentence in *complaint. */
MUST_CHECK int log_files_read(struct log_files *files, uint64_t snapshot_index, struct log_content *out, struct log_position *proven,
                              struct text_builder *complaint);
/* Where entries are missing and no damage was seen, because a file was cut, zeroed or deleted: names the first file that was read, or the last. */
void log_files_say_missing(const struct log_files *files, bool is_in_front, struct text_builder *complaint);
struct log_position log_content_at(const struct log_content *content, uint64_t index);       /* term 0: not in it */
void log_content_cut(struct log_content *content, uint64_t from_index);

/* Adds entries to the batch, which is written by the next flush. `before`: the entry before them. */
void log_files_add(struct log_files *files, struct log_position before, const struct raft_entry *entries, unsigned count);
MUST_CHECK int log_files_flush(struct log_files *files, struct text_builder *why);           /* ERR_IO */
/* A snapshot up to `at` has replaced everything. ERR_IO. */
MUST_CHECK int log_files_reset(struct log_files *files, struct log_position at, struct text_builder *why);
/* Removes the files that only have entries up to `index`. ERR_IO. */
MUST_CHECK int log_files_drop(struct log_files *files, uint64_t index, struct text_builder *why);
/* The closed file with the lowest number above this one; 0: there is none. */
uint64_t log_files_next_closed(const struct log_files *files, uint64_t number);
/* Reads a closed file once more. *damage gets a sentence if it is not what was written, none if it is gone. Any thread. */
void log_files_check(const struct disk *disk, uint64_t node, uint64_t number, struct text_builder *damage);
/* An empty file on disk, with the number of log_files.next_number++: its handle, or ERR_IO. Any thread. */
MUST_CHECK int log_files_make_spare(const struct disk *disk, uint64_t number, uint64_t bytes, struct text_builder *why);
