/* A node's persistent Raft state: the vote file, the log segments and the snapshots. This module loads them at startup
 * and detects the loss of acknowledged entries.
 *
 * All calls are synchronous and not thread-safe, but the caller may lend the `log` field to a writer thread. Functions
 * that fail append a message to *why. */
#pragma once

#include <raft.h>

#include "raft/log_files.h"
#include "raft/snapshot_files.h"
#include "raft/vote_file.h"

struct log_store { /* A zeroed struct is closed. */
    const struct disk *disk; /* borrowed */
    struct vote_file vote;
    struct log_files log;
    struct entry_position last; /* Last entry on disk when the log was loaded. */
    struct entry_position acknowledged; /* Last entry acknowledged before this process started. */
    struct text_builder problems; /* Damage found while loading. */
};

enum log_store_mode {
    LOG_STORE_USED,
    LOG_STORE_NEW /* the directory may be empty */,
    LOG_STORE_READ_ONLY /* read the store of any node, even without a usable vote file */
};
/* Opens or creates the vote file. Returns 0, ERR_CORRUPT, ERR_CONFLICT or ERR_IO. */
MUST_CHECK int log_store_open(struct log_store *store, const struct disk *disk, uint64_t node, uint64_t seed,
                              enum log_store_mode mode, struct text_builder *why);
void log_store_close(struct log_store *store);

struct log_loaded { /* Result of log_store_load. The caller owns the snapshot and the log. */
    raft_term term;
    raft_id vote;
    struct raft_snapshot *snapshot; /* NULL if there is no snapshot. */
    struct log_content log; /* It reaches at least the end of the snapshot. */
};
/* Loads the snapshot and the log. Call once, before any write. Returns 0 or ERR_IO. */
MUST_CHECK int log_store_load(struct log_store *store, struct log_loaded *out, struct text_builder *why);
/* True if entries that this node acknowledged are missing. They may no longer be stored on a majority, so the node must
 * not vote or lead until it has received them again. */
static inline bool log_store_has_lost_entries(const struct log_store *store)
{
    return log_position_is_before(store->last, store->acknowledged);
}
/* Describes the lost entries, with positions written as TERM.INDEX. For example: "the log ends at 2.303, but 2.322 was
 * acknowledged (log-000000000003 is damaged at byte 168)". */
void log_store_explain(const struct log_store *store, struct text_builder *out);

/* Durably writes the initial configuration as entry 1 of term 1. Returns 0, ERR_IO, or ERR_EXISTS if the store was
 * already used. */
MUST_CHECK int log_store_bootstrap(struct log_store *store, const struct raft_configuration *initial_members,
                                   struct text_builder *why);
