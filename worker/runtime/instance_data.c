/* The data path from source connections through the engine to the sinks. An input is acknowledged only after its
 * outputs have been passed to their connections. Once buffers have grown, this code makes no allocation, lock or system
 * call per event. */
#include <inttypes.h>

#include "common/base/clock.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "worker/engine/key.h"
#include "worker/replication/standby.h"
#include "worker/replication/journal.h"
#include "worker/connector/outbox.h"
#include "worker/replication/primary.h"
#include "worker/runtime/trace.h"

#define TAPS_WAITING_MAX 1000u
#define GAP_LINE_EVERY_MS 1000u
#define LOG_INTERVAL_MS 60000u
#define DUE_RETRY_MS 10u /* Retry interval for time-driven work under backpressure. */

/* ---- Counters ---- */
_Static_assert(sizeof(struct host_counts) % sizeof(uint64_t) == 0, "struct host_counts is an array of numbers");

_Static_assert((int)HOST_DEAD_LETTERS == PIPELINE_REJECT_REASONS,
               "the host and the engine must have the same reject reasons");

static void counts_collect(const struct instance *instance, struct host_counts *out)
{
    const struct pipeline_counters *c = pipeline_counters(instance->pipeline);
    *out = (struct host_counts){.events_in = c->events_in,
                                .events_matched = c->events_passed,
                                .events_filtered = c->events_filtered + c->events_unrouted,
                                .events_late = c->events_late,
                                .events_unrouted = c->events_unrouted,
                                .events_buffered = c->events_buffered,
                                .events_of_others = c->events_for_other_replicas,
                                .events_dead_lettered = c->events_rejected,
                                .events_failed = c->events_failed,
                                .events_out = c->outputs_published + c->outputs_terminal,
                                .outputs_refused = instance->outputs_refused,
                                .lost = instance->refused_lost + instance->outputs_undelivered +
                                        c->outputs_dropped_topic + c->outputs_dropped_size,
                                .errors_eval = c->errors_eval,
                                .errors_publish =
                                    instance->errors_publish + c->outputs_dropped_topic + c->outputs_dropped_size,
                                .last_event_wall_ms = c->last_event_ms};
    for (uint32_t i = 0; i < HOST_DEAD_LETTERS; i++) out->dead_letters[i] = c->rejected_by_reason[i];
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        const struct gap_counts *numbers = &instance->channels[i].sequence.counts;
        out->input_gaps += numbers->missing;
        out->input_repeats += numbers->repeated + instance->channels[i].redelivered;
        out->input_restarts += numbers->restarts;
        out->input_unnumbered += numbers->unnumbered;
    }
}
static void counts_publish(struct instance *instance)
{
    instance->evicted = pipeline_measure(instance->pipeline);
    struct host_counts now;
    uint64_t words[SHARED_WORDS];
    struct shared_counts *shared = &instance->counts;
    counts_collect(instance, &now);
    memcpy(words, &now, sizeof words);
    uint64_t sequence = atomic_load_explicit(&shared->sequence, memory_order_relaxed);
    atomic_store_explicit(&shared->sequence, sequence + 1, memory_order_relaxed);
    atomic_thread_fence(memory_order_release);
    for (size_t i = 0; i < SHARED_WORDS; i++) atomic_store_explicit(&shared->words[i], words[i], memory_order_relaxed);
    atomic_store_explicit(&shared->consumed, instance->consumed, memory_order_relaxed);
    atomic_store_explicit(&shared->sequence, sequence + 2, memory_order_release);
}
/* Reads the counters under the seqlock. The reader retries during a write, so the writer never blocks. */
static uint64_t counts_read(struct shared_counts *shared, uint64_t words[SHARED_WORDS])
{
    uint64_t before, after, consumed;
    do {
        before = atomic_load_explicit(&shared->sequence, memory_order_acquire);
        for (size_t i = 0; i < SHARED_WORDS; i++)
            words[i] = atomic_load_explicit(&shared->words[i], memory_order_relaxed);
        consumed = atomic_load_explicit(&shared->consumed, memory_order_relaxed);
        atomic_thread_fence(memory_order_acquire);
        after = atomic_load_explicit(&shared->sequence, memory_order_relaxed);
    } while (before != after || (before & 1u) != 0);
    return consumed;
}
uint64_t instance_inputs_dropped(const struct instance *instance)
{
    uint64_t dropped = 0;
    for (uint32_t i = 0; i < instance->channels_count; i++)
        dropped += atomic_load_explicit(&instance->channels[i].stats.messages_dropped, memory_order_relaxed);
    return dropped;
}
void instance_counts(struct instance *instance, struct host_counts *out)
{
    uint64_t words[SHARED_WORDS], received = 0;
    uint64_t consumed = counts_read(&instance->counts, words);
    memcpy(out, words, sizeof words);
    uint64_t dropped = instance_inputs_dropped(instance);
    for (uint32_t i = 0; i < instance->channels_count; i++)
        received += atomic_load_explicit(&instance->channels[i].stats.messages_received, memory_order_relaxed);
    out->events_in_flight = received > consumed + dropped ? received - consumed - dropped : 0;
    out->events_failed += dropped;
    out->errors_state += dropped;
    out->lost += dropped;
    out->events_in += dropped + out->events_in_flight;
}

