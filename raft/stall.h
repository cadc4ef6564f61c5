/* Detects a disk that stops completing the writes of the log (docs/internals/stalled-nodes.md).
 *
 * A disk is judged against the other nodes, and not by a fixed limit. A write is overdue only if the others have
 * committed its entries without it. A single node, or a cluster whose disks are all slow, is therefore not overdue.
 *
 * The functions are pure. All times are monotonic milliseconds. A zeroed struct is a healthy disk. */
#pragma once

#include <stdbool.h>
#include <stdint.h>

#define STALL_MS 5000u /* A write is overdue after this time plus twice the cluster's commit time. */
#define STALL_REPORT_MS 30000u /* A write that takes this long is reported, even if it is not overdue. */

enum stall_phase {
    STALL_NONE,
    STALL_OVERDUE, /* Lasts until the overdue write completes. */
    STALL_RECOVERING, /* Lasts until a write completes in time, or for STALL_MS without a write. */
};

struct stall {
    enum stall_phase phase;
    bool is_withdrawn; /* The node must neither send nor handle Raft messages. */
    uint64_t commit_index; /* The highest commit index that this node has reached or received. */
    uint64_t timed_index; /* The entry whose commit is being timed, or 0. */
    uint64_t timed_since_ms;
    uint64_t commit_ms; /* The duration of the last timed commit, or of the pending one if that is longer. */
    uint64_t writing_ms; /* The time that the current write has taken. */
    uint64_t behind_ms; /* The part of writing_ms during which committed entries were not stored. */
    uint64_t written_at_ms, updated_at_ms;
};

struct stall_sample {
    uint64_t last_index, stored_index;
    bool is_writing;
    bool can_others_commit; /* The other reachable voters form a majority. */
};

void stall_record_commit(struct stall *stall, uint64_t commit_index);
void stall_record_write(struct stall *stall, uint64_t now_ms); /* Call when a write completes. */
/* Call after each event, and at least once a second. */
void stall_update(struct stall *stall, struct stall_sample sample, uint64_t now_ms);
/* True if the disk needs the owner's attention. */
bool stall_should_report(const struct stall *stall);
