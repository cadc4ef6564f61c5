/* The data path from the engine to the sinks. Once buffers have grown, it makes no allocation, lock or system call per
 * event. */
#include "common/base/log.h"
#include "common/base/mem.h"
#include "common/engine/store/key.h"
#include "worker/runtime/runtime.h"
#include "worker/runtime/tail.h"
#include "worker/runtime/trace_delivery.h"

/* ---- Outputs ---- */

/* No two primaries share a series. Identities therefore stay unique even if the state went back in time, was divided
 * among shards, or is still in use by a deposed primary. */
void instance_start_series(struct instance *instance)
{
    if (!instance->is_stateful) return;
    uint64_t series = rng_next(&instance->thread->rng);
    instance->data->last_output_id = (struct output_id){.series = series};
    replication_append(instance->replication, &(struct input_record){.kind = INPUT_SERIES, .number = series});
}

void channel_publish(struct channel *channel, const struct connection_publication *publication)
{
    struct instance *instance = channel->instance;
    if (UNLIKELY(instance->data->deliveries != NULL)) trace_delivery_on_publish(channel, publication);
    int rc = channel->data->connection == NULL ? ERR_CLOSED
                                               : channel->class->sink->publish(channel->data->connection, publication);
    if (rc == 0) {
        channel->data->published++;
        channel->data->published_for = instance->data->cause;
        return;
    }
    instance->data->errors_publish++;
    channel_on_refused(channel, publication,
                       rc == ERR_CLOSED ? "the connection is closed"
                                        : "the topic is invalid or the payload is too large");
}
/* If the input arrived on one of the target connector's channels, the output uses the same channel. It then precedes
 * the input's acknowledgement in the stream. */
