/* Snapshots on disk: `snap-INDEX`, written aside, synced, renamed. Two are kept, and the log back to the older one: so a damaged one costs
 * nothing. Any thread, one call at a time for writing. */
#pragma once

#include <raft.h>

#include "common/base/macros.h"
#include "raft/disk.h"

/* On disk when it returns. ERR_IO. */
MUST_CHECK int snapshot_files_write(const struct disk *disk, const struct raft_snapshot *snapshot, struct text_builder *why);
/* The newest sound one, as libraft wants it, its one buffer included; NULL: there is none. What is damaged is named in *complaint and set
 * aside. ERR_IO. */
MUST_CHECK int snapshot_files_read(const struct disk *disk, struct raft_snapshot **out, struct text_builder *complaint);
/* Reads all of them once more: the same for each that is damaged. */
void snapshot_files_check(const struct disk *disk, struct text_builder *damage);
void snapshot_files_free(struct raft_snapshot *snapshot);
/* Removes all but the newest `kept`; *oldest is the index of the oldest that stays, 0 if there is none. ERR_IO. */
MUST_CHECK int snapshot_files_prune(const struct disk *disk, unsigned kept, uint64_t *oldest, struct text_builder *why);
