/* The primary's side of state replication (docs/internals/adr/0013). The primary sends a snapshot to a standby on
 * another worker, followed by every input. Once the standby has caught up, the effects of an input are deferred until
 * the standby acknowledges that input. These effects are outputs, input acknowledgements and responses to injections.
 *
 * Data thread only. */
#pragma once

#include "worker/replication/input_log.h"
#include "worker/runtime/instance.h"

struct standby_config {
    struct run_standby standby; /* Copied. Epoch 0 means that there is no standby. */
    uint32_t silence_ms;
    bool is_unconfirmed; /* The worker dropped the standby without a coordinator's approval. */
};
/* Sets or removes the standby. Repeating the call with the same epoch has no effect. */
void instance_set_standby(struct instance *instance, const struct standby_config *config);
void primary_on_fence_clear(struct instance *instance); /* Callback from fence.c. */
void primary_on_fenced(struct instance *instance);
/* Stops replication and passes the deferred outputs to channel_on_undelivered. */
void primary_close(struct instance *instance);

/* ---- Data path. Except for primary_is_deferring, primary_has_unacked and primary_on_connected, these functions
 * require instance->primary. ---- */
/* Queues a record for the standby. Call before the engine processes the record. */
void primary_replicate(struct instance *instance, const struct input_record *record);
void primary_replicate_hash(struct instance *instance); /* Queues the output hash if it changed. Call between inputs. */
/* Sends the queued records immediately if an output depends on them, and otherwise within a few milliseconds. */
void primary_flush(struct instance *instance);
bool primary_is_deferring(const struct instance *instance);
bool primary_has_unacked(const struct instance *instance); /* True if the standby has not acknowledged all records. */
bool primary_has_capacity(const struct instance *instance);
void primary_defer_output(const struct channel *channel, const struct connection_publication *publication);
void primary_defer_release(const struct channel *channel, uint64_t number);
void primary_defer_ack(struct channel *channel, uint64_t ack, bool is_duplicate);
/* Posts `response` to the control loop after the standby has acknowledged the current records. */
void primary_defer_response(struct instance *instance, struct thread_task *response);
/* Call whenever a channel connects, even without a standby. The new connection may have taken the session from a
 * standby that already took over. The channel is therefore muted until the standby responds again. */
void primary_on_connected(struct channel *channel);
/* Calls `fn` for each deferred output of the channel, oldest first. */
void primary_each_deferred(const struct channel *channel,
                           void (*fn)(void *arg, const struct connection_publication *publication), void *arg);
