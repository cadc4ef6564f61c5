/* Resends the active alarms to the sinks that need it, such as Alertmanager. Primary only.
 *
 * A resend is appended to the sink's queue like any output. The engine's state corresponds to the end of that queue, so
 * the resend is in order with the transitions. It is logged in full, because a standby may order its keys differently.
 */
#include "worker/runtime/output/resend.h"

#include "common/catalog/connector_type.h"
#include "common/engine/alarms.h"
#include "worker/runtime/feed/feed_data.h"
#include "worker/runtime/input/cursor.h"
#include "worker/runtime/input/timekeeping.h"
#include "worker/runtime/output/output.h"
#include "worker/runtime/output/output_queue.h"
#include "worker/runtime/phases.h"
#include "worker/runtime/runner.h"
#include "worker/runtime/runner_data.h"
#include "worker/runtime/sessions/channel.h"

/* A part of a round ends at either limit. Each call of the engine takes about a millisecond. */
#define RESEND_CALLS_MAX 20u
#define RESEND_OUTPUTS 2000u

struct resend_part {
    struct channel *channel;
    struct bytes_buffer record;
    uint32_t outputs;
};

static void on_resent(void *self, const struct pipeline_output *output)
{
    struct resend_part *part = self;
    struct runner *runner = part->channel->runner;
    struct connection_publication publication = {
        .payload = output->payload, .delivery = output->delivery, .traits = output->traits};
    part->outputs++;
    part->record.length = 0;
    pending_output_write(&part->record, &publication);
    runner_log(runner, (struct input_record){.kind = INPUT_LETTER,
                                             .channel = (uint16_t)part->channel->index,
                                             .number = runner->data->logged_ms,
                                             .payload = bytes_buffer_view(&part->record)});
    runner_publish(runner, part->channel->index, &publication);
}

/* Advances to the next `.to` of the channel, unless the round is at one. Returns false at the end of the program. */
static bool find_sink(const struct channel *channel, struct alarm_resend *round)
{
    const struct runner *runner = channel->runner;
    for (; round->stream < runner->program->streams_count; round->stream++, round->at = 0) {
        const struct program_stream *stream = &runner->program->streams[round->stream];
        for (; round->at < stream->operators_count; round->at++) {
            const struct program_operator *op = &stream->operators[round->at];
            if (op->kind == OPERATOR_TO && runner->channel_of_connector[op->sink.connector] == channel->index)
                return true;
        }
    }
    return false;
}

static void resend_part(struct channel *channel)
{
    struct runner *runner = channel->runner;
    struct alarm_resend *round = &channel->data->resend;
    struct resend_part part = {.channel = channel};
    uint64_t now_ms = runner->data->logged_ms = timekeeping_peek(runner);
    for (uint32_t calls = 0; calls < RESEND_CALLS_MAX && part.outputs < RESEND_OUTPUTS; calls++) {
        round->is_active = find_sink(channel, round);
        if (!round->is_active) break;
        if (!alarms_render(runner->pipeline, round->stream, round->at, now_ms, &round->position, on_resent, &part))
            continue;
        round->at++;
        round->position = 0;
    }
    bytes_buffer_free(&part.record);
    if (part.outputs == 0) return;
    round->last_number = output_queue_last_number(channel_queue(channel));
    replication_flush(runner->replication);
    runner_flush(runner);
}

/* A sink that is down or slow thus has at most one part in its queue, and a busy one still gets the next part. */
static bool has_delivered_part(const struct channel *channel)
{
    const struct output_queue *queue = channel_queue(channel);
    struct alarm_resend *round = &channel->data->resend;
    if (!channel->runner->has_feed) return !channel->class->sink->is_full(channel->data->connection);
    /* A discard lowers the numbers. */
    if (round->last_number > output_queue_last_number(queue)) round->last_number = output_queue_last_number(queue);
    return queue->settled_number >= round->last_number;
}

/* A reconnect also starts a round, because the server may have restarted. */
static void resend_if_due(struct channel *channel)
{
    struct alarm_resend *round = &channel->data->resend;
    uint64_t now_ms = uv_now(&channel->runner->thread->loop), connections = channel->data->connections;
    if (!has_delivered_part(channel)) return;
    if (!round->is_active && (now_ms >= round->next_round_ms || round->connections != connections))
        *round = (struct alarm_resend){
            .next_round_ms = now_ms + connector_param_number(&channel->params, channel->class->type, "resend_ms"),
            .connections = connections,
            .is_active = true};
    if (round->is_active) resend_part(channel);
}

void runner_resend_alarms(struct runner *runner)
{
    if (!runner->program->has_alarms || runner->data->is_frozen || runner->member->is_converting) return;
    for (uint32_t i = 0; i < runner->channels_count; i++) {
        struct channel *channel = runner->channels[i];
        if (!channel->is_retired && channel->data->phase == CHANNEL_READY &&
            connector_has_capability(text_of(channel->class->type), NULL, CONNECTOR_ALARMS))
            resend_if_due(channel);
    }
}
