/* Applies replicated records on a standby, and writes the snapshots that initialize a standby. */
#include "worker/replication/standby.h"

#include <inttypes.h>

#include "common/base/mem.h"
#include "worker/connector/outbox.h"
#include "worker/replication/journal.h"
#include "worker/replication/primary.h"

struct output_buffer { /* One channel's outputs, oldest first, in the format of pending_output_write. */
    struct bytes_buffer outputs;
    size_t from;
    uint64_t unreleased_from; /* The last value received from the primary. */
};
struct standby_state {
    struct bytes_buffer in; /* An incomplete record. */
    uint64_t applied;
    struct output_buffer *buffers; /* Indexed by channel. */
    bool has_journal, has_diverged;
};

void standby_start(struct instance *instance)
{
    journal_close(instance); /* Close the journal of the previous replication connection. */
    standby_free(instance->standby, instance->channels_count);
    instance->standby = mem_zalloc(sizeof *instance->standby);
    instance->standby->buffers = mem_zalloc_array(instance->channels_count, sizeof *instance->standby->buffers);
    instance->outputs_hash = 0;
}
void standby_enable_journal(struct instance *instance)
{
    instance->standby->has_journal = true;
}
bool standby_has_partial_record(const struct instance *instance)
{
    return instance->standby->in.length > 0;
}
const char *standby_unusable_reason(const struct instance *instance)
{
    const struct standby_state *standby = instance->standby;
    if (standby == NULL || standby->applied == 0) return "the standby had not received a snapshot yet";
    return standby->has_diverged ? "the standby had diverged from the primary" : NULL;
}
void standby_free(struct standby_state *standby, uint32_t channels_count)
{
    if (standby == NULL) return;
    for (uint32_t i = 0; i < channels_count; i++) bytes_buffer_free(&standby->buffers[i].outputs);
    bytes_buffer_free(&standby->in);
    free(standby->buffers);
    free(standby);
}
void standby_buffer_output(const struct channel *channel, const struct connection_publication *publication)
{
    pending_output_write(&channel->instance->standby->buffers[channel->index].outputs, channel->name, publication);
}
struct bytes standby_buffered_outputs(const struct instance *instance, uint32_t channel)
{
    const struct output_buffer *output_buffer = &instance->standby->buffers[channel];
    return bytes_of(output_buffer->outputs.data + output_buffer->from,
                    output_buffer->outputs.length - output_buffer->from);
}
/* The value is reliable only for a live standby that will check the fence. A journal may be outdated, and only the
 * fence check proves that the primary did not continue alone. */
uint64_t standby_unreleased_from(const struct instance *instance, uint32_t channel)
{
    const struct standby_state *standby = instance->standby;
    bool is_newest = standby != NULL && standby->has_journal && standby_unusable_reason(instance) == NULL &&
                     fence_needs_check(&instance->fence);
    return is_newest ? standby->buffers[channel].unreleased_from : 0;
}
static void apply_settled(const struct instance *instance, const struct input_record *record)
{
    struct output_buffer *output_buffer = &instance->standby->buffers[record->channel];
    struct bytes rest = standby_buffered_outputs(instance, record->channel), payload = record->payload;
    if (!bytes_take(&payload, &output_buffer->unreleased_from, sizeof output_buffer->unreleased_from))
        output_buffer->unreleased_from = 0;
    struct text connector;
    struct connection_publication publication;
    for (struct bytes next = rest;
         pending_output_read(&next, &connector, &publication) && publication.number <= record->number;)
        rest = next;
    output_buffer->from = output_buffer->outputs.length - rest.length;
    if (output_buffer->from * 2 < output_buffer->outputs.length) return;
    bytes_buffer_consume(&output_buffer->outputs, output_buffer->from);
    output_buffer->from = 0;
}
static void each_buffered(const struct instance *instance, uint32_t channel,
                          void (*fn)(void *arg, const struct connection_publication *publication), void *arg)
{
    struct text connector;
    struct connection_publication publication;
    for (struct bytes left = standby_buffered_outputs(instance, channel);
         pending_output_read(&left, &connector, &publication);)
        fn(arg, &publication);
}
/* Returns a hash that identifies the program. */
static uint64_t program_id(const struct instance *instance)
{
    uint64_t id = BYTES_HASH_SEED;
    for (uint32_t i = 0; i < instance->program->streams_count; i++)
        id = bytes_hash(id, &instance->program->streams[i].fingerprint,
                        sizeof instance->program->streams[i].fingerprint);
    return id;
}
static int apply_state(struct instance *instance, const struct input_record *record, struct text_builder *why)
{
    OWNED(text_builder) reset_streams = {0};
    if (record->number != program_id(instance)) {
        text_append_cstr(why, "the state belongs to a different program");
        return ERR_CONFLICT;
    }
    int rc = instance_read_state(instance, record->payload, &reset_streams);
    if (rc != 0) text_append_cstr(why, "the state cannot be read");
    return rc;
}
/* Compares the output hashes. Journal replay skips the check, because a journal can start at any hash and a later perun
 * version may format outputs differently. */
