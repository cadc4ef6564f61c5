/* Stores outputs that a later instance may have to publish: those undelivered at a close, and those of a standby. */
#include "worker/runtime/runtime.h"

/* Header of a serialized undelivered output. Its input is already part of the state and will not be processed again, so
 * the next instance publishes the output before its own. */
struct pending_output {
    uint64_t number;
    struct output_id id;
    uint32_t connector_bytes, topic_bytes, payload_bytes;
    struct output_traits traits;
    uint8_t delivery, retain, reason, padding;
    uint32_t headers_bytes;
};

void pending_output_write(struct bytes_buffer *out, const char *connector,
                          const struct connection_publication *publication)
{
    struct pending_output head = {.connector_bytes = (uint32_t)strlen(connector),
                                  .topic_bytes = (uint32_t)publication->topic.length,
                                  .payload_bytes = (uint32_t)publication->payload.length,
                                  .headers_bytes = (uint32_t)publication->headers.length,
                                  .delivery = publication->delivery,
                                  .retain = publication->retain,
                                  .reason = publication->reason,
                                  .traits = publication->traits,
                                  .number = publication->number,
                                  .id = publication->id};
    bytes_buffer_append(out, &head, sizeof head);
    bytes_buffer_append(out, connector, head.connector_bytes);
    bytes_buffer_append(out, publication->topic.data, head.topic_bytes);
    bytes_buffer_append(out, publication->payload.data, head.payload_bytes);
    bytes_buffer_append(out, publication->headers.data, head.headers_bytes);
}

bool pending_output_read(struct bytes *in, struct text *connector, struct connection_publication *out)
{
    struct pending_output head;
    struct bytes name, topic, payload, headers;
    if (!bytes_take(in, &head, sizeof head) || head.delivery > DELIVERY_EXACTLY_ONCE || head.retain > 1) return false;
    if (!bytes_cut(in, head.connector_bytes, &name) || !bytes_cut(in, head.topic_bytes, &topic) ||
        !bytes_cut(in, head.payload_bytes, &payload) || !bytes_cut(in, head.headers_bytes, &headers))
        return false;
    *connector = text_slice((const char *)name.data, name.length);
    *out = (struct connection_publication){text_slice((const char *)topic.data, topic.length),
                                           payload,
                                           head.delivery,
                                           head.retain == 1,
                                           head.number,
                                           head.id,
                                           head.reason,
                                           head.traits,
                                           text_slice((const char *)headers.data, headers.length)};
    return true;
}

bool instance_load_pending_outputs(struct instance *instance, struct bytes pending_outputs)
{
    struct text connector;
    struct connection_publication publication;
    for (struct bytes left = pending_outputs; left.length > 0;)
        if (!pending_output_read(&left, &connector, &publication)) return false;
    bytes_buffer_append(&instance->data->pending_outputs, pending_outputs.data, pending_outputs.length);
    return true;
}

/* Counts an undelivered output as lost if inputs are acknowledged on arrival. Otherwise its input will be
 * redelivered. */
static void instance_count_undelivered(struct instance *instance)
{
    bool is_lost = false;
    for (uint32_t i = 0; i < instance->channels_count; i++)
        is_lost |= instance->channels[i].class->source != NULL && instance->channels[i].class->source->acks_early;
    instance->data->outputs_undelivered += is_lost;
}

void channel_on_undelivered(void *self, const struct connection_publication *publication)
{
    const struct channel *channel = self;
    struct bytes_buffer *pending_outputs = &channel->instance->data->pending_outputs;
    bool is_saved = channel->instance->handoff.is_handed_over || channel->instance->replication->journal != NULL;
    if (!is_saved || channel->is_retired) {
        instance_count_undelivered(channel->instance);
        return;
    }
    struct connection_publication left = *publication;
    /* The output will be resent on the connector's first channel, which has its own numbering. */
    if (channel->first != channel->index) left.number = 0;
    pending_output_write(pending_outputs, channel->name, &left);
}

/* ---- Outputs of a standby ---- */

void channel_buffer_output(const struct channel *channel, const struct connection_publication *publication)
{
    pending_output_write(&channel->data->standby_outputs.outputs, channel->name, publication);
}

struct bytes channel_buffered_outputs(const struct channel *channel)
{
    const struct output_buffer *buffer = &channel->data->standby_outputs;
    return bytes_of(buffer->outputs.data + buffer->from, buffer->outputs.length - buffer->from);
}

void channel_each_buffered(const struct channel *channel, outbox_visit_fn visit, void *arg)
{
    struct text connector;
    struct connection_publication publication;
    for (struct bytes left = channel_buffered_outputs(channel); pending_output_read(&left, &connector, &publication);)
        visit(arg, &publication);
}

void channel_trim_buffered(const struct channel *channel, const struct input_record *settled)
{
    struct output_buffer *buffer = &channel->data->standby_outputs;
    struct bytes rest = channel_buffered_outputs(channel), payload = settled->payload;
    channel->data->sink_state = settled->position.offset;
    if (!bytes_take(&payload, &buffer->recovery_hint, sizeof buffer->recovery_hint)) buffer->recovery_hint = 0;
    struct text connector;
    struct connection_publication publication;
    for (struct bytes next = rest;
         pending_output_read(&next, &connector, &publication) && publication.number <= settled->number;)
        rest = next;
    buffer->from = buffer->outputs.length - rest.length;
    if (buffer->from * 2 < buffer->outputs.length) return;
    bytes_buffer_consume(&buffer->outputs, buffer->from);
    buffer->from = 0;
}

void instance_keep_buffered(struct instance *instance)
{
    instance->handoff.is_handed_over = true;
    for (uint32_t i = 0; i < instance->channels_count; i++)
        channel_each_buffered(&instance->channels[i], channel_on_undelivered, &instance->channels[i]);
    instance_drop_buffered(instance);
}

void instance_drop_buffered(struct instance *instance)
{
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        struct output_buffer *buffer = &instance->channels[i].data->standby_outputs;
        bytes_buffer_free(&buffer->outputs);
        *buffer = (struct output_buffer){0};
    }
}
