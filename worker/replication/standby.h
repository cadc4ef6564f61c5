/* The standby's side of state replication (docs/internals/replication.md). A standby is a feed without connections
 * whose engine processes the same records as the primary's. It buffers its outputs until the primary reports their
 * delivery. After a takeover, it publishes the remaining outputs first. Journal recovery uses the same code.
 *
 * The calling thread must have exclusive access to the feed. */
#pragma once

#include "worker/replication/input_log.h"
#include "worker/replication/replication.h"

struct standby_state;

/* Prepares the feed for the records of a new replication connection or a journal. The first record must be a
 * snapshot, unless its program precedes it. */
void standby_start(struct replication *replication);
/* Marks the feed as a live standby, which writes its own journal and compares its output hash with the
 * primary's. */
void standby_enable_journal(struct replication *replication);
/* Applies a stream of records and buffers those that are incomplete or must wait. Sets *applied to the total number of
 * applied records. On error, *why contains a message. ERR_STALE means that the outputs diverged from the primary's.
 * Must run on the data thread once the journal is enabled. */
MUST_CHECK int standby_apply(struct replication *replication, struct bytes bytes, uint64_t *applied,
                             struct text_builder *why);
bool standby_has_partial_record(const struct replication *replication); /* True if an incomplete record is buffered. */
/* Returns the reason that the standby's state is unusable for a takeover, or NULL. */
const char *standby_unusable_reason(const struct replication *replication);
/* True if the state is usable and came from a primary rather than from a journal. */
bool standby_is_live(const struct replication *replication);
void standby_stop(struct replication *replication); /* Ends the standby role. The journal stays open. */
