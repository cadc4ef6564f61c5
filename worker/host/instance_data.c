/* The data path from source connections through the engine to the sinks. An input is acknowledged only after its
 * outputs have been passed to their connections. Once buffers have grown, this code makes no allocation, lock or system
 * call per event. */
#include <inttypes.h>

#include "common/base/clock.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "worker/engine/key.h"
#include "worker/host/follower.h"
#include "worker/host/journal.h"
#include "worker/connector/outbox.h"
#include "worker/host/standby.h"
#include "worker/host/trace.h"

#define TAPS_WAITING_MAX 1000u
#define GAP_LINE_EVERY_MS 1000u
#define SAID_EVERY_MS 60000u
#define DUE_AGAIN_MS 10u /* Retry interval for time-driven work under backpressure. */

/* ---- Counters ---- */
_Static_assert(sizeof(struct host_counts) % sizeof(uint64_t) == 0, "struct host_counts is an array of numbers");

_Static_assert((int)HOST_DEAD_LETTERS == PIPELINE_REJECT_REASONS, "the host and the engine must have the same reject reasons");

static void counts_collect(const struct instance *instance, struct host_counts *out)
{
    const struct pipeline_counters *c = pipeline_counters(instance->pipeline);
    *out = (struct host_counts){ .events_in = c->events_in,
                                 .events_matched = c->events_passed,
                                 .events_filtered = c->events_filtered + c->events_unrouted,
                                 .events_late = c->events_late,
                                 .events_unrouted = c->events_unrouted,
                                 .events_held = c->events_held,
                                 .events_of_others = c->events_of_others,
                                 .events_dead_lettered = c->events_rejected,
                                 .events_failed = c->events_failed,
                                 .events_out = c->outputs_published + c->outputs_terminal,
                                 .outputs_refused = instance->outputs_refused,
                                 .lost = instance->refused_lost + instance->outputs_left + c->outputs_dropped_topic + c->outputs_dropped_size,
                                 .errors_eval = c->errors_eval,
                                 .errors_publish = instance->errors_publish + c->outputs_dropped_topic + c->outputs_dropped_size,
                                 .last_event_wall_ms = c->last_event_ms };
    for (uint32_t i = 0; i < HOST_DEAD_LETTERS; i++) out->dead_letters[i] = c->rejected_by_reason[i];
    for (uint32_t i = 0; i < instance->lanes_count; i++) {
        const struct gap_counts *numbers = &instance->lanes[i].sequence.counts;
        out->input_gaps += numbers->missing;
        out->input_repeats += numbers->repeated + instance->lanes[i].sent_again;
        out->input_restarts += numbers->restarts;
        out->input_unnumbered += numbers->unnumbered;
    }
}
static void counts_publish(struct instance *instance)
{
    instance->forgotten = pipeline_measure(instance->pipeline);
    struct host_counts now;
    uint64_t words[SHARED_WORDS];
    struct shared_counts *shared = &instance->counts;
    counts_collect(instance, &now);
    memcpy(words, &now, sizeof words);
    uint64_t turn = atomic_load_explicit(&shared->turn, memory_order_relaxed);
    atomic_store_explicit(&shared->turn, turn + 1, memory_order_relaxed);
    atomic_thread_fence(memory_order_release);
    for (size_t i = 0; i < SHARED_WORDS; i++) atomic_store_explicit(&shared->words[i], words[i], memory_order_relaxed);
    atomic_store_explicit(&shared->taken, instance->taken, memory_order_relaxed);
    atomic_store_explicit(&shared->turn, turn + 2, memory_order_release);
}
/* Reads the counters under the seqlock. The reader retries during a write, so the writer never blocks. */
static uint64_t counts_read(struct shared_counts *shared, uint64_t words[SHARED_WORDS])
{
    uint64_t before, after, taken;
    do {
        before = atomic_load_explicit(&shared->turn, memory_order_acquire);
        for (size_t i = 0; i < SHARED_WORDS; i++) words[i] = atomic_load_explicit(&shared->words[i], memory_order_relaxed);
        taken = atomic_load_explicit(&shared->taken, memory_order_relaxed);
        atomic_thread_fence(memory_order_acquire);
        after = atomic_load_explicit(&shared->turn, memory_order_relaxed);
    } while (before != after || (before & 1u) != 0);
    return taken;
}
uint64_t instance_inputs_dropped(const struct instance *instance)
{
    uint64_t dropped = 0;
    for (uint32_t i = 0; i < instance->lanes_count; i++) dropped += atomic_load_explicit(&instance->lanes[i].stats.messages_dropped, memory_order_relaxed);
    return dropped;
}
void instance_counts(struct instance *instance, struct host_counts *out)
{
    uint64_t words[SHARED_WORDS], received = 0;
    uint64_t taken = counts_read(&instance->counts, words);
    memcpy(out, words, sizeof words);
    uint64_t dropped = instance_inputs_dropped(instance);
    for (uint32_t i = 0; i < instance->lanes_count; i++) received += atomic_load_explicit(&instance->lanes[i].stats.messages_received, memory_order_relaxed);
    out->events_in_flight = received > taken + dropped ? received - taken - dropped : 0;
    out->events_failed += dropped;
    out->errors_state += dropped;
    out->lost += dropped;
    out->events_in += dropped + out->events_in_flight;
}