static int apply_hash(const struct instance *instance, const struct input_record *record, struct text_builder *why)
{
    if (!instance->standby->has_journal || record->number == instance->outputs_hash) return 0;
    instance->standby->has_diverged = true;
    text_append_format(why, "the standby's outputs differ from the primary's before record %" PRIu64,
                       instance->standby->applied + 1);
    return ERR_STALE;
}
static int apply_record(struct instance *instance, const struct input_record *record, struct text_builder *why)
{
    struct pipeline_result result;
    uint64_t now_ms = record->number;
    if (instance->standby->applied == 0 && record->kind != INPUT_STATE) return ERR_PROTOCOL;
    bool has_channel = record->kind == INPUT_MESSAGE || record->kind == INPUT_PENDING ||
                       record->kind == INPUT_SETTLED || record->kind == INPUT_ACKS_CONFIRMED;
    if (has_channel && record->channel >= instance->channels_count) return ERR_PROTOCOL;
    struct channel *channel = has_channel ? &instance->channels[record->channel] : NULL;
    switch (record->kind) {
    case INPUT_SETTLED: apply_settled(instance, record); return 0;
    case INPUT_ACKS_CONFIRMED: dedup_window_trim(&channel->dedup, record->number); return 0;
    case INPUT_VERSION:
    case INPUT_PING: return 0;
    case INPUT_FENCE: return fence_restore(&instance->fence, record->number) ? 0 : ERR_PROTOCOL;
    case INPUT_HASH: return apply_hash(instance, record, why);
    case INPUT_STATE: return apply_state(instance, record, why);
    case INPUT_PENDING:
        standby_buffer_output(channel, &(struct connection_publication){record->topic, record->payload,
                                                                        (uint8_t)record->packet_id,
                                                                        record->subscription != 0, record->number});
        return 0;
    case INPUT_CLOCK: pipeline_advance(instance->pipeline, now_ms); return 0;
    case INPUT_EVENT: pipeline_inject(instance->pipeline, record->topic, record->payload, now_ms, &result); return 0;
    case INPUT_MESSAGE:
        (void)channel_process(channel,
                              &(struct connection_message){.topic = record->topic,
                                                           .payload = record->payload,
                                                           .ack = record->packet_id,
                                                           .subscription = record->subscription},
                              now_ms);
        return 0;
    }
    UNREACHABLE();
}
int standby_apply(struct instance *instance, struct bytes bytes, uint64_t *applied, struct text_builder *why)
{
    struct standby_state *standby = instance->standby;
    struct input_record record;
    enum input_found found;
    int rc = 0;
    bool has_partial = standby->in.length > 0;
    if (has_partial) bytes_buffer_append(&standby->in, bytes.data, bytes.length);
    struct bytes all = has_partial ? bytes_buffer_view(&standby->in) : bytes, rest = all;
    while (rc == 0 && (found = input_record_read(&rest, &record)) == INPUT_FOUND) {
        rc = apply_record(instance, &record, why);
        if (rc == 0) state_version_apply(&instance->copy.version, &record);
        standby->applied += record.kind != INPUT_PENDING;
    }
    pipeline_batch_end(instance->pipeline);
    if (standby->has_journal && rc == 0 && rest.length < all.length)
        journal_append_replicated(instance, bytes_of(all.data, all.length - rest.length));
    if (has_partial)
        bytes_buffer_consume(&standby->in, all.length - rest.length);
    else
        bytes_buffer_append(&standby->in, rest.data, rest.length);
    *applied = standby->applied;
    if (rc == 0 && found == INPUT_CORRUPT) rc = ERR_PROTOCOL;
    if (rc != 0 && why->length == 0) text_append_cstr(why, "invalid replication record");
    return rc;
}
static void publish(void *arg, const struct connection_publication *publication)
{
    struct channel *channel = arg;
    if (channel->instance->series.outputs_repeated != NULL) metric_add(channel->instance->series.outputs_repeated, 1);
    channel_publish(channel, publication);
}
void standby_promote(struct instance *instance)
{
    struct standby_state *standby = instance->standby;
    for (uint32_t i = 0; i < instance->channels_count; i++) each_buffered(instance, i, publish, &instance->channels[i]);
    instance->standby = NULL;
    standby_free(standby, instance->channels_count);
    pipeline_reset_counters(instance->pipeline);
}

/* ---- Writing snapshots ---- */
static void write_state(const struct instance *instance, void (*take)(void *arg, const struct input_record *record),
                        void *arg)
{
    OWNED(bytes_buffer) state = {0};
    instance_write_state(instance, &state);
    take(arg, &(struct input_record){.kind = INPUT_STATE,
                                     .number = program_id(instance),
                                     .topic = state_version_encode(&instance->copy.version),
                                     .payload = bytes_buffer_view(&state)});
}
static void replicate(void *arg, const struct input_record *record)
{
    instance_replicate(arg, record);
}
void instance_replicate_state(struct instance *instance)
{
    instance->copy.version.index++;
    write_state(instance, replicate, instance);
}
void instance_claim_state(struct instance *instance)
{
    struct state_version version = {instance->epoch, instance->copy.version.index};
    instance_replicate(instance,
                       &(struct input_record){.kind = INPUT_VERSION, .topic = state_version_encode(&version)});
}
static void append(void *arg, const struct input_record *record)
{
    input_record_write(arg, record);
}
struct pending {
    struct bytes_buffer *out;
    uint16_t channel;
};
static void append_pending(void *arg, const struct connection_publication *publication)
{
    const struct pending *pending = arg;
    append(pending->out, &(struct input_record){.kind = INPUT_PENDING,
                                                .channel = pending->channel,
                                                .number = publication->number,
                                                .packet_id = publication->qos,
                                                .subscription = publication->retain,
                                                .topic = publication->topic,
                                                .payload = publication->payload});
}
void instance_write_snapshot(const struct instance *instance, struct bytes_buffer *out)
{
    write_state(instance, append, out);
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        const struct connection *connection = instance->channels[i].connection;
        struct pending pending = {out, (uint16_t)i};
        if (instance->standby != NULL) each_buffered(instance, i, append_pending, &pending);
        if (connection != NULL && connection->outbox != NULL) outbox_each(connection->outbox, append_pending, &pending);
        if (instance->primary != NULL) primary_each_deferred(&instance->channels[i], append_pending, &pending);
    }
}