void instance_publish(struct instance *instance, uint32_t channel_index, struct connection_publication *publication)
{
    bool is_own = instance->data->input != NULL && instance->data->input->first == channel_index;
    struct channel *channel = &instance->channels[is_own ? instance->data->input->index : channel_index];
    if (instance->is_stateful) {
        publication->number = ++channel->data->last_output_number;
        instance->data->last_output_id.count++;
        publication->id = instance->data->last_output_id;
    }
    if (instance->replication->standby != NULL)
        channel_buffer_output(channel, publication);
    else if (primary_is_deferring(instance->replication))
        defer_output(channel, publication);
    else
        channel_publish(channel, publication);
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
static void instance_capture(struct injection *injection, const struct pipeline_output *output)
{
    if (injection->outputs_count == injection->outputs_capacity) {
        injection->outputs_capacity = injection->outputs_capacity == 0 ? 16 : injection->outputs_capacity * 2;
        injection->outputs =
            mem_realloc_array(injection->outputs, injection->outputs_capacity, sizeof *injection->outputs);
    }
    struct captured_output *captured = &injection->outputs[injection->outputs_count++];
    captured->timestamp_ms = output->time_ms;
    captured->type_at = injection->output.length;
    captured->type_bytes = output->event_type.length;
    text_append(&injection->output, output->event_type);
    captured->fields_at = injection->output.length;
    pipeline_output_fields(output, &injection->output);
    captured->fields_bytes = injection->output.length - captured->fields_at;
}
static void hash_output(struct instance *instance, const struct pipeline_output *output)
{
    uint64_t hash = key_hash((struct key){.data = output->topic.data, .length = (uint32_t)output->topic.length},
                             instance->replication->outputs_hash);
    instance->replication->outputs_hash = key_hash(
        (struct key){.data = (const char *)output->payload.data, .length = (uint32_t)output->payload.length}, hash);
}
void instance_on_output(void *self, const struct pipeline_output *output)
{
    struct instance *instance = self;
    if (output->kind == PIPELINE_OUTPUT_LINE) {
        instance_log_line(instance, output);
        return;
    }
    if (UNLIKELY(tail_is_active(instance->tail))) tail_on_output(instance, output);
    if (UNLIKELY(instance->data->deliveries != NULL)) trace_delivery_on_output(instance, output);
    if (output->kind == PIPELINE_OUTPUT_PUBLISH &&
        (instance->replication->primary != NULL || instance->replication->standby != NULL))
        hash_output(instance, output);
    if (output->kind == PIPELINE_OUTPUT_PUBLISH)
        instance_publish(instance, instance->channel_of_connector[output->connector],
                         &(struct connection_publication){.topic = output->topic,
                                                          .payload = output->payload,
                                                          .delivery = output->delivery,
                                                          .traits = output->traits,
                                                          .headers = output->headers,
                                                          .retain = output->retain});
    else if (instance->terminal_channel != PROGRAM_NONE)
        instance_publish(instance, instance->terminal_channel,
                         &(struct connection_publication){.payload = output->payload});
    if (instance->data->injection != NULL) instance_capture(instance->data->injection, output);
}

void instance_flush(struct instance *instance)
{
    if (instance->data->has_dead_letters) instance_send_dead_letters(instance);
    for (uint32_t i = 0; i < instance->channels_count; i++)
        if (instance->channels[i].data->connection != NULL)
            instance->channels[i].class->sink->flush(instance->channels[i].data->connection);
}

void channel_unmute(const struct channel *channel)
{
    if (channel->data->connection == NULL || !channel->data->connection->is_muted) return;
    channel->data->connection->is_muted = false;
    channel->class->source->resume(channel->data->connection);
}

/* ---- Deliveries ---- */

void channel_commit(const struct channel *channel, uint64_t number)
{
    if (channel->data->connection != NULL && channel->class->sink->commit != NULL)
        channel->class->sink->commit(channel->data->connection, number);
}

static struct input_record channel_settled(const struct channel *channel)
{
    const uint64_t *from = &channel->data->connection->recovery_hint;
    return (struct input_record){.kind = INPUT_SETTLED,
                                 .position.offset = channel->data->sink_state,
                                 .channel = (uint16_t)channel->index,
                                 .number = channel->data->connection->outbox->settled_number,
                                 .payload = bytes_of(from, *from == 0 ? 0 : sizeof *from)};
}

void channel_replicate_hint(const struct channel *channel)
{
    if (channel->instance->replication->primary == NULL || !channel->has_exactly_once_sink ||
        channel->data->connection == NULL || channel->data->connection->outbox == NULL)
        return;
    struct input_record settled = channel_settled(channel);
    primary_replicate(channel->instance->replication, &settled);
    primary_flush(channel->instance->replication);
}

/* Replicates the delivery before committing it. Otherwise the standby would publish these outputs again after a
 * takeover. */
static void channel_settle_outputs(const struct channel *channel)
{
    struct instance *instance = channel->instance;
    const struct outbox *outbox = channel->data->connection->outbox;
    if (outbox == NULL || !instance->is_stateful) return;
    channel->data->sink_state = channel->data->connection->sink_state;
    struct input_record settled = channel_settled(channel);
    replication_append(instance->replication, &settled);
    bool is_deferred = primary_is_deferring(instance->replication);
    if (is_deferred) defer_commit(channel, outbox->settled_number);
    replication_flush(instance->replication);
    if (!is_deferred) channel_commit(channel, outbox->settled_number);
}

void channel_on_settled(struct channel *channel, uint32_t failed)
{
    if (channel->instance->data->has_dead_letters) instance_send_dead_letters(channel->instance);
    channel->data->settled = channel->data->connection->settled;
    channel->data->responded = channel->data->connection->responded;
    if (UNLIKELY(channel->instance->data->deliveries != NULL)) trace_delivery_on_settled(channel);
    channel_settle_outputs(channel);
    instance_release_acks(channel->instance);
    if (failed > 0) {
        channel->instance->data->errors_publish += failed;
        instance_publish_counts(channel->instance);
    }
}

/* ---- Outputs of the previous instance ---- */

static uint32_t channel_of_name(const struct instance *instance, struct text connector)
{
    for (uint32_t i = 0; i < instance->program->connectors_count; i++)
        if (text_equal(instance->program->connectors[i].name, connector)) return instance->channel_of_connector[i];
    return PROGRAM_NONE;
}

static void publish_pending_output(struct instance *instance, struct text connector,
                                   const struct connection_publication *publication)
{
    uint32_t channel = channel_of_name(instance, connector);
    /* The group's dead letter connector need not occur in the program. */
    for (uint32_t i = 0; channel == PROGRAM_NONE && i < instance->channels_count; i++)
        if (!instance->channels[i].is_retired && text_is(connector, instance->channels[i].name)) channel = i;
    if (channel != PROGRAM_NONE) {
        channel_publish(&instance->channels[channel], publication);
        return;
    }
    instance->data->errors_publish++;
    if (condition_count(instance, CONDITION_OUTPUTS_LOST, 1))
        condition_observe(instance, CONDITION_OUTPUTS_LOST, "let a sink catch up before removing it",
                          "connector %.*s was removed from the program", TEXT_ARGS(connector));
    instance_log_refused(instance, connector, publication->topic,
                         "the output's connector was removed from the program");
}

void instance_publish_pending_outputs(struct instance *instance)
{
    struct text connector;
    struct connection_publication publication;
    for (struct bytes left = bytes_buffer_view(&instance->data->pending_outputs);
         pending_output_read(&left, &connector, &publication);)
        publish_pending_output(instance, connector, &publication);
    bytes_buffer_free(&instance->data->pending_outputs);
}
