/* Stores snapshots as `snap-INDEX` files. Each is written to a temporary file, synced and renamed. Two snapshots are
 * kept, along with the log since the older one, so one damaged snapshot causes no data loss. Safe on any thread, with
 * one writer at a time. */
#pragma once

#include <raft.h>

#include "common/base/macros.h"
#include "raft/disk.h"

/* Writes a snapshot durably. Returns 0 or ERR_IO. */
MUST_CHECK int snapshot_files_write(const struct disk *disk, const struct raft_snapshot *snapshot,
                                    struct text_builder *why);
/* Reads the newest valid snapshot, or sets *out to NULL if there is none. Free it with snapshot_files_free.
 * Damaged files are renamed and listed in *problems. Returns 0 or ERR_IO. */
MUST_CHECK int snapshot_files_read(const struct disk *disk, struct raft_snapshot **out, struct text_builder *problems);
/* Verifies all snapshots. Damaged files are renamed and listed in *damage. */
void snapshot_files_check(const struct disk *disk, struct text_builder *damage);
/* Returns a snapshot that owns the configuration and the data. */
struct raft_snapshot *snapshot_files_new(struct raft_snapshot_metadata metadata, struct raft_buffer data);
void snapshot_files_free(struct raft_snapshot *snapshot);
/* Removes all but the newest `keep_count` snapshots. Sets *oldest to the index of the oldest remaining one, or 0.
 * Returns 0 or ERR_IO. */
MUST_CHECK int snapshot_files_prune(const struct disk *disk, unsigned keep_count, uint64_t *oldest,
                                    struct text_builder *why);
