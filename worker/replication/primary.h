/* The primary's side of state replication (docs/internals/replication.md). The primary sends a snapshot to a standby on
 * another worker, followed by every input. Once the standby has caught up, the effects of an input are deferred until
 * the standby acknowledges that input. These effects are outputs, input acknowledgements and responses to injections.
 *
 * During a move, the target is a second standby with its own link. Effects then wait for both.
 *
 * Data thread only. */
#pragma once

#include "common/model/run_assignment.h"
#include "worker/replication/replication.h"

enum replication_phase {
    REPLICATION_NONE,
    REPLICATION_WAITING, /* Waiting to reconnect. */
    REPLICATION_CONNECTING,
    REPLICATION_SEEDING, /* Sending the segment files. Records are not sent, because the snapshot will include them. */
    REPLICATION_COPYING, /* The standby is loading the snapshot and the records after it. */
    REPLICATION_JOINING, /* Outputs are deferred, but the standby is not yet eligible for takeover. */
    REPLICATION_IN_SYNC, /* The standby was reported as in sync and may take over at any time. */
    REPLICATION_LOST, /* The standby may have taken over, so outputs stay deferred. */
};

struct standby_config {
    struct run_standby standby; /* Copied. Epoch 0 means that there is no standby. */
    struct run_standby target; /* Copied. Epoch 0 means that no move needs a copy. */
    uint32_t silence_ms;
};

/* Replaces or removes the standby and the target if their epochs differ. Effects stop waiting for the previous ones. */
void primary_configure(struct replication *replication, const struct standby_config *config);
void primary_close(struct replication *replication);
enum replication_phase primary_phase(const struct replication *replication); /* The later phase of the two links. */
uint64_t primary_standby_epoch(const struct replication *replication); /* 0 without a standby. */
uint64_t primary_target_epoch(const struct replication *replication); /* 0 without a target. */
/* Why the assigned standby has not reached sync so far, or NULL if no reason is known. */
const char *primary_sync_problem(const struct replication *replication);
/* Returns the cause of the latest dropout while standbys keep dropping out, and otherwise NULL. Borrowed. */
const char *primary_dropout_cause(const struct replication *replication);
bool primary_has_unsynced_standby(const struct replication *replication); /* See struct fallback. */
bool primary_has_unacked(const struct replication *replication); /* True if an acknowledgement is expected. */
/* True if the primary should wait for its standby, which has applied fewer than `records` or has too much left to read.
 */
bool primary_is_ahead(const struct replication *replication, uint64_t records);

/* True if a standby must acknowledge a record before it is committed. */
static inline bool primary_awaits_standby(const struct replication *replication)
{
    return replication->primary != NULL && primary_phase(replication) >= REPLICATION_JOINING;
}

/* Counts a record and queues it for the standby. Call before the engine processes the record. */
void primary_replicate(struct replication *replication, const struct input_record *record);
/* Queues the hash of the outputs since the previous hash, if there are any. Call between inputs. */
void primary_replicate_hash(struct replication *replication);
void primary_flush(struct replication *replication); /* Sends the queued records. */
/* Calls on_committed with the number of records that are written and that every required standby has acknowledged. */
void primary_report_committed(const struct replication *replication);
/* Queues a record that only requests an acknowledgement. */
void primary_ping(struct replication *replication);

struct dropouts { /* A series of losses of an in-sync standby. Zero-initialize before use. Times are monotonic. */
    uint64_t count, first_ms, last_ms;
};
void dropouts_add(struct dropouts *dropouts, uint64_t now_ms);
/* True if the series is long enough to be reported, and has not paused for three times its mean interval. */
bool dropouts_are_recurring(const struct dropouts *dropouts, uint64_t now_ms);
