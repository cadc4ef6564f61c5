/* The copies of one instance's state: its standby and its journal. Both consume the input log (input_log.h). This
 * folder reaches the instance only through struct replication_events. */
#pragma once

#include "common/base/err.h"
#include "common/base/metrics.h"
#include "worker/buffer/buffer.h"
#include "worker/connectors/api/data_thread.h"
#include "worker/replication/input_log.h"

struct tls_files;

enum replication_status {
    PRIMARY_IN_SYNC, /* The standby has caught up and may take over. */
    PRIMARY_ACKED, /* The standby acknowledged records. */
    PRIMARY_RETRYING, /* The link failed before the standby was in sync. */
    PRIMARY_LOST, /* The link to an in-sync standby failed. */
    TARGET_IN_SYNC, /* The target of a move has caught up and may take over. */
    TARGET_LOST, /* The link to the target failed while it was in sync, or too often before. */
    STANDBY_STARTED, /* A new log begins. Discard the outputs of the previous one. */
    STANDBY_DISK_FAILED, /* The snapshot or the journal could not be written. */
    STANDBY_BUFFER_FULL, /* The backlog fits neither on the disk nor in memory. */
    STANDBY_BATCH_END, /* All received records were applied. */
};

struct replication_events {
    /* Appends the records that start a log. May run on the thread pool or in a forked child. */
    void (*write_snapshot)(void *self, struct bytes_buffer *out);
    size_t (*state_bytes)(void *self); /* Estimates the size of a snapshot. */
    const char *(*busy_reason)(void *self); /* The reason that a standby cannot be initialized now, or NULL. */
    int (*apply)(void *self, const struct input_record *record, struct text_builder *why);
    /* The effects of the first `count` records may leave. `count` is UINT64_MAX if no standby is required any more. */
    void (*on_replicated)(void *self, uint64_t count);
    void (*on_status)(void *self, enum replication_status status);
};

struct state_series { /* Metrics of a stateful pipeline. The pointers are NULL if metrics are disabled. */
    struct metric *ack_seconds, *log_bytes, *diverged, *outputs_repeated;
};

struct replication {
    /* Constant once the instance is attached to a thread. All pointers are borrowed. */
    const struct replication_events *events;
    void *self;
    const char *pipeline_id, *label;
    uint64_t epoch;
    bool is_stateful;
    const char *state_dir; /* Directory of the journal, or NULL. */
    bool is_state_synced; /* Sync the journal after every write. */
    const struct tls_files *peers; /* TLS files for connections to other workers, or NULL. */
    struct data_thread *thread;
    struct state_series series;

    _Atomic int journal_errno; /* Why the journal cannot be written, or 0. Any thread may read it. */

    /* Owned by the thread that runs the engine. */
    struct state_copy copy;
    struct buffer buffer; /* The segments of the runtime's queues. Snapshots refer to its files. */
    struct primary *primary; /* NULL until a standby is first assigned. */
    struct primary *target; /* The link to the target of a move. NULL until a target is first assigned. */
    uint64_t records; /* The number of records replicated so far. Each link numbers them from its own snapshot. */
    struct standby_state *standby; /* Non-NULL while the instance is a standby or replays a journal. */
    struct journal *journal; /* NULL if the state is not stored on disk. */
    uint64_t outputs_hash; /* Hash of all outputs since the last INPUT_HASH or the snapshot. */
    /* The state comes from a standby of release 0.2.0 that never ran. A primary of that release could continue without
     * its standby before the coordinators recorded it, so the state may lack inputs. Included in snapshots. */
    bool is_unverified;
};

static inline void replication_write_snapshot(const struct replication *replication, struct bytes_buffer *out)
{
    replication->events->write_snapshot(replication->self, out);
}

static inline size_t replication_state_bytes(const struct replication *replication)
{
    return replication->events->state_bytes(replication->self);
}

static inline void replication_notify(const struct replication *replication, enum replication_status status)
{
    replication->events->on_status(replication->self, status);
}

/* True if inputs must be passed to replication_append. A standby journals the received records directly instead. */
static inline bool replication_is_logging(const struct replication *replication)
{
    return replication->standby == NULL && (replication->primary != NULL || replication->journal != NULL);
}

/* Passes a record to the standby and the journal, if present. Call before the engine processes the record. */
void replication_append(struct replication *replication, const struct input_record *record);
void replication_flush(struct replication *replication);
/* Gives the state's version this instance's epoch. */
void replication_claim_state(struct replication *replication);
void replication_free(struct replication *replication); /* Call after primary_close. */
