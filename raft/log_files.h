/* Stores log entries in segment files named `log-N`. Segments are preallocated with 4 MiB of zeros, so a batch of
 * entries needs one write and one sync.
 *
 * A segment contains a header followed by records, each with its log index. A record that repeats an index replaces
 * that entry and all later ones, so truncation needs no write. After a restart, writing always continues in a new
 * segment.
 *
 * Checksums use a random seed per segment, so payloads and stale disk contents cannot be mistaken for records. A torn
 * write can only occur at the end of the log. If an unreadable record is followed by a batch at least two higher than
 * the last readable one, the record had been synced and the segment is damaged.
 *
 * Use from one thread at a time unless noted otherwise. */
#pragma once

#include <raft.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#include "common/base/bytes.h"
#include "common/base/rng.h"
#include "raft/vote_file.h"

#define LOG_FILE_BYTES (4u << 20)

struct log_segment {
    uint64_t number; /* The N in the file name. */
    struct entry_position before; /* Position of the entry that precedes the segment. */
};

struct log_files { /* Initialize with log_files_init. */
    const struct disk *disk; /* borrowed */
    uint64_t node;
    uint64_t size; /* Size of a preallocated segment in bytes. LOG_FILE_BYTES except in tests. */
    struct log_segment *segments; /* Oldest first. The last segment is the active one if `file` is open. */
    size_t segments_count;
    int file; /* Handle of the active segment, or -1 if the next batch starts a new segment. */
    uint64_t file_bytes, offset;
    struct rng rng;
    uint32_t seed; /* Checksum seed of the active segment. */
    uint32_t batch;
    uint64_t sequence; /* Sequence number for the next segment header. */
    _Atomic uint64_t next_number; /* Number for the next file name. Incremented from several threads. */
    bool is_reset_due; /* The next entry does not continue the log on disk, so older segments must be ignored. */
    struct bytes_buffer out; /* Records of the pending batch. */
    struct entry_position out_before; /* Position of the entry that precedes the pending batch. */
    int spare; /* Handle of the next preallocated segment, or -1. */
    uint64_t spare_number;
};

struct log_content { /* Consecutive entries in memory. Owns their payloads. A zeroed struct is empty. */
    struct entry_position before; /* Position that precedes entries[0]. */
    struct raft_entry *entries;
    size_t count, capacity;
};

void log_files_init(struct log_files *files, const struct disk *disk, uint64_t node, uint64_t seed);
void log_files_free(struct log_files *files);

/* Reads the log. Call before any write. Entries up to `snapshot_index` may be missing.
 *
 * Damage is not an error. In that case *out ends before the damage, *problems describes the affected files, and
 * *known_written is raised to the last position known to have been written. Returns 0, or ERR_IO with a message in
 * *problems. */
MUST_CHECK int log_files_read(struct log_files *files, uint64_t snapshot_index, struct log_content *out,
                              struct entry_position *known_written, struct text_builder *problems);
/* Reports that entries are missing before the first segment (`is_at_start`) or after the last one. Use this when there
 * is no visible damage because a file was truncated, zeroed or deleted. */
void log_files_report_missing(const struct log_files *files, bool is_at_start, struct text_builder *problems);
/* Visits every record with a valid checksum in no particular order, even after damage. Corrects a payload
 * with one damaged byte, but not its file. The entry is borrowed. Skips unreadable files. */
void log_files_scan(const struct disk *disk, void (*visit)(void *arg, uint64_t index, const struct raft_entry *entry),
                    void *arg);
/* Returns the position of the entry at `index`. The term is 0 if the index is out of range. */
struct entry_position log_content_at(const struct log_content *content, uint64_t index);
void log_content_add(struct log_content *content, raft_term term, enum raft_entry_type type, struct bytes payload);
void log_content_truncate(struct log_content *content, uint64_t from_index);
void log_content_drop(struct log_content *content, uint64_t index); /* Removes the entries up to `index`. */
void log_content_free(struct log_content *content);

/* Adds entries to the batch that the next flush writes. `before` is the position that precedes them. */
void log_files_add(struct log_files *files, struct entry_position before, const struct raft_entry *entries,
                   unsigned count);
/* Writes and syncs the pending batch. Returns 0 or ERR_IO. */
MUST_CHECK int log_files_flush(struct log_files *files, struct text_builder *why);
/* Starts an empty log after a snapshot that ends at `at`. Returns 0 or ERR_IO. */
MUST_CHECK int log_files_reset(struct log_files *files, struct entry_position at, struct text_builder *why);
/* Removes segments that contain no entries after `index`. Returns 0 or ERR_IO. */
MUST_CHECK int log_files_drop(struct log_files *files, uint64_t index, struct text_builder *why);
/* Returns the lowest number of a closed segment above `number`, or 0 if there is none. */
uint64_t log_files_next_closed(const struct log_files *files, uint64_t number);
/* Verifies a closed segment and describes any damage in *damage. A deleted segment is ignored. Safe on any thread. */
void log_files_check(const struct disk *disk, uint64_t node, uint64_t number, struct text_builder *damage);
/* Preallocates a segment. Take `number` from log_files.next_number++. Returns the file handle or ERR_IO. Safe on any
 * thread. */
MUST_CHECK int log_files_make_spare(const struct disk *disk, uint64_t number, uint64_t bytes, struct text_builder *why);
