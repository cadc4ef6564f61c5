/* The data path from source connections to the engine. acks.c decides when an input is acknowledged. Once
 * buffers have grown, this code makes no allocation, lock or system call per event. */
#include "common/base/clock.h"
#include "worker/runtime/runtime.h"

void channel_on_message(void *self, const struct connection_message *message)
{
    struct channel *channel = self;
    struct instance *instance = channel->instance;
    /* Read the clock once per batch, because that costs as much as evaluating a filter. */
    if (message->received_ns != channel->data->received_ns || channel->data->listening.observed == PIPELINE_QUIET) {
        channel->data->received_ns = message->received_ns;
        channel->data->received_wall_ms = listening_on_input(channel);
    }
    /* A closing source delivers its last inputs without waiting for the next slice. A queued input need not wait for
     * an acknowledged one, which may be the cause of a quarantine. */
    bool is_closing = instance_is_closing(instance), is_queued = instance_is_behind(instance);
    if (is_closing && (!is_queued || instance->data->suspended.needs_ack)) instance_finish_input(instance);
    instance->data->cause = ++instance->data->consumed;
    channel->data->consumed++;
    bool is_new = channel_process(channel, message, channel->data->received_wall_ms);
    if (is_new && !message->is_durable) health_on_volatile_input(channel, message->topic);
    if (is_new && instance->processing_seconds != NULL)
        metric_observe(instance->processing_seconds, (double)(clock_monotonic_ns() - message->received_ns) / 1e9);
    if (instance->data->has_dead_letters) instance_send_dead_letters(instance);
    if (LIKELY(instance->data->suspended.channel == NULL) || is_queued) {
        channel_ack_when_safe(channel, message->ack, !is_new);
        return;
    }
    instance->data->suspended.needs_ack = true;
    if (is_closing) instance_finish_input(instance);
}
void channel_on_lookahead(void *self, struct bytes payload)
{
    const struct channel *channel = self;
    pipeline_prefetch(channel->instance->pipeline, payload);
}
void channel_on_acks_confirmed(void *self, uint64_t unconfirmed_count)
{
    struct channel *channel = self;
    channel->class->source->progress->trim(channel->data->progress, unconfirmed_count);
    replication_append(channel->instance->replication, &(struct input_record){.kind = INPUT_ACKS_CONFIRMED,
                                                                              .channel = (uint16_t)channel->index,
                                                                              .number = unconfirmed_count});
    replication_flush(channel->instance->replication);
}

void channel_on_progress(void *self, struct bytes saved)
{
    const struct channel *channel = self;
    bool is_valid = channel->class->source->progress->load(channel->data->progress, saved);
    INVARIANT(is_valid);
    replication_append(
        channel->instance->replication,
        &(struct input_record){.kind = INPUT_PROGRESS, .channel = (uint16_t)channel->index, .payload = saved});
}
