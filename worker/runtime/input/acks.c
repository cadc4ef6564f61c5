/* Decides when a committed input can be acknowledged. A pipeline with queues does that at once. The outputs of any
 * other pipeline must first be settled by their sinks. The exception is an output on the input's own connection, if the
 * sink orders it before the acknowledgement. If the pipeline has dead letters but saves no outputs, that output must at
 * least have a response (connection.awaits_responses). A crash would otherwise lose the dead letter of a refusal.
 *
 * Inputs are acknowledged in arrival order. Otherwise a broker would eventually reuse the id of a waiting input,
 * and the acknowledgement of the newer input would delete the older one. A sink that confirms nothing therefore stalls
 * the source once its window is full.
 *
 * A deferred acknowledgement is a record of 1 + channels_count words. It contains the token and the value that each
 * channel's delivered_mark must reach. */

#include "worker/runtime/input/acks.h"

#include "common/base/mem.h"
#include "worker/connectors/api/outbox.h"
#include "worker/runtime/runner.h"
#include "worker/runtime/runner_data.h"
#include "worker/runtime/sessions/channel.h"

static uint64_t word_at(const uint8_t *words, size_t index)
{
    uint64_t word;
    memcpy(&word, words + index * sizeof word, sizeof word);
    return word;
}
static size_t record_bytes(const struct runner *runner)
{
    return (1 + (size_t)runner->channels_count) * sizeof(uint64_t);
}

static bool awaits_responses(const struct channel *source, uint32_t sink)
{
    return sink == source->index && source->data->connection->awaits_responses;
}

/* Returns the value that delivered_mark reaches after all current outputs of `sink`. */
static uint64_t published_mark(const struct channel *source, uint32_t sink)
{
    const struct channel_data *data = source->runner->channels[sink]->data;
    if (!awaits_responses(source, sink)) return data->published;
    const struct outbox *outbox = data->connection->outbox;
    return outbox->kept_end != 0 ? outbox->kept_end : outbox_end(outbox);
}

static uint64_t delivered_mark(const struct channel *source, uint32_t sink)
{
    const struct channel_data *data = source->runner->channels[sink]->data;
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
    const struct runner *runner = channel->runner;
    for (uint32_t i = 0; i < runner->channels_count; i++)
        if (must_wait_for(channel, i) && runner->channels[i]->data->published_for == runner->data->cause) return true;
    return false;
}
/* Defers an acknowledgement until the input's outputs are delivered, or with `awaits_all` every output so far. */
static void channel_defer_ack(struct channel *channel, uint64_t ack, bool awaits_all)
{
    const struct runner *runner = channel->runner;
    struct bytes_buffer *waiting = &channel->data->waiting_acks;
    /* No window limits the inputs that need no acknowledgement, so consecutive ones share a record. */
    if (ack == ACK_NONE && waiting->length > 0 &&
        word_at(waiting->data + waiting->length - record_bytes(runner), 0) == ACK_NONE) {
        waiting->length -= record_bytes(runner);
        awaits_all = true;
    }
    bytes_buffer_append(waiting, &ack, sizeof ack);
    for (uint32_t i = 0; i < runner->channels_count; i++) {
        bool is_needed = must_wait_for(channel, i) &&
                         (awaits_all || runner->channels[i]->data->published_for == runner->data->cause);
        uint64_t needed = is_needed ? published_mark(channel, i) : 0;
        bytes_buffer_append(waiting, &needed, sizeof needed);
    }
}
void channel_acknowledge(struct channel *channel, uint64_t ack)
{
    if (channel->runner->has_feed || (channel->data->waiting_acks.length == 0 && !has_unordered_outputs(channel)))
        channel->class->source->ack(channel->data->connection, ack);
    else
        channel_defer_ack(channel, ack, false);
}
/* The outputs of a duplicate are unknown, so it waits for all outputs published so far. */
void channel_acknowledge_duplicate(struct channel *channel, uint64_t ack)
{
    const struct runner *runner = channel->runner;
    bool is_settled = channel->data->waiting_acks.length == 0;
    for (uint32_t i = 0; i < runner->channels_count; i++)
        is_settled &= !must_wait_for(channel, i) || delivered_mark(channel, i) >= published_mark(channel, i);
    if (is_settled || runner->has_feed)
        channel->class->source->ack(channel->data->connection, ack);
    else
        channel_defer_ack(channel, ack, true);
}

static bool is_settled(const struct channel *channel, const uint8_t *record)
{
    for (uint32_t i = 0; i < channel->runner->channels_count; i++)
        if (delivered_mark(channel, i) < word_at(record, 1 + i)) return false;
    return true;
}
static void channel_release_acks(struct channel *channel)
{
    struct bytes_buffer *waiting = &channel->data->waiting_acks;
    size_t done = 0;
    for (; done < waiting->length && is_settled(channel, waiting->data + done); done += record_bytes(channel->runner))
        channel->class->source->ack(channel->data->connection, word_at(waiting->data + done, 0));
    if (done == 0) return;
    bytes_buffer_consume(waiting, done);
    channel->class->sink->flush(channel->data->connection);
}

void runner_release_acks(struct runner *runner)
{
    for (uint32_t i = 0; i < runner->channels_count; i++)
        if (runner->channels[i]->data->waiting_acks.length > 0 && runner->channels[i]->data->connection != NULL)
            channel_release_acks(runner->channels[i]);
}

void channel_acks_wait_for(const struct channel *refusing, const struct channel *dead_letters)
{
    const struct runner *runner = refusing->runner;
    for (uint32_t i = 0; i < runner->channels_count; i++) {
        struct bytes_buffer *waiting = &runner->channels[i]->data->waiting_acks;
        for (size_t at = 0; !is_ordered(runner->channels[i], dead_letters->index) && at < waiting->length;
             at += record_bytes(runner)) {
            uint8_t *record = waiting->data + at;
            if (word_at(record, 1 + refusing->index) <= delivered_mark(runner->channels[i], refusing->index)) continue;
            memcpy(record + (1 + dead_letters->index) * sizeof(uint64_t), &dead_letters->data->published,
                   sizeof dead_letters->data->published);
        }
    }
}

bool runner_has_waiting_acks(const struct runner *runner)
{
    for (uint32_t i = 0; i < runner->channels_count; i++)
        if (runner->channels[i]->data->waiting_acks.length > 0) return true;
    return false;
}

void channel_drop_acks(struct channel *channel)
{
    bytes_buffer_free(&channel->data->waiting_acks);
}
