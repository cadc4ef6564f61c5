/* The standby's side of state replication (docs/adr/0013). A standby is an instance without connections whose engine
 * processes the same records as the primary's. It buffers its outputs until the primary reports their delivery. After a
 * takeover, it publishes the remaining outputs first. Journal recovery uses the same code.
 *
 * The calling thread must have exclusive access to the instance. */
#pragma once

#include "worker/host/input_log.h"
#include "worker/host/instance.h"

struct following;

/* Appends the records that initialize a standby or journal: the instance's state and its undelivered outputs. */
void following_begin(const struct instance *instance, struct bytes_buffer *out);
/* Prepares the instance for the records of a new replication connection or a journal. The first record must be a
 * snapshot. */
void instance_start_following(struct instance *instance);
/* Marks the instance as a live standby, which writes its own journal and compares its output hash with the
 * primary's. */
void following_keep_journal(struct instance *instance);
/* Applies a stream of records and buffers an incomplete last record. Sets *applied to the total number of applied
 * records. On error, *why contains a message. ERR_STALE means that the outputs diverged from the primary's. Must run on
 * the data thread once the journal is enabled. */
MUST_CHECK int instance_follow(struct instance *instance, struct bytes bytes, uint64_t *known, struct text_builder *why);
bool following_is_in_record(const struct instance *instance); /* True if an incomplete record is buffered. */
/* Returns the reason that the standby's state is unusable for a takeover, or NULL. */
const char *following_lack(const struct instance *instance);
void following_keep_output(const struct lane *lane, const struct connection_publication *publication);
/* Returns the channel's buffered outputs in the format of pending_output_read. */
struct bytes following_kept(const struct instance *instance, uint32_t lane);
/* Returns the replicated value of connection.unreleased_from, or 0 if it is unknown. */
uint64_t following_unreleased_from(const struct instance *instance, uint32_t lane);
/* Completes a takeover by publishing the buffered outputs. The channels must be open. */
void instance_stop_following(struct instance *instance);
void following_free(struct following *following, uint32_t lanes_count);