/* ---- Outputs ---- */
void channel_publish(struct channel *channel, const struct connection_publication *publication)
{
    struct instance *instance = channel->instance;
    int rc = channel->connection == NULL ? ERR_CLOSED : channel->class->publish(channel->connection, publication);
    if (rc == 0) {
        channel->published++;
        channel->published_for = instance->cause;
        return;
    }
    instance->errors_publish++;
    channel_on_refused(channel, publication,
                       rc == ERR_CLOSED ? "the connection is closed"
                                        : "the topic is invalid or the payload is too large");
}
/* If the input arrived on one of the target connector's channels, the output uses the same channel. It then precedes
 * the input's acknowledgement in the stream. */
void instance_publish(struct instance *instance, uint32_t channel_index, struct connection_publication *publication)
{
    bool is_own = instance->input != NULL && instance->input->first == channel_index;
    struct channel *channel = &instance->channels[is_own ? instance->input->index : channel_index];
    if (instance->is_stateful) publication->number = ++channel->last_output_number;
    if (instance->standby != NULL)
        standby_buffer_output(channel, publication);
    else if (primary_is_deferring(instance))
        primary_defer_output(channel, publication);
    else
        channel_publish(channel, publication);
}
static void instance_log_line(const struct instance *instance, const struct pipeline_output *output)
{
    static const enum log_level levels[] = {LOG_DEBUG, LOG_INFO, LOG_WARN, LOG_ERROR};
    char line[512];
    if (instance->standby != NULL) return; /* Only the primary logs. */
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
static void instance_send_to_taps(struct instance *instance, const struct pipeline_output *output)
{
    if (atomic_load_explicit(&instance->taps_waiting, memory_order_relaxed) >= TAPS_WAITING_MAX) {
        instance->taps_skipped++;
        return;
    }
    struct instance_report *report = mem_zalloc(sizeof *report); /* This allocation occurs only while a tap is open. */
    report->kind = REPORT_OUTPUT;
    report->number = instance->taps_skipped;
    report->timestamp_ms = output->time_ms;
    report->type_bytes = output->event_type.length;
    text_append(&report->text, output->event_type);
    pipeline_output_fields(output, &report->text);
    instance->taps_skipped = 0;
    atomic_fetch_add_explicit(&instance->taps_waiting, 1, memory_order_relaxed);
    instance_report(instance, report);
}
static void hash_output(struct instance *instance, const struct pipeline_output *output)
{
    uint64_t hash = key_hash((struct key){.data = output->topic.data, .length = (uint32_t)output->topic.length},
                             instance->outputs_hash);
    instance->outputs_hash = key_hash(
        (struct key){.data = (const char *)output->payload.data, .length = (uint32_t)output->payload.length}, hash);
}
void instance_on_output(void *self, const struct pipeline_output *output)
{
    struct instance *instance = self;
    if (output->kind == PIPELINE_OUTPUT_LINE) {
        instance_log_line(instance, output);
        return;
    }
    if (output->kind == PIPELINE_OUTPUT_PUBLISH && (instance->primary != NULL || instance->standby != NULL))
        hash_output(instance, output);
    if (output->kind == PIPELINE_OUTPUT_PUBLISH)
        instance_publish(
            instance, instance->channel_of_connector[output->connector],
            &(struct connection_publication){output->topic, output->payload, output->qos, output->retain, 0});
    else if (instance->terminal_channel != PROGRAM_NONE)
        instance_publish(instance, instance->terminal_channel,
                         &(struct connection_publication){.payload = output->payload});
    if (instance->injection != NULL) instance_capture(instance->injection, output);
    if (atomic_load_explicit(&instance->taps, memory_order_relaxed) > 0) instance_send_to_taps(instance, output);
}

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
    if (instance->standby != NULL ||
        (instance->last_gap_line_ms != 0 && now_ms - instance->last_gap_line_ms < GAP_LINE_EVERY_MS))
        return;
    instance->last_gap_line_ms = now_ms;
    text_builder_clear(&instance->scratch);
    text_append(&instance->scratch, topic);
    log_event(EVENT_INPUT_GAP, "pipeline=%s topic=%s missing=%" PRIu64 " before=%" PRIu64 " fix=%s",
              log_quote(instance->label), log_quote(text_builder_cstr(&instance->scratch)), missing, number,
              log_quote("check the device, and the broker's queue limit and message expiry"));
}
static void channel_check_sequence(struct channel *channel, const struct connection_message *message,
                                   const struct pipeline_result *result, uint64_t now_ms)
{
    if (result->sequence_status == PIPELINE_SEQUENCE_UNUSED || channel->instance->is_load_balanced) return;
    if (result->sequence_status == PIPELINE_SEQUENCE_MISSING) {
        channel->sequence.counts.unnumbered++;
        return;
    }
    uint64_t missing =
        gap_watch_record(&channel->sequence, message->topic, result->sequence_number, message->is_duplicate);
    if (missing > 0) log_gap(channel->instance, message->topic, result->sequence_number, missing, now_ms);
}
static void channel_handle_result(struct channel *channel, const struct connection_message *message,
                                  const struct pipeline_result *result, uint64_t now_ms)
{
    channel->redelivered += message->is_duplicate;
    channel_check_sequence(channel, message, result, now_ms);
    if (result->outcome == PIPELINE_REJECTED)
        instance_dead_letter(channel->instance, channel_connector(channel, message->topic), message->topic, result,
                             now_ms);
}
/* A channel that failed to open has no capacity. Otherwise inputs would be acknowledged and their outputs lost. */
static bool channel_has_capacity(const struct channel *channel)
{
    if (channel->is_retired) return true; /* A retired channel receives no outputs. */
    if (channel->connection == NULL) return channel->instance->is_closing;
    return !channel->class->is_full(channel->connection);
}
static bool instance_has_capacity(const struct instance *instance)
{
    if (instance->rescale.is_reached) return false;
    if (instance->is_settling || fence_needs_check(&instance->fence) ||
        (instance->primary != NULL && !primary_has_capacity(instance)))
        return false;
    for (uint32_t i = 0; i < instance->channels_count; i++)
        if (!channel_has_capacity(&instance->channels[i])) return false;
    return true;
}
bool channel_can_take(void *self)
{
    const struct channel *channel = self;
    return !pipeline_is_behind(channel->instance->pipeline) && instance_has_capacity(channel->instance);
}
/* False on a standby, which journals the received records directly (see standby.c). */
static bool instance_is_replicating(const struct instance *instance)
{
    return instance->standby == NULL && (instance->primary != NULL || instance->journal != NULL);
}
void instance_replicate(struct instance *instance, const struct input_record *record)
{
    state_version_apply(&instance->copy.version, record);
    if (instance->primary != NULL) primary_replicate(instance, record);
    if (instance->journal != NULL) journal_append(instance, record);
}
static void flush_replication(struct instance *instance)
{
    if (instance->primary != NULL) primary_flush(instance);
    if (instance->journal != NULL) journal_flush(instance);
}
void channel_release(const struct channel *channel, uint64_t number)
{
    if (channel->connection != NULL && channel->class->release != NULL)
        channel->class->release(channel->connection, number);
}
static struct input_record channel_settled(const struct channel *channel)
{
    const uint64_t *from = &channel->connection->unreleased_from;
    return (struct input_record){.kind = INPUT_SETTLED,
                                 .channel = (uint16_t)channel->index,
                                 .number = channel->connection->outbox->settled_number,
                                 .payload = bytes_of(from, *from == 0 ? 0 : sizeof *from)};
}
void channel_replicate_unreleased(const struct channel *channel)
{
    if (channel->instance->primary == NULL || channel->qos_2_sinks == 0 || channel->connection == NULL ||
        channel->connection->outbox == NULL)
        return;
    struct input_record settled = channel_settled(channel);
    primary_replicate(channel->instance, &settled);
    primary_flush(channel->instance);
}
/* Replicates the delivery before sending PUBREL. Otherwise the standby would publish these outputs again after a
 * takeover. */
