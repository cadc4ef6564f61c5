/* The data path from the engine to the sinks. Once buffers have grown, it makes no allocation, lock or system call per
 * event. */
#include <unistd.h>

#include "common/base/console.h"
#include "common/base/log.h"
#include "common/engine/store/key.h"
#include "worker/runtime/runtime.h"
#include "worker/runtime/inspect/tail.h"
#include "worker/runtime/inspect/trace_delivery.h"

/* ---- Outputs ---- */

/* No two primaries share a series. Identities therefore stay unique even if the state went back in time, was divided
 * among shards, or is still in use by a deposed primary. */
void instance_start_series(struct instance *instance)
{
    if (!instance->is_stateful) return;
    uint64_t series = rng_next(&instance->thread->rng);
    instance->data->last_output_id = (struct output_id){.series = series};
    instance_log(instance, (struct input_record){.kind = INPUT_SERIES, .number = series});
}

/* A direct pipeline publishes on the channel of the input if that belongs to the same connector. The output then
 * precedes the input's acknowledgement in the stream. */
void instance_publish(struct instance *instance, uint32_t channel_index, struct connection_publication *publication)
{
    struct instance_data *data = instance->data;
    bool is_own = !instance_has_queues(instance) && data->input != NULL && data->input->first == channel_index;
    struct channel *channel = instance->channels[is_own ? data->input->index : channel_index];
    if (!instance->is_stateful) {
        channel_publish(channel, publication);
        return;
    }
    instance->member->is_touched = true;
    data->last_output_id.count++;
    publication->id = data->last_output_id;
    output_queue_append(channel_queue(channel), publication, data->logged_ms);
    if (replication_is_deferring(instance->replication)) defer_outputs(channel, 1);
}
static void instance_log_line(const struct instance *instance, const struct pipeline_output *output)
{
    static const enum log_level levels[] = {LOG_DEBUG, LOG_INFO, LOG_WARN, LOG_ERROR};
    char line[512];
    if (instance->replication->standby != NULL) return; /* Only the primary logs. */
    size_t length = output->payload.length < sizeof line - 1 ? output->payload.length : sizeof line - 1;
    memcpy(line, output->payload.data, length);
    line[length] = '\0';
    log_event_at(levels[output->level], EVENT_PIPELINE_PRINT, "pipeline=%s line=%s", log_quote(instance->label),
                 log_quote(line));
}
/* The event bypasses the queues, so that the saved state is the same as on the worker of a cluster. */
static void instance_print(struct instance *instance, struct bytes json)
{
    OWNED(text_builder) line = {0};
    if (instance->replication->standby != NULL) return;
    for (size_t i = 0; i < json.length; i++)
        if (json.data[i] != '\n' && json.data[i] != '\r') text_append_char(&line, (char)json.data[i]);
    text_append_char(&line, '\n');
    console_print(STDOUT_FILENO, text_builder_view(&line));
}
static void instance_capture(struct injection *injection, const struct pipeline_output *output)
{
    struct text_builder *out = &injection->outputs;
    struct captured_output head = {.timestamp_ms = output->time_ms, .type_bytes = (uint32_t)output->event_type.length};
    size_t head_at = out->length;
    text_append(out, text_slice((const char *)&head, sizeof head));
    text_append(out, output->event_type);
    pipeline_output_fields(output, out);
    head.fields_bytes = (uint32_t)(out->length - head_at - sizeof head - head.type_bytes);
    memcpy(out->data + head_at, &head, sizeof head);
}
static void hash_output(struct instance *instance, const struct pipeline_output *output)
{
    uint64_t hash =
        key_hash_spelling((struct key){.data = output->topic.data, .length = (uint32_t)output->topic.length},
                          instance->replication->outputs_hash);
    instance->replication->outputs_hash = key_hash_spelling(
        (struct key){.data = (const char *)output->payload.data, .length = (uint32_t)output->payload.length}, hash);
}
void instance_on_output(void *self, const struct pipeline_output *output)
{
    struct instance *instance = self;
    if (output->kind == PIPELINE_OUTPUT_LINE) {
        instance_log_line(instance, output);
        return;
    }
    if (instance->tail != NULL) tail_on_output(instance, output);
    if (UNLIKELY(instance->data->deliveries != NULL)) trace_delivery_on_output(instance, output);
    if (output->kind == PIPELINE_OUTPUT_PUBLISH &&
        (instance->replication->primary != NULL || instance->replication->standby != NULL))
        hash_output(instance, output);
    uint64_t expires_at_ms = output->expires_ms == 0 ? 0 : instance->data->logged_ms + output->expires_ms;
    if (output->kind == PIPELINE_OUTPUT_PUBLISH)
        instance_publish(instance, instance->channel_of_connector[output->connector],
                         &(struct connection_publication){.topic = output->topic,
                                                          .payload = output->payload,
                                                          .delivery = output->delivery,
                                                          .traits = output->traits,
                                                          .headers = output->headers,
                                                          .expires_at_ms = expires_at_ms,
                                                          .retain = output->retain});
    else if (UNLIKELY(instance->prints_terminal_streams))
        instance_print(instance, output->payload);
    if (instance->data->injection != NULL) instance_capture(instance->data->injection, output);
}

/* A refusal adds a dead letter to a queue, so the channels are visited again after it. */
void instance_flush(struct instance *instance)
{
    do {
        if (instance->data->has_dead_letters) instance_send_dead_letters(instance);
        for (uint32_t i = 0; i < instance->channels_count; i++) {
            struct channel *channel = instance->channels[i];
            if (instance_has_queues(instance)) channel_send(channel);
            if (channel->data->connection != NULL) channel->class->sink->flush(channel->data->connection);
        }
    } while (instance->data->has_dead_letters);
}

void channel_on_settled(struct channel *channel, uint32_t failed)
{
    struct instance *instance = channel->instance;
    if (instance->data->has_dead_letters) instance_send_dead_letters(instance);
    channel->data->settled = channel->data->connection->settled;
    channel->data->responded = channel->data->connection->responded;
    if (UNLIKELY(instance->data->deliveries != NULL)) trace_delivery_on_settled(channel);
    channel_settle_outputs(channel);
    /* The dead letters may already be committed. A successor would repeat them until the refusals are too. */
    if (failed > 0) replication_end_group(instance->replication);
    instance_release_acks(instance);
    if (instance_has_queues(instance)) instance_flush(instance);
    if (failed > 0) {
        instance->data->errors_publish += failed;
        instance_publish_counts(instance);
    }
}
