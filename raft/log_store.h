/* What a voter keeps on disk, as one: its votes (vote_file), its log (log_files) and snapshots (snapshot_files); what a start finds, and
 * whether that is all that this node ever acknowledged. Synchronous; who has threads gives `log` to the one that writes. */
#pragma once

#include <raft.h>

#include "raft/log_files.h"
#include "raft/snapshot_files.h"
#include "raft/vote_file.h"

struct log_store {                       /* zeroed is closed */
    const struct disk *disk;             /* borrowed */
    struct vote_file vote;
    struct log_files log;
    struct log_position *runs;           /* where each term begins in the log; the first one may be the entry before it */
    size_t runs_count;
    uint64_t next_index;                 /* of the next entry that is handed over */
    struct log_position last;            /* on disk */
    struct log_position acknowledged;    /* before this start */
    struct text_builder complaint;       /* what was found damaged */
};

enum log_store_use { LOG_STORE_USED, LOG_STORE_NEW /* an empty folder is a beginning, not a loss */, LOG_STORE_TO_READ /* whosever it is */ };
/* ERR_CORRUPT, ERR_CONFLICT, ERR_IO. */
MUST_CHECK int log_store_open(struct log_store *store, const struct disk *disk, uint64_t node, uint64_t seed, enum log_store_use use,
                              struct text_builder *why);
void log_store_close(struct log_store *store);

struct log_loaded {                      /* all of it libraft's from then on */
    raft_term term;
    raft_id vote;
    struct raft_snapshot *snapshot;      /* NULL: none */
    raft_index start_index;
    struct raft_entry *entries;
    size_t entries_count;
};
/* Once, before anything is written. ERR_IO. */
MUST_CHECK int log_store_load(struct log_store *store, struct log_loaded *out, struct text_builder *why);
/* Entries that this node has acknowledged are gone: it must neither vote nor lead until it has them again, because a majority that it
 * was part of may no longer be one. */
static inline bool log_store_is_behind(const struct log_store *store)
{
    return log_position_is_before(store->last, store->acknowledged);
}
/* "the log ends at 2.303, but 2.322 was acknowledged (log-000000000003 is damaged at byte 168)": terms and indexes. */
void log_store_explain(const struct log_store *store, struct text_builder *out);

/* Entry 1 and term 1, on disk when it returns. ERR_EXISTS: the store was used before. ERR_IO. */
MUST_CHECK int log_store_begin(struct log_store *store, const struct raft_configuration *founders, struct text_builder *why);

/* What libraft hands over, counted: the entry before `entries`. */
struct log_position log_store_take(struct log_store *store, const struct raft_entry *entries, unsigned count);
void log_store_truncate(struct log_store *store, uint64_t index);
void log_store_replace(struct log_store *store, struct log_position snapshot);               /* its entries make the whole log */
