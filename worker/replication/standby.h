/* The standby's side of state replication (docs/internals/adr/0013). A standby is an instance without connections whose
 * engine processes the same records as the primary's. It buffers its outputs until the primary reports their delivery.
 * After a takeover, it publishes the remaining outputs first. Journal recovery uses the same code.
 *
 * The calling thread must have exclusive access to the instance. */
#pragma once

#include "worker/replication/input_log.h"
#include "worker/runtime/instance.h"

struct standby_state;

/* Appends the records that initialize a standby or journal: the instance's state and its undelivered outputs. */
void instance_write_snapshot(const struct instance *instance, struct bytes_buffer *out);
/* Prepares the instance for the records of a new replication connection or a journal. The first record must be a
 * snapshot. */
void standby_start(struct instance *instance);
/* Marks the instance as a live standby, which writes its own journal and compares its output hash with the
 * primary's. */
void standby_enable_journal(struct instance *instance);
/* Applies a stream of records and buffers an incomplete last record. Sets *applied to the total number of applied
 * records. On error, *why contains a message. ERR_STALE means that the outputs diverged from the primary's. Must run on
 * the data thread once the journal is enabled. */
MUST_CHECK int standby_apply(struct instance *instance, struct bytes bytes, uint64_t *applied,
                             struct text_builder *why);
bool standby_has_partial_record(const struct instance *instance); /* True if an incomplete record is buffered. */
/* Returns the reason that the standby's state is unusable for a takeover, or NULL. */
const char *standby_unusable_reason(const struct instance *instance);
void standby_buffer_output(const struct channel *channel, const struct connection_publication *publication);
/* Returns the channel's buffered outputs in the format of pending_output_read. */
struct bytes standby_buffered_outputs(const struct instance *instance, uint32_t channel);
/* Returns the replicated value of connection.unreleased_from, or 0 if it is unknown. */
uint64_t standby_unreleased_from(const struct instance *instance, uint32_t channel);
/* Completes a takeover by publishing the buffered outputs. The channels must be open. */
void standby_promote(struct instance *instance);
void standby_free(struct standby_state *standby, uint32_t channels_count);
