/* The data path from source connections to the engine. An input is acknowledged only after its
 * outputs have been passed to their connections. Once buffers have grown, this code makes no allocation, lock or system
 * call per event. */
#include <inttypes.h>

#include "common/base/clock.h"
#include "common/base/log.h"
#include "worker/runtime/runtime.h"
#include "worker/runtime/trace.h"

#define GAP_LINE_EVERY_MS 1000u

/* ---- Inputs ---- */
/* Returns the index of the connector that a message belongs to, since connectors can share a channel. A retired channel
 * can match any connector. */
static uint32_t channel_connector(const struct channel *channel, struct text topic)
{
    const struct instance *instance = channel->instance;
    uint32_t first = PROGRAM_NONE;
    for (uint32_t i = 0; i < instance->program->connectors_count; i++) {
        if (instance->channel_of_connector[i] != channel->first && !channel->is_retired) continue;
        if (pipeline_is_subscribed(instance->pipeline, i, topic)) return i;
        if (first == PROGRAM_NONE) first = i;
    }
    return first;
}
/* Logs a sequence gap, at most once per second and pipeline. The metric counts all gaps. */
static void log_gap(struct instance *instance, struct text topic, uint64_t number, uint64_t missing, uint64_t now_ms)
{
    if (instance->replication->standby != NULL ||
        (instance->data->last_gap_line_ms != 0 && now_ms - instance->data->last_gap_line_ms < GAP_LINE_EVERY_MS))
        return;
    instance->data->last_gap_line_ms = now_ms;
    text_builder_clear(&instance->data->scratch);
    text_append(&instance->data->scratch, topic);
    log_event(EVENT_INPUT_GAP, "pipeline=%s topic=%s missing=%" PRIu64 " before=%" PRIu64 " fix=%s",
              log_quote(instance->label), log_quote(text_builder_cstr(&instance->data->scratch)), missing, number,
              log_quote("check the device, and the broker's queue limit and message expiry"));
}
static void channel_check_sequence(struct channel *channel, const struct connection_message *message,
                                   const struct pipeline_result *result, uint64_t now_ms)
{
    if (result->sequence_status == PIPELINE_SEQUENCE_UNUSED || channel->instance->is_load_balanced) return;
    if (result->sequence_status == PIPELINE_SEQUENCE_MISSING) {
        channel->data->sequence.counts.unnumbered++;
        return;
    }
    uint64_t missing =
        gap_watch_record(&channel->data->sequence, message->topic, result->sequence_number, message->is_duplicate);
    if (missing > 0) log_gap(channel->instance, message->topic, result->sequence_number, missing, now_ms);
}
static void channel_handle_result(struct channel *channel, const struct connection_message *message,
                                  const struct pipeline_result *result, uint64_t now_ms)
{
    channel->data->redelivered += message->is_duplicate;
    channel_check_sequence(channel, message, result, now_ms);
    if (result->outcome == PIPELINE_REJECTED)
        instance_dead_letter(channel->instance, channel_connector(channel, message->topic), message->topic, result,
                             now_ms);
}
bool channel_process(struct channel *channel, const struct connection_message *message, uint64_t now_ms)
{
    struct instance *instance = channel->instance;
    struct pipeline_result result;
    if (instance->is_stateful && !channel->class->source->progress->advance(channel->data->progress, message))
        return false;
    if (replication_is_logging(instance->replication))
        replication_append(instance->replication,
                           &(struct input_record){.kind = INPUT_MESSAGE,
                                                  .channel = (uint16_t)channel->index,
                                                  .position = message->position,
                                                  .number = now_ms,
                                                  .subscription = (uint16_t)message->subscription,
                                                  .topic = message->topic,
                                                  .payload = message->payload});
    if (instance->partition_replicas > 0) pipeline_set_replicas(instance->pipeline, message->subscription);
    if (instance->data->tracer != NULL) trace_message(instance, channel, message, now_ms);
    instance->data->input = channel;
    pipeline_input(instance->pipeline, channel->index, message->topic, message->payload, now_ms, &result);
    channel_handle_result(channel, message, &result, now_ms);
    while (result.has_more) {
        pipeline_next(instance->pipeline, &result);
        channel_handle_result(channel, message, &result, now_ms);
    }
    instance->data->input = NULL;
    return true;
}
/* Acknowledges an input once it is replicated and its outputs are sent. */
static void channel_ack_when_safe(struct channel *channel, uint64_t ack, bool is_duplicate)
{
    if (primary_is_deferring(channel->instance->replication))
        defer_ack(channel, ack, is_duplicate);
    else if (is_duplicate)
        channel_acknowledge_duplicate(channel, ack);
    else
        channel_acknowledge(channel, ack);
}
void channel_on_message(void *self, const struct connection_message *message)
{
    struct channel *channel = self;
    struct instance *instance = channel->instance;
    /* Read the clock once per batch, because that costs as much as evaluating a filter. */
    if (message->received_ns != channel->data->received_ns) {
        channel->data->received_ns = message->received_ns;
        channel->data->received_wall_ms = clock_event_ms();
    }
    instance->data->cause = ++instance->data->consumed;
    struct connection_message scratch;
    const struct connection_message *input =
        instance->partition_replicas > 0 ? rescale_inspect(channel, message, &scratch) : message;
    bool is_new = input != NULL && channel_process(channel, input, channel->data->received_wall_ms);
    if (is_new && instance->processing_seconds != NULL)
        metric_observe(instance->processing_seconds, (double)(clock_monotonic_ns() - message->received_ns) / 1e9);
    if (instance->data->has_dead_letters) instance_send_dead_letters(instance);
    channel_ack_when_safe(channel, message->ack, !is_new);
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

/* ---- Injection ---- */
void instance_inject(struct instance *instance, struct injection *injection)
{
    uint64_t start_ns = clock_monotonic_ns();
    instance->data->injection = injection;
    for (size_t i = 0; i < injection->events_count; i++) {
        struct pipeline_result result;
        struct text fields = injection->events[i].fields;
        struct input_record event = {.kind = INPUT_EVENT,
                                     .number = clock_event_ms(),
                                     .topic = injection->events[i].type,
                                     .payload = bytes_of(fields.data, fields.length)};
        replication_append(instance->replication, &event);
        if (instance->data->tracer != NULL) trace_event(instance, event.topic, event.payload, event.number);
        pipeline_inject(instance->pipeline, event.topic, event.payload, event.number, &result);
        if (result.outcome == PIPELINE_REJECTED || result.outcome == PIPELINE_FAILED)
            injection->failed++;
        else if (result.outcome == PIPELINE_UNROUTED)
            injection->unrouted++;
        else
            injection->accepted++;
    }
    instance->data->injection = NULL;
    instance_batch_end(instance);
    injection->processing_us = (clock_monotonic_ns() - start_ns) / 1000;
    injection->task.run = injection->on_done;
    if (primary_is_deferring(instance->replication))
        defer_response(instance, &injection->task);
    else
        mailbox_post(instance->control, &injection->task.item);
}