static void channel_settle_outputs(const struct channel *channel)
{
    struct instance *instance = channel->instance;
    const struct outbox *outbox = channel->connection->outbox;
    if (outbox == NULL || !instance->is_stateful) return;
    struct input_record settled = channel_settled(channel);
    instance_replicate(instance, &settled);
    bool is_deferred = primary_is_deferring(instance);
    if (is_deferred) primary_defer_release(channel, outbox->settled_number);
    flush_replication(instance);
    if (!is_deferred) channel_release(channel, outbox->settled_number);
}
static bool channel_is_duplicate(struct channel *channel, uint16_t id, const struct connection_message *message)
{
    if (message->is_duplicate && message->has_new_id &&
        dedup_window_match_content(&channel->dedup, message->topic, message->payload))
        return true;
    return dedup_window_check_and_add(&channel->dedup, id, message->topic, message->payload, message->is_duplicate);
}
bool channel_process(struct channel *channel, const struct connection_message *message, uint64_t now_ms)
{
    struct instance *instance = channel->instance;
    struct pipeline_result result;
    uint16_t id = (uint16_t)message->ack;
    if (instance->is_stateful && id != 0 && channel_is_duplicate(channel, id, message)) return false;
    if (instance_is_replicating(instance))
        instance_replicate(instance, &(struct input_record){.kind = INPUT_MESSAGE,
                                                            .channel = (uint16_t)channel->index,
                                                            .packet_id = id,
                                                            .number = now_ms,
                                                            .subscription = (uint16_t)message->subscription,
                                                            .topic = message->topic,
                                                            .payload = message->payload});
    if (instance->partition_replicas > 0) pipeline_set_replicas(instance->pipeline, message->subscription);
    if (instance->tracer != NULL) trace_message(instance, channel, message, now_ms);
    instance->input = channel;
    pipeline_input(instance->pipeline, channel->index, message->topic, message->payload, now_ms, &result);
    channel_handle_result(channel, message, &result, now_ms);
    while (result.has_more) {
        pipeline_next(instance->pipeline, &result);
        channel_handle_result(channel, message, &result, now_ms);
    }
    instance->input = NULL;
    return true;
}
/* Acknowledges an input once it is replicated and its outputs are sent. */
static void channel_ack_when_safe(struct channel *channel, uint64_t ack, bool is_duplicate)
{
    if (primary_is_deferring(channel->instance))
        primary_defer_ack(channel, ack, is_duplicate);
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
    if (message->received_ns != channel->received_ns) {
        channel->received_ns = message->received_ns;
        channel->received_wall_ms = clock_event_ms();
    }
    instance->cause = ++instance->consumed;
    struct connection_message scratch;
    const struct connection_message *input =
        instance->partition_replicas > 0 ? rescale_inspect(channel, message, &scratch) : message;
    bool is_new = input != NULL && channel_process(channel, input, channel->received_wall_ms);
    if (is_new && instance->processing_seconds != NULL)
        metric_observe(instance->processing_seconds, (double)(clock_monotonic_ns() - message->received_ns) / 1e9);
    if (instance->has_dead_letters) instance_send_dead_letters(instance);
    channel_ack_when_safe(channel, message->ack, !is_new);
}
/* True if the counter grew and was last logged over a minute ago. */
static bool should_log(const struct instance *instance, struct log_throttle *throttle, uint64_t count)
{
    uint64_t now_ms = uv_now(&instance->thread->loop);
    if (count == throttle->count || (throttle->at_ms != 0 && now_ms - throttle->at_ms < LOG_INTERVAL_MS)) return false;
    *throttle = (struct log_throttle){.at_ms = now_ms, .count = count};
    return true;
}
/* Logs the cumulative counts of evaluation errors and exceeded runtime limits. */
static void log_limits(struct instance *instance)
{
    const struct pipeline_counters *c = pipeline_counters(instance->pipeline);
    uint64_t reached =
        c->errors_eval + c->outputs_dropped_topic + c->outputs_dropped_size + instance->evicted + c->events_early;
    if (!should_log(instance, &instance->limits_log, reached)) return;
    const char *fix = instance->evicted > 0 ? "use shorter windows, fewer fields, or more replicas with a partition_key"
                                            : "run perun trace to inspect the inputs";
    log_event(EVENT_PIPELINE_ERROR,
              "pipeline=%s evaluations=%" PRIu64 " outputs_without_topic=%" PRIu64 " outputs_too_large=%" PRIu64
              " evicted=%" PRIu64 " events_early=%" PRIu64 " fix=%s",
              log_quote(instance->label), c->errors_eval, c->outputs_dropped_topic, c->outputs_dropped_size,
              instance->evicted, c->events_early, log_quote(fix));
}
static void log_dropped(struct instance *instance)
{
    uint64_t dropped = instance_inputs_dropped(instance);
    if (!should_log(instance, &instance->dropped_log, dropped)) return;
    log_event(
        EVENT_INPUTS_DROPPED, "pipeline=%s inputs=%" PRIu64 " fix=%s", log_quote(instance->label), dropped,
        log_quote("publish and subscribe with QoS 1 and use the native client, so that the broker queues the inputs"));
}
static void log_late(struct instance *instance)
{
    const struct pipeline_counters *c = pipeline_counters(instance->pipeline);
    if (!should_log(instance, &instance->late_log, c->events_late)) return;
    log_event(EVENT_EVENTS_LATE, "pipeline=%s events=%" PRIu64 " last_late_by_ms=%" PRIu64 " fix=%s",
              log_quote(instance->label), c->events_late, c->last_late_by_ms,
              log_quote("increase allowed_lateness, or decrease max_ahead if device clocks run fast"));
}
static void log_mismatches(struct instance *instance)
{
    struct pipeline_mismatch found;
    while (instance->standby == NULL && pipeline_next_mismatch(instance->pipeline, &found)) {
        OWNED(text_builder) filter = {0}, received = {0}, fix = {0};
        text_append(&filter, found.filter);
        text_append(&received, found.received);
        program_append_type_fix(&fix, found.stream, found.received);
        log_event(EVENT_TYPE_MISMATCH, "pipeline=%s stream=%.*s topic=%s expected=%.*s received=%s fix=%s",
                  log_quote(instance->label), TEXT_ARGS(found.stream), log_quote(text_builder_cstr(&filter)),
                  TEXT_ARGS(found.expected), log_quote(text_builder_cstr(&received)),
                  log_quote(text_builder_cstr(&fix)));
    }
}
/* Rearms the timer only if the deadline changed, which most batches do not cause. */
static void instance_set_due(struct instance *instance, uint64_t due_ms)
{
    if (due_ms == instance->due_ms || instance->is_closing) return;
    uint64_t now_ms = clock_event_ms();
    instance->due_ms = due_ms;
    if (due_ms == UINT64_MAX)
        (void)uv_timer_stop(&instance->due);
    else
        (void)uv_timer_start(&instance->due, instance_on_due, timer_wait_ms(due_ms, now_ms), 0);
}
void instance_schedule_due(struct instance *instance)
{
    int64_t due_ms = pipeline_due_ms(instance->pipeline);
    instance_set_due(instance, due_ms == INT64_MAX ? UINT64_MAX : (uint64_t)due_ms);
}
void instance_on_due(uv_timer_t *timer)
{
    struct instance *instance = container_of(timer, struct instance, due);
    uint64_t now_ms = clock_event_ms();
    instance->due_ms = UINT64_MAX;
    if (instance->is_closing) return;
    bool was_behind = pipeline_is_behind(instance->pipeline);
    if (!instance_has_capacity(instance)) {
        instance_set_due(instance, now_ms + DUE_RETRY_MS);
        return;
    }
    instance_replicate(instance, &(struct input_record){.kind = INPUT_CLOCK, .number = now_ms});
    pipeline_advance(instance->pipeline, now_ms);
    instance_batch_end(instance);
    if (was_behind && !pipeline_is_behind(instance->pipeline)) channel_on_capacity(&instance->channels[0]);
}
static void report_has_state(struct instance *instance)
{
    instance->has_reported_state = true;
    instance_report_kind(instance, REPORT_HAS_STATE);
}
void instance_flush(struct instance *instance)
{
    if (instance->has_dead_letters) instance_send_dead_letters(instance);
    for (uint32_t i = 0; i < instance->channels_count; i++)
        if (instance->channels[i].connection != NULL)
            instance->channels[i].class->flush(instance->channels[i].connection);
}
void instance_batch_end(struct instance *instance)
{
    pipeline_batch_end(instance->pipeline);
    if (instance->primary != NULL) primary_replicate_hash(instance);
    flush_replication(instance); /* Replicate and journal the inputs before sending their outputs. */
    instance_flush(instance);
    counts_publish(instance);
    if (instance->tracer != NULL) trace_flush(instance);
    log_limits(instance);
    log_late(instance);
    log_mismatches(instance);
    log_dropped(instance);
    instance_schedule_due(instance);
    if (!instance->has_reported_state && pipeline_has_state(instance->pipeline)) report_has_state(instance);
}
void channel_on_lookahead(void *self, struct bytes payload)
{
    const struct channel *channel = self;
    pipeline_prefetch(channel->instance->pipeline, payload);
}
void channel_on_batch_end(void *self)
{
    const struct channel *channel = self;
    if (channel->instance->is_stateful)
        channel->connection->lookahead =
            pipeline_should_prefetch(channel->instance->pipeline) ? PIPELINE_PREFETCH_DISTANCE : 0;
    instance_batch_end(channel->instance);
}
void channel_on_acks_confirmed(void *self, uint64_t unconfirmed_count)
{
    struct channel *channel = self;
    dedup_window_trim(&channel->dedup, unconfirmed_count);
    instance_replicate(channel->instance, &(struct input_record){.kind = INPUT_ACKS_CONFIRMED,
                                                                 .channel = (uint16_t)channel->index,
                                                                 .number = unconfirmed_count});
    flush_replication(channel->instance);
}
void channel_on_settled(void *self, uint32_t failed)
{
    struct channel *channel = self;
    if (channel->instance->has_dead_letters) instance_send_dead_letters(channel->instance);
    channel->settled = channel->connection->settled;
    channel_settle_outputs(channel);
    instance_release_acks(channel->instance);
    if (failed > 0) {
        channel->instance->errors_publish += failed;
        counts_publish(channel->instance);
    }
    instance_check_settled(channel->instance);
}
void channel_on_capacity(void *self)
{
    const struct channel *channel = self;
    struct instance *instance = channel->instance;
    /* The timer finishes the pending work first and then resumes the inputs. */
    if (pipeline_is_behind(instance->pipeline)) {
        instance_set_due(instance, 0);
        return;
    }
    for (uint32_t i = 0; i < instance->channels_count; i++)
        if (instance->channels[i].connection != NULL && instance->channels[i].class->is_source)
            instance->channels[i].class->resume(instance->channels[i].connection);
}

