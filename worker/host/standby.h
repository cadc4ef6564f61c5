/* The primary's side of state replication (docs/adr/0013). The primary sends a snapshot to a standby on another worker,
 * followed by every input. Once the standby has caught up, the effects of an input are deferred until the standby
 * acknowledges that input. These effects are outputs, input acknowledgements and responses to injections.
 *
 * Data thread only. */
#pragma once

#include "worker/host/input_log.h"
#include "worker/host/instance.h"

struct standby_order {
    struct run_standby standby; /* Copied. Epoch 0 means that there is no standby. */
    uint32_t silence_ms;
    bool is_unasked; /* The worker dropped the standby without a coordinator's approval. */
};
/* Sets or removes the standby. Repeating the call with the same epoch has no effect. */
void instance_set_standby(struct instance *instance, const struct standby_order *order);
void standby_on_fence_clear(struct instance *instance); /* Callback from fence.c. */
void standby_on_fenced(struct instance *instance);
/* Stops replication and passes the deferred outputs to channel_on_undelivered. */
void standby_close(struct instance *instance);

/* ---- Data path. Except for primary_is_deferring, primary_has_unacked and primary_on_connected, these functions
 * require instance->primary. ---- */
/* Queues a record for the standby. Call before the engine processes the record. */
void standby_tell(struct instance *instance, const struct input_record *record);
void standby_tell_hash(struct instance *instance); /* Queues the output hash if it changed. Call between inputs. */
/* Sends the queued records immediately if an output depends on them, and otherwise within a few milliseconds. */
void standby_flush(struct instance *instance);
bool standby_is_holding(const struct instance *instance);
bool standby_is_behind(const struct instance *instance); /* True if the standby has not acknowledged all records. */
bool standby_has_room(const struct instance *instance);
void standby_hold_output(const struct lane *lane, const struct connection_publication *publication);
void standby_hold_release(const struct lane *lane, uint64_t number);
void standby_hold_ack(struct lane *lane, uint64_t ack, bool is_again);
/* Posts `response` to the control loop after the standby has acknowledged the current records. */
void standby_hold_answer(struct instance *instance, struct thread_task *answer);
/* Call whenever a channel connects, even without a standby. The new connection may have taken the session from a
 * standby that already took over. The channel is therefore muted until the standby responds again. */
void standby_ask_first(struct lane *lane);
/* Calls `fn` for each deferred output of the channel, oldest first. */
void standby_each_held(const struct lane *lane, void (*fn)(void *arg, const struct connection_publication *publication), void *arg);