/* ---- Outputs ---- */
void lane_publish(struct lane *lane, const struct connection_publication *publication)
{
    struct instance *instance = lane->instance;
    int rc = lane->connection == NULL ? ERR_CLOSED : lane->class->publish(lane->connection, publication);
    if (rc == 0) {
        lane->published++;
        lane->published_for = instance->cause;
        return;
    }
    instance->errors_publish++;
    lane_on_refused(lane, publication, rc == ERR_CLOSED ? "the connection is closed" : "the topic is invalid or the payload is too large");
}
/* If the input arrived on one of the target connector's channels, the output uses the same channel. It then precedes
 * the input's acknowledgement in the stream. */
void instance_publish(struct instance *instance, uint32_t lane_index, struct connection_publication *publication)
{
    bool is_own = instance->input != NULL && instance->input->first == lane_index;
    struct lane *lane = &instance->lanes[is_own ? instance->input->index : lane_index];
    if (instance->has_memory) publication->number = ++lane->made;
    if (instance->following != NULL) following_keep_output(lane, publication);
    else if (standby_is_holding(instance)) standby_hold_output(lane, publication);
    else lane_publish(lane, publication);
}
static void instance_log_line(const struct instance *instance, const struct pipeline_output *output)
{
    static const enum log_level levels[] = { LOG_DEBUG, LOG_INFO, LOG_WARN, LOG_ERROR };
    char line[512];
    if (instance->following != NULL) return; /* Only the primary logs. */
    size_t length = output->payload.length < sizeof line - 1 ? output->payload.length : sizeof line - 1;
    memcpy(line, output->payload.data, length);
    line[length] = '\0';
    log_event_at(levels[output->level], EVENT_PIPELINE_PRINT, "pipeline=%s line=%s", log_quote(instance->label), log_quote(line));
}
static void instance_capture(struct injection *injection, const struct pipeline_output *output)
{
    if (injection->outputs_count == injection->outputs_capacity) {
        injection->outputs_capacity = injection->outputs_capacity == 0 ? 16 : injection->outputs_capacity * 2;
        injection->outputs = mem_realloc_array(injection->outputs, injection->outputs_capacity, sizeof *injection->outputs);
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
static void instance_show(struct instance *instance, const struct pipeline_output *output)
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
    uint64_t hash = key_hash((struct key){ .data = output->topic.data, .length = (uint32_t)output->topic.length }, instance->outputs_hash);
    instance->outputs_hash = key_hash((struct key){ .data = (const char *)output->payload.data, .length = (uint32_t)output->payload.length }, hash);
}
void instance_on_output(void *self, const struct pipeline_output *output)
{
    struct instance *instance = self;
    if (output->kind == PIPELINE_OUTPUT_LINE) {
        instance_log_line(instance, output);
        return;
    }
    if (output->kind == PIPELINE_OUTPUT_PUBLISH && (instance->standby != NULL || instance->following != NULL)) hash_output(instance, output);
    if (output->kind == PIPELINE_OUTPUT_PUBLISH)
        instance_publish(instance, instance->lane_of_connector[output->connector],
                         &(struct connection_publication){ output->topic, output->payload, output->qos, output->retain, 0 });
    else if (instance->terminal_lane != PROGRAM_NONE)
        instance_publish(instance, instance->terminal_lane, &(struct connection_publication){ .payload = output->payload });
    if (instance->injection != NULL) instance_capture(instance->injection, output);
    if (atomic_load_explicit(&instance->taps, memory_order_relaxed) > 0) instance_show(instance, output);
}

/* ---- Inputs ---- */
/* Returns the index of the connector that a message belongs to, since connectors can share a channel. A retired channel
 * can match any connector. */
static uint32_t lane_connector(const struct lane *lane, struct text topic)
{
    const struct instance *instance = lane->instance;
    uint32_t first = PROGRAM_NONE;
    for (uint32_t i = 0; i < instance->program->connectors_count; i++) {
        if (instance->lane_of_connector[i] != lane->first && !lane->is_former) continue;
        if (pipeline_is_subscribed(instance->pipeline, i, topic)) return i;
        if (first == PROGRAM_NONE) first = i;
    }
    return first;
}
/* Logs a sequence gap, at most once per second and pipeline. The metric counts all gaps. */
static void gap_say(struct instance *instance, struct text topic, uint64_t number, uint64_t missing, uint64_t now_ms)
{
    if (instance->following != NULL || (instance->last_gap_line_ms != 0 && now_ms - instance->last_gap_line_ms < GAP_LINE_EVERY_MS)) return;
    instance->last_gap_line_ms = now_ms;
    text_builder_clear(&instance->scratch);
    text_append(&instance->scratch, topic);
    log_event(EVENT_INPUT_GAP, "pipeline=%s topic=%s missing=%" PRIu64 " before=%" PRIu64 " remedy=%s", log_quote(instance->label),
              log_quote(text_builder_cstr(&instance->scratch)), missing, number,
              log_quote("check the device, and the broker's queue limit and message expiry"));
}
static void lane_watch_numbers(struct lane *lane, const struct connection_message *message, const struct pipeline_result *result, uint64_t now_ms)
{
    if (result->numbered == PIPELINE_NOT_NUMBERED || lane->instance->is_one_of_many) return;
    if (result->numbered == PIPELINE_NUMBER_MISSING) {
        lane->sequence.counts.unnumbered++;
        return;
    }
    uint64_t missing = gap_watch_take(&lane->sequence, message->topic, result->number, message->is_duplicate);
    if (missing > 0) gap_say(lane->instance, message->topic, result->number, missing, now_ms);
}
static void lane_take_result(struct lane *lane, const struct connection_message *message, const struct pipeline_result *result, uint64_t now_ms)
{
    lane->sent_again += message->is_duplicate;
    lane_watch_numbers(lane, message, result, now_ms);
    if (result->fate == PIPELINE_REJECTED) instance_dead_letter(lane->instance, lane_connector(lane, message->topic), message->topic, result, now_ms);
}
/* A channel that failed to open has no capacity. Otherwise inputs would be acknowledged and their outputs lost. */
static bool lane_has_room(const struct lane *lane)
{
    if (lane->is_former) return true; /* A retired channel receives no outputs. */
    if (lane->connection == NULL) return lane->instance->is_closing;
    return !lane->class->is_full(lane->connection);
}
static bool instance_has_room(const struct instance *instance)
{
    if (instance->cut.is_reached) return false;
    if (instance->is_settling || fence_is_unread(&instance->fence) || (instance->standby != NULL && !standby_has_room(instance))) return false;
    for (uint32_t i = 0; i < instance->lanes_count; i++)
        if (!lane_has_room(&instance->lanes[i])) return false;
    return true;
}
bool lane_can_take(void *self)
{
    const struct lane *lane = self;
    return !pipeline_is_behind(lane->instance->pipeline) && instance_has_room(lane->instance);
}
/* False on a standby, which journals the received records directly (see standby.c). */
static bool instance_has_followers(const struct instance *instance)
{
    return instance->following == NULL && (instance->standby != NULL || instance->journal != NULL);
}
void instance_tell(struct instance *instance, const struct input_record *record)
{
    if (instance->standby != NULL) standby_tell(instance, record);
    if (instance->journal != NULL) journal_tell(instance, record);
}
static void flush_followers(struct instance *instance)
{
    if (instance->standby != NULL) standby_flush(instance);
    if (instance->journal != NULL) journal_flush(instance);
}
void lane_release(const struct lane *lane, uint64_t number)
{
    if (lane->connection != NULL && lane->class->release != NULL) lane->class->release(lane->connection, number);
}
static struct input_record lane_settled(const struct lane *lane)
{
    const uint64_t *from = &lane->connection->unreleased_from;
    return (struct input_record){ .kind = INPUT_SETTLED, .lane = (uint16_t)lane->index, .number = lane->connection->outbox->settled_number,
                                  .payload = bytes_of(from, *from == 0 ? 0 : sizeof *from) };
}
void lane_tell_unreleased(const struct lane *lane)
{
    if (lane->instance->standby == NULL || lane->qos_2_sinks == 0 || lane->connection == NULL || lane->connection->outbox == NULL) return;
    struct input_record settled = lane_settled(lane);
    standby_tell(lane->instance, &settled);
    standby_flush(lane->instance);
}
/* Replicates the delivery before sending PUBREL. Otherwise the standby would publish these outputs again after a
 * takeover. */
static void lane_settle_outputs(const struct lane *lane)
{
    struct instance *instance = lane->instance;
    const struct outbox *outbox = lane->connection->outbox;
    if (outbox == NULL || !instance->has_memory) return;
    struct input_record settled = lane_settled(lane);
    instance_tell(instance, &settled);
    bool is_held = standby_is_holding(instance);
    if (is_held) standby_hold_release(lane, outbox->settled_number);
    flush_followers(instance);
    if (!is_held) lane_release(lane, outbox->settled_number);
}
static bool lane_has_taken(struct lane *lane, uint16_t id, const struct connection_message *message)
{
    if (message->is_duplicate && message->has_new_id && recent_came_before(&lane->recent, message->topic, message->payload)) return true;
    return recent_take(&lane->recent, id, message->topic, message->payload, message->is_duplicate);
}
bool lane_take(struct lane *lane, const struct connection_message *message, uint64_t now_ms)
{
    struct instance *instance = lane->instance;
    struct pipeline_result result;
    uint16_t id = (uint16_t)message->ack;
    if (instance->has_memory && id != 0 && lane_has_taken(lane, id, message)) return false;
    if (instance_has_followers(instance))
        instance_tell(instance, &(struct input_record){ .kind = INPUT_MESSAGE, .lane = (uint16_t)lane->index, .packet_id = id, .number = now_ms,
                                                        .subscription = (uint16_t)message->subscription, .topic = message->topic,
                                                        .payload = message->payload });
    if (instance->shared_among > 0) pipeline_set_replicas(instance->pipeline, message->subscription);
    if (instance->tracer != NULL) trace_message(instance, lane, message, now_ms);
    instance->input = lane;
    pipeline_input(instance->pipeline, lane->index, message->topic, message->payload, now_ms, &result);
    lane_take_result(lane, message, &result, now_ms);
    while (result.has_more) {
        pipeline_next(instance->pipeline, &result);
        lane_take_result(lane, message, &result, now_ms);
    }
    instance->input = NULL;
    return true;
}
/* Acknowledges an input once it is replicated and its outputs are sent. */
static void lane_let_go(struct lane *lane, uint64_t ack, bool is_again)
{
    if (standby_is_holding(lane->instance)) standby_hold_ack(lane, ack, is_again);
    else if (is_again) lane_acknowledge_again(lane, ack);
    else lane_acknowledge(lane, ack);
}
void lane_on_message(void *self, const struct connection_message *message)
{
    struct lane *lane = self;
    struct instance *instance = lane->instance;
    /* Read the clock once per batch, because that costs as much as evaluating a filter. */
    if (message->received_ns != lane->received_ns) {
        lane->received_ns = message->received_ns;
        lane->received_wall_ms = clock_event_ms();
    }
    instance->cause = ++instance->taken;
    struct connection_message room;
    const struct connection_message *input = instance->shared_among > 0 ? cut_look(lane, message, &room) : message;
    bool is_new = input != NULL && lane_take(lane, input, lane->received_wall_ms);
    if (is_new && instance->processing_seconds != NULL)
        metric_observe(instance->processing_seconds, (double)(clock_monotonic_ns() - message->received_ns) / 1e9);
    if (instance->has_letters) instance_send_letters(instance);
    lane_let_go(lane, message->ack, !is_new);
}
/* True if the counter grew and was last logged over a minute ago. */
static bool must_say(const struct instance *instance, struct said *said, uint64_t count)
{
    uint64_t now_ms = uv_now(&instance->thread->loop);
    if (count == said->count || (said->at_ms != 0 && now_ms - said->at_ms < SAID_EVERY_MS)) return false;
    *said = (struct said){ .at_ms = now_ms, .count = count };
    return true;
}
/* Logs the cumulative counts of evaluation errors and exceeded runtime limits. */
static void limits_say(struct instance *instance)
{
    const struct pipeline_counters *c = pipeline_counters(instance->pipeline);
    uint64_t reached = c->errors_eval + c->outputs_dropped_topic + c->outputs_dropped_size + instance->forgotten + c->events_early;
    if (!must_say(instance, &instance->limits_said, reached)) return;
    const char *remedy = instance->forgotten > 0 ? "use shorter windows, fewer fields, or more replicas with a partition_key" : "run perun trace to inspect the inputs";
    log_event(EVENT_PIPELINE_ERROR, "pipeline=%s evaluations=%" PRIu64 " outputs_without_topic=%" PRIu64 " outputs_too_large=%" PRIu64 " forgotten=%" PRIu64
              " events_early=%" PRIu64 " remedy=%s", log_quote(instance->label), c->errors_eval, c->outputs_dropped_topic, c->outputs_dropped_size,
              instance->forgotten, c->events_early, log_quote(remedy));
}
static void dropped_say(struct instance *instance)
{
    uint64_t dropped = instance_inputs_dropped(instance);
    if (!must_say(instance, &instance->dropped_said, dropped)) return;
    log_event(EVENT_INPUTS_DROPPED, "pipeline=%s inputs=%" PRIu64 " remedy=%s", log_quote(instance->label), dropped,
              log_quote("publish and subscribe with QoS 1 and use the native client, so that the broker queues the inputs"));
}
static void late_say(struct instance *instance)
{
    const struct pipeline_counters *c = pipeline_counters(instance->pipeline);
    if (!must_say(instance, &instance->late_said, c->events_late)) return;
    log_event(EVENT_EVENTS_LATE, "pipeline=%s events=%" PRIu64 " last_late_by_ms=%" PRIu64 " remedy=%s", log_quote(instance->label), c->events_late,
              c->last_late_by_ms, log_quote("increase allowed_lateness, or decrease max_ahead if device clocks run fast"));
}
static void log_mismatches(struct instance *instance)
{
    struct pipeline_mismatch found;
    while (instance->following == NULL && pipeline_next_mismatch(instance->pipeline, &found)) {
        OWNED(text_builder) filter = { 0 }, received = { 0 }, fix = { 0 };
        text_append(&filter, found.filter);
        text_append(&received, found.received);
        program_append_type_fix(&fix, found.stream, found.received);
        log_event(EVENT_TYPE_MISMATCH, "pipeline=%s stream=%.*s topic=%s expected=%.*s received=%s remedy=%s",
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
    if (due_ms == UINT64_MAX) (void)uv_timer_stop(&instance->due);
    else (void)uv_timer_start(&instance->due, instance_on_due, timer_wait_ms(due_ms, now_ms), 0);
}
void instance_look_ahead(struct instance *instance)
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
    if (!instance_has_room(instance)) {
        instance_set_due(instance, now_ms + DUE_AGAIN_MS);
        return;
    }
    instance_tell(instance, &(struct input_record){ .kind = INPUT_CLOCK, .number = now_ms });
    pipeline_advance(instance->pipeline, now_ms);
    instance_batch_end(instance);
    if (was_behind && !pipeline_is_behind(instance->pipeline)) lane_on_room(&instance->lanes[0]);
}
static void tell_state(struct instance *instance)
{
    instance->has_told_state = true;
    instance_report_kind(instance, REPORT_REMEMBERS);
}
void instance_flush(struct instance *instance)
{
    if (instance->has_letters) instance_send_letters(instance);
    for (uint32_t i = 0; i < instance->lanes_count; i++)
        if (instance->lanes[i].connection != NULL) instance->lanes[i].class->flush(instance->lanes[i].connection);
}
void instance_batch_end(struct instance *instance)
{
    pipeline_batch_end(instance->pipeline);
    if (instance->standby != NULL) standby_tell_hash(instance);
    flush_followers(instance); /* Replicate and journal the inputs before sending their outputs. */
    instance_flush(instance);
    counts_publish(instance);
    if (instance->tracer != NULL) trace_flush(instance);
    limits_say(instance);
    late_say(instance);
    log_mismatches(instance);
    dropped_say(instance);
    instance_look_ahead(instance);
    if (!instance->has_told_state && pipeline_has_state(instance->pipeline)) tell_state(instance);
}
void lane_on_coming(void *self, struct bytes payload)
{
    const struct lane *lane = self;
    pipeline_prefetch(lane->instance->pipeline, payload);
}
void lane_on_batch_end(void *self)
{
    const struct lane *lane = self;
    if (lane->instance->has_memory) lane->connection->tells_ahead = pipeline_wants_prefetch(lane->instance->pipeline) ? PIPELINE_AHEAD : 0;
    instance_batch_end(lane->instance);
}
void lane_on_inputs_known(void *self, uint64_t but)
{
    struct lane *lane = self;
    recent_forget(&lane->recent, but);
    instance_tell(lane->instance, &(struct input_record){ .kind = INPUT_KNOWN, .lane = (uint16_t)lane->index, .number = but });
    flush_followers(lane->instance);
}
void lane_on_settled(void *self, uint32_t failed)
{
    struct lane *lane = self;
    if (lane->instance->has_letters) instance_send_letters(lane->instance);
    lane->settled = lane->connection->settled;
    lane_settle_outputs(lane);
    instance_release_acks(lane->instance);
    if (failed > 0) {
        lane->instance->errors_publish += failed;
        counts_publish(lane->instance);
    }
    instance_look_settled(lane->instance);
}
void lane_on_room(void *self)
{
    const struct lane *lane = self;
    struct instance *instance = lane->instance;
    /* The timer finishes the pending work first and then resumes the inputs. */
    if (pipeline_is_behind(instance->pipeline)) {
        instance_set_due(instance, 0);
        return;
    }
    for (uint32_t i = 0; i < instance->lanes_count; i++)
        if (instance->lanes[i].connection != NULL && instance->lanes[i].class->is_source) instance->lanes[i].class->resume(instance->lanes[i].connection);
}

/* ---- Pending outputs for the next instance ---- */
/* Header of a serialized undelivered output. Its input is already part of the state and will not be processed again, so
 * the next instance publishes the output before its own. */
struct owed {
    uint64_t number;
    uint32_t connector_bytes, topic_bytes, payload_bytes;
    uint8_t qos, retain;
};
void owed_write(struct bytes_buffer *out, const char *connector, const struct connection_publication *publication)
{
    struct owed head = { .connector_bytes = (uint32_t)strlen(connector), .topic_bytes = (uint32_t)publication->topic.length,
                         .payload_bytes = (uint32_t)publication->payload.length, .qos = publication->qos, .retain = publication->retain,
                         .number = publication->number };
    bytes_buffer_append(out, &head, sizeof head);
    bytes_buffer_append(out, connector, head.connector_bytes);
    bytes_buffer_append(out, publication->topic.data, head.topic_bytes);
    bytes_buffer_append(out, publication->payload.data, head.payload_bytes);
}
/* Counts an undelivered output as lost if inputs are acknowledged on arrival. Otherwise its input will be
 * redelivered. */
static void instance_leave_output(struct instance *instance)
{
    bool is_lost = false;
    for (uint32_t i = 0; i < instance->lanes_count; i++) is_lost |= instance->lanes[i].class->acks_early;
    instance->outputs_left += is_lost;
}
void lane_on_left(void *self, const struct connection_publication *publication)
{
    const struct lane *lane = self;
    struct bytes_buffer *owed = &lane->instance->owed;
    if (!lane->instance->is_handed_over || lane->is_former) {
        instance_leave_output(lane->instance);
        return;
    }
    struct connection_publication left = *publication;
    /* The output will be resent on the connector's first channel, which has its own numbering. */
    if (lane->first != lane->index) left.number = 0;
    owed_write(owed, lane->name, &left);
}
static uint32_t lane_of_name(const struct instance *instance, struct text connector)
{
    for (uint32_t i = 0; i < instance->program->connectors_count; i++)
        if (text_equal(instance->program->connectors[i].name, connector)) return instance->lane_of_connector[i];
    return PROGRAM_NONE;
}
static void publish_owed(struct instance *instance, struct text connector, const struct connection_publication *publication)
{
    uint32_t lane = lane_of_name(instance, connector);
    if (lane != PROGRAM_NONE) {
        lane_publish(&instance->lanes[lane], publication);
        return;
    }
    instance->errors_publish++;
    lane_say_refused(&instance->lanes[0], publication->topic, "the output's connector was removed from the program");
}
bool owed_read(struct bytes *in, struct text *connector, struct connection_publication *out)
{
    struct owed head;
    struct bytes name, topic, payload;
    if (!bytes_take(in, &head, sizeof head) || head.qos > 2 || head.retain > 1) return false;
    if (!bytes_cut(in, head.connector_bytes, &name) || !bytes_cut(in, head.topic_bytes, &topic) || !bytes_cut(in, head.payload_bytes, &payload)) return false;
    *connector = text_slice((const char *)name.data, name.length);
    *out = (struct connection_publication){ text_slice((const char *)topic.data, topic.length), payload, head.qos, head.retain == 1, head.number };
    return true;
}
bool instance_take_owed(struct instance *instance, struct bytes owed)
{
    struct text connector;
    struct connection_publication publication;
    for (struct bytes left = owed; left.length > 0;)
        if (!owed_read(&left, &connector, &publication)) return false;
    bytes_buffer_append(&instance->owed, owed.data, owed.length);
    return true;
}
void instance_publish_owed(struct instance *instance)
{
    struct text connector;
    struct connection_publication publication;
    for (struct bytes left = bytes_buffer_view(&instance->owed); owed_read(&left, &connector, &publication);) publish_owed(instance, connector, &publication);
    bytes_buffer_free(&instance->owed);
}

/* ---- Injection ---- */
void instance_inject(struct instance *instance, struct injection *injection)
{
    uint64_t start_ns = clock_monotonic_ns();
    instance->injection = injection;
    for (size_t i = 0; i < injection->events_count; i++) {
        struct pipeline_result result;
        struct text fields = injection->events[i].fields;
        struct input_record event = { .kind = INPUT_EVENT, .number = clock_event_ms(), .topic = injection->events[i].type,
                                      .payload = bytes_of(fields.data, fields.length) };
        instance_tell(instance, &event);
        if (instance->tracer != NULL) trace_event(instance, event.topic, event.payload, event.number);
        pipeline_inject(instance->pipeline, event.topic, event.payload, event.number, &result);
        if (result.fate == PIPELINE_REJECTED || result.fate == PIPELINE_FAILED) injection->failed++;
        else if (result.fate == PIPELINE_UNROUTED) injection->unrouted++;
        else injection->accepted++;
    }
    instance->injection = NULL;
    instance_batch_end(instance);
    injection->processing_us = (clock_monotonic_ns() - start_ns) / 1000;
}