/* ---- Pending outputs for the next instance ---- */
/* Header of a serialized undelivered output. Its input is already part of the state and will not be processed again, so
 * the next instance publishes the output before its own. */
struct pending_output {
    uint64_t number;
    uint32_t connector_bytes, topic_bytes, payload_bytes;
    uint8_t qos, retain;
};
void pending_output_write(struct bytes_buffer *out, const char *connector,
                          const struct connection_publication *publication)
{
    struct pending_output head = {.connector_bytes = (uint32_t)strlen(connector),
                                  .topic_bytes = (uint32_t)publication->topic.length,
                                  .payload_bytes = (uint32_t)publication->payload.length,
                                  .qos = publication->qos,
                                  .retain = publication->retain,
                                  .number = publication->number};
    bytes_buffer_append(out, &head, sizeof head);
    bytes_buffer_append(out, connector, head.connector_bytes);
    bytes_buffer_append(out, publication->topic.data, head.topic_bytes);
    bytes_buffer_append(out, publication->payload.data, head.payload_bytes);
}
/* Counts an undelivered output as lost if inputs are acknowledged on arrival. Otherwise its input will be
 * redelivered. */
static void instance_count_undelivered(struct instance *instance)
{
    bool is_lost = false;
    for (uint32_t i = 0; i < instance->channels_count; i++) is_lost |= instance->channels[i].class->acks_early;
    instance->outputs_undelivered += is_lost;
}
void channel_on_undelivered(void *self, const struct connection_publication *publication)
{
    const struct channel *channel = self;
    struct bytes_buffer *pending_outputs = &channel->instance->pending_outputs;
    bool is_saved = channel->instance->is_handed_over || channel->instance->journal != NULL;
    if (!is_saved || channel->is_retired) {
        instance_count_undelivered(channel->instance);
        return;
    }
    struct connection_publication left = *publication;
    /* The output will be resent on the connector's first channel, which has its own numbering. */
    if (channel->first != channel->index) left.number = 0;
    pending_output_write(pending_outputs, channel->name, &left);
}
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
    if (channel != PROGRAM_NONE) {
        channel_publish(&instance->channels[channel], publication);
        return;
    }
    instance->errors_publish++;
    channel_log_refused(&instance->channels[0], publication->topic,
                        "the output's connector was removed from the program");
}
bool pending_output_read(struct bytes *in, struct text *connector, struct connection_publication *out)
{
    struct pending_output head;
    struct bytes name, topic, payload;
    if (!bytes_take(in, &head, sizeof head) || head.qos > 2 || head.retain > 1) return false;
    if (!bytes_cut(in, head.connector_bytes, &name) || !bytes_cut(in, head.topic_bytes, &topic) ||
        !bytes_cut(in, head.payload_bytes, &payload))
        return false;
    *connector = text_slice((const char *)name.data, name.length);
    *out = (struct connection_publication){text_slice((const char *)topic.data, topic.length), payload, head.qos,
                                           head.retain == 1, head.number};
    return true;
}
bool instance_load_pending_outputs(struct instance *instance, struct bytes pending_outputs)
{
    struct text connector;
    struct connection_publication publication;
    for (struct bytes left = pending_outputs; left.length > 0;)
        if (!pending_output_read(&left, &connector, &publication)) return false;
    bytes_buffer_append(&instance->pending_outputs, pending_outputs.data, pending_outputs.length);
    return true;
}
void instance_publish_pending_outputs(struct instance *instance)
{
    struct text connector;
    struct connection_publication publication;
    for (struct bytes left = bytes_buffer_view(&instance->pending_outputs);
         pending_output_read(&left, &connector, &publication);)
        publish_pending_output(instance, connector, &publication);
    bytes_buffer_free(&instance->pending_outputs);
}

/* ---- Injection ---- */
void instance_inject(struct instance *instance, struct injection *injection)
{
    uint64_t start_ns = clock_monotonic_ns();
    instance->injection = injection;
    for (size_t i = 0; i < injection->events_count; i++) {
        struct pipeline_result result;
        struct text fields = injection->events[i].fields;
        struct input_record event = {.kind = INPUT_EVENT,
                                     .number = clock_event_ms(),
                                     .topic = injection->events[i].type,
                                     .payload = bytes_of(fields.data, fields.length)};
        instance_replicate(instance, &event);
        if (instance->tracer != NULL) trace_event(instance, event.topic, event.payload, event.number);
        pipeline_inject(instance->pipeline, event.topic, event.payload, event.number, &result);
        if (result.outcome == PIPELINE_REJECTED || result.outcome == PIPELINE_FAILED)
            injection->failed++;
        else if (result.outcome == PIPELINE_UNROUTED)
            injection->unrouted++;
        else
            injection->accepted++;
    }
    instance->injection = NULL;
    instance_batch_end(instance);
    injection->processing_us = (clock_monotonic_ns() - start_ns) / 1000;
}
