/* Decides when an input can be acknowledged. Its outputs must first be settled by their sinks. The
 * exception is an output on the input's own connection, if the sink orders it before the acknowledgement. If the
 * pipeline has dead letters but saves no outputs, that output must at least have a response
 * (connection.awaits_responses). A crash would otherwise lose the dead letter of a refusal.
 *
 * Inputs are normally acknowledged in arrival order, because out-of-order acknowledgements force the broker to search.
 * While a connection is down, inputs without outputs on that connection may overtake the others.
 *
 * A deferred acknowledgement is a record of 1 + channels_count words. It contains the token and the value that each
 * channel's delivered_mark must reach. */

#include "common/base/mem.h"
#include "worker/runtime/runtime.h"

static uint64_t word_at(const uint8_t *words, size_t index)
{
    uint64_t word;
    memcpy(&word, words + index * sizeof word, sizeof word);
    return word;
}
static size_t record_bytes(const struct instance *instance)
{
    return (1 + (size_t)instance->channels_count) * sizeof(uint64_t);
}

static bool awaits_responses(const struct channel *source, uint32_t sink)
{
    return sink == source->index && source->data->connection->awaits_responses;
}

/* Returns the value that delivered_mark reaches after all current outputs of `sink`. */
static uint64_t published_mark(const struct channel *source, uint32_t sink)
{
    const struct channel_data *data = source->instance->channels[sink].data;
    return awaits_responses(source, sink) ? outbox_end(data->connection->outbox) : data->published;
}

static uint64_t delivered_mark(const struct channel *source, uint32_t sink)
{
    const struct channel_data *data = source->instance->channels[sink].data;
    return awaits_responses(source, sink) ? data->responded : data->settled;
}

static bool is_ordered(const struct channel *source, uint32_t sink)
{
    return sink == source->index && source->class->sink->orders_acks;
}

static bool must_wait_for(const struct channel *source, uint32_t sink)
{
    return !is_ordered(source, sink) || awaits_responses(source, sink);
}

static bool has_unordered_outputs(const struct channel *channel)
{
    const struct instance *instance = channel->instance;
    for (uint32_t i = 0; i < instance->channels_count; i++)
        if (must_wait_for(channel, i) && instance->channels[i].data->published_for == instance->data->cause)
            return true;
    return false;
}
bool instance_is_other_channel_down(const struct instance *instance, const struct channel *channel)
{
    for (uint32_t i = 0; i < instance->channels_count; i++)
        if (&instance->channels[i] != channel && !instance->channels[i].is_retired &&
            instance->channels[i].data->phase != CHANNEL_READY)
            return true;
    return false;
}
/* Defers an acknowledgement. The outputs of a duplicate are unknown, so it waits for all outputs published so far. */
static void channel_defer_ack(struct channel *channel, uint64_t ack, bool is_duplicate)
{
    const struct instance *instance = channel->instance;
    bytes_buffer_append(&channel->data->waiting_acks, &ack, sizeof ack);
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        bool is_needed = must_wait_for(channel, i) &&
                         (is_duplicate || instance->channels[i].data->published_for == instance->data->cause);
        uint64_t needed = is_needed ? published_mark(channel, i) : 0;
        bytes_buffer_append(&channel->data->waiting_acks, &needed, sizeof needed);
    }
}
static bool may_overtake(const struct channel *channel)
{
    return instance_is_other_channel_down(channel->instance, channel);
}
void channel_acknowledge(struct channel *channel, uint64_t ack)
{
    bool may_ack_now = channel->data->waiting_acks.length == 0 || may_overtake(channel);
    if (may_ack_now && !has_unordered_outputs(channel))
        channel->class->source->ack(channel->data->connection, ack);
    else
        channel_defer_ack(channel, ack, false);
}
void channel_acknowledge_duplicate(struct channel *channel, uint64_t ack)
{
    const struct instance *instance = channel->instance;
    bool is_settled = channel->data->waiting_acks.length == 0;
    for (uint32_t i = 0; i < instance->channels_count; i++)
        is_settled &= !must_wait_for(channel, i) || delivered_mark(channel, i) == published_mark(channel, i);
    if (is_settled)
        channel->class->source->ack(channel->data->connection, ack);
    else
        channel_defer_ack(channel, ack, true);
}

static bool is_settled(const struct channel *channel, const uint8_t *record)
{
    for (uint32_t i = 0; i < channel->instance->channels_count; i++)
        if (delivered_mark(channel, i) < word_at(record, 1 + i)) return false;
    return true;
}
static void channel_release_acks(struct channel *channel)
{
    const struct instance *instance = channel->instance;
    size_t length = record_bytes(instance), from = 0, kept = 0;
    bool is_in_order = !instance_is_other_channel_down(instance, channel);
    for (; from < channel->data->waiting_acks.length; from += length) {
        const uint8_t *record = channel->data->waiting_acks.data + from;
        if (is_settled(channel, record)) {
            channel->class->source->ack(channel->data->connection, word_at(record, 0));
            continue;
        }
        if (is_in_order) break;
        memmove(channel->data->waiting_acks.data + kept, record, length);
        kept += length;
    }
    if (from == kept) return;
    memmove(channel->data->waiting_acks.data + kept, channel->data->waiting_acks.data + from,
            channel->data->waiting_acks.length - from);
    channel->data->waiting_acks.length -= from - kept;
    channel->class->sink->flush(channel->data->connection);
}

void instance_release_acks(struct instance *instance)
{
    for (uint32_t i = 0; i < instance->channels_count; i++)
        if (instance->channels[i].data->waiting_acks.length > 0 && instance->channels[i].data->connection != NULL)
            channel_release_acks(&instance->channels[i]);
}

void instance_release_all_acks(struct instance *instance)
{
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        struct channel *channel = &instance->channels[i];
        for (size_t at = 0; channel->data->connection != NULL && at < channel->data->waiting_acks.length;
             at += record_bytes(instance))
            channel->class->source->ack(channel->data->connection, word_at(channel->data->waiting_acks.data + at, 0));
        if (channel->data->connection != NULL && channel->data->waiting_acks.length > 0)
            channel->class->sink->flush(channel->data->connection);
        channel->data->waiting_acks.length = 0;
    }
}

void channel_acks_wait_for(const struct channel *refusing, const struct channel *dead_letters)
{
    const struct instance *instance = refusing->instance;
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        struct bytes_buffer *waiting = &instance->channels[i].data->waiting_acks;
        for (size_t at = 0; !is_ordered(&instance->channels[i], dead_letters->index) && at < waiting->length;
             at += record_bytes(instance)) {
            uint8_t *record = waiting->data + at;
            if (word_at(record, 1 + refusing->index) <= delivered_mark(&instance->channels[i], refusing->index))
                continue;
            memcpy(record + (1 + dead_letters->index) * sizeof(uint64_t), &dead_letters->data->published,
                   sizeof dead_letters->data->published);
        }
    }
}

bool instance_has_waiting_acks(const struct instance *instance)
{
    for (uint32_t i = 0; i < instance->channels_count; i++)
        if (instance->channels[i].data->waiting_acks.length > 0) return true;
    return false;
}

void channel_drop_acks(struct channel *channel)
{
    bytes_buffer_free(&channel->data->waiting_acks);
}
