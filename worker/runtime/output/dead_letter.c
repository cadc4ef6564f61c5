/* Handles undecodable inputs and refused outputs. Each one is counted and, if a destination is configured, published as
 * a dead letter with a Base64-encoded payload. Logging is limited to one line per second and pipeline, so that bad
 * input cannot flood the log. */
#include "worker/runtime/output/dead_letter.h"

#include <inttypes.h>

#include "common/base/base64.h"
#include "common/base/clock.h"
#include "common/base/log.h"
#include "common/base/restricted.h"
#include "common/catalog/connector_type.h"
#include "common/json/value.h"
#include "worker/runtime/health/conditions.h"
#include "worker/runtime/input/acks.h"
#include "worker/runtime/input/cursor.h"
#include "worker/runtime/inspect/tail.h"
#include "worker/runtime/inspect/trace_delivery.h"
#include "worker/runtime/output/output.h"
#include "worker/runtime/output/output_queue.h"
#include "worker/runtime/runner.h"
#include "worker/runtime/runner_data.h"
#include "worker/runtime/sessions/channel.h"

#define SAMPLE_EVERY_MS 1000u
#define SAMPLE_BYTES_MAX 256u

void dead_letter_append(struct text_builder *out, const struct dead_letter *letter)
{
    struct bytes payload = letter->payload;
    if (payload.length > DEAD_LETTER_PAYLOAD_BYTES_MAX) payload.length = DEAD_LETTER_PAYLOAD_BYTES_MAX;
    struct json_writer w = json_writer_of(out);
    json_begin_object(&w);
    json_field_cstr(&w, "reason", letter->reason);
    if (letter->cause != NULL) json_field_cstr(&w, "cause", letter->cause);
    if (letter->connector != NULL) json_field_cstr(&w, "connector", letter->connector);
    json_field_text(&w, "topic", letter->topic);
    json_field_cstr(&w, "pipeline", letter->pipeline);
    json_field_cstr(&w, "worker", letter->worker);
    json_field_time(&w, "at", letter->at_wall_ms);
    text_append_cstr(out, ",\"payload\":\"");
    base64_append(out, payload);
    text_append_char(out, '"');
    json_field_bool(&w, "truncated", payload.length < letter->payload.length);
    json_end_object(&w);
}
void dead_letter_append_sample(struct text_builder *out, struct bytes payload, size_t bytes_max)
{
    text_append_char(out, '"');
    for (size_t i = 0; i < payload.length && i < bytes_max; i++) {
        uint8_t c = payload.data[i];
        if (c == '"' || c == '\\')
            text_append_format(out, "\\%c", c);
        else if (c < 0x20 || c >= 0x7F)
            text_append_format(out, "\\x%02x", c);
        else
            text_append_char(out, (char)c);
    }
    text_append_char(out, '"');
}

/* ---- Rejected and late inputs ---- */
static void copy_topic(char shown[SHOWN_TOPIC_BYTES], struct text topic)
{
    size_t length = topic.length < SHOWN_TOPIC_BYTES - 1 ? topic.length : SHOWN_TOPIC_BYTES - 1;
    memcpy(shown, topic.data == NULL ? "" : topic.data, length);
    shown[length] = '\0';
}
static void dead_letter_sample(struct runner *runner, const char *reason, struct text topic, struct bytes payload,
                               uint64_t now_ms)
{
    if (runner->replication->standby != NULL) return; /* Only the primary logs. */
    if (runner->data->last_sample_ms != 0 && now_ms - runner->data->last_sample_ms < SAMPLE_EVERY_MS) {
        runner->data->samples_skipped++;
        return;
    }
    char shown_topic[SHOWN_TOPIC_BYTES];
    copy_topic(shown_topic, topic);
    text_builder_clear(&runner->data->scratch);
    dead_letter_append_sample(&runner->data->scratch, payload, SAMPLE_BYTES_MAX);
    log_once(EVENT_DEAD_LETTER, "pipeline=%s reason=%s topic=%s bytes=%zu suppressed=%" PRIu64 " payload=%s",
             log_quote(runner->label), reason, log_quote(shown_topic), payload.length, runner->data->samples_skipped,
             text_builder_cstr(&runner->data->scratch));
    runner->data->last_sample_ms = now_ms;
    runner->data->samples_skipped = 0;
}
/* Returns NULL unless the input was rejected at a limit. condition_is_minor relies on that. */
static const char *fix_of_limit(const struct runner *runner, const char *reason)
{
    if (strcmp(reason, "limit_exceeded") == 0)
        return "correct the publisher, or shorten the value in the rule before it is used, as with substring()";
    if (strcmp(reason, "too_deep") == 0) return "nest the payload at most 64 levels deep";
    if (strcmp(reason, "time_ahead") == 0 &&
        pipeline_memory_bytes(runner->pipeline) * 2 >= pipeline_budget_bytes(runner->pipeline))
        return "correct the device's clock, or raise state.budget so that events from the future can wait";
    if (strcmp(reason, "too_large") != 0) return NULL;
    return "split the message at the publisher; the fixed limits are 1 MiB, 1,024 fields and 10,000 events, and "
           "some formats have further limits";
}
/* A loss at a limit takes precedence over invalid inputs until the condition clears. */
static void count_rejection(struct runner *runner, struct text topic, const struct pipeline_result *result)
{
    struct condition *condition = &runner->data->health.conditions[CONDITION_INPUTS_REJECTED];
    const char *fix = fix_of_limit(runner, result->reason);
    if (fix != NULL && condition->fix == NULL) condition->is_observed = false;
    if (!condition_count(runner, CONDITION_INPUTS_REJECTED, 1)) return;
    if (fix == NULL && condition->fix != NULL && condition->is_active) return;
    condition_observe(runner, CONDITION_INPUTS_REJECTED, fix, "%s on topic %.*s%s%s", result->reason, TEXT_ARGS(topic),
                      result->cause == NULL ? "" : RESTRICTED_DETAIL, result->cause == NULL ? "" : result->cause);
}
static void count_input(struct runner *runner, struct text topic, const struct pipeline_result *result)
{
    if (result->outcome == PIPELINE_REJECTED) {
        count_rejection(runner, topic, result);
    } else if (condition_count(runner, CONDITION_INPUTS_LATE, 1)) {
        condition_observe(runner, CONDITION_INPUTS_LATE, NULL, "%" PRIu64 " ms late on topic %.*s",
                          pipeline_counters(runner->pipeline)->last_late_by_ms, TEXT_ARGS(topic));
    }
}
void runner_dead_letter(struct runner *runner, uint32_t connector, struct text topic,
                        const struct pipeline_result *result, uint64_t now_ms)
{
    const struct dead_letter_target *target = &runner->dead_letters[connector];
    const char *reason = result->outcome == PIPELINE_REJECTED ? result->reason : PIPELINE_LATE_REASON;
    count_input(runner, topic, result);
    if (result->outcome == PIPELINE_REJECTED)
        dead_letter_sample(runner, reason, topic, result->rejected, now_ms);
    else
        copy_topic(runner->data->late_topic, topic);
    if (result->dead_letter_topic.length > 0) /* A dead-letter topic set in the program receives the raw payload. */
        runner_publish(runner, runner->channel_of_connector[result->dead_letter_connector],
                       &(struct connection_publication){.topic = result->dead_letter_topic,
                                                        .payload = result->rejected,
                                                        .reason = dead_letter_reason_code(reason),
                                                        .delivery = DELIVERY_AT_LEAST_ONCE});
    if (target->channel == PROGRAM_NONE) return;
    text_builder_clear(&runner->data->scratch);
    dead_letter_append(&runner->data->scratch, &(struct dead_letter){.reason = reason,
                                                                     .cause = result->cause,
                                                                     .topic = topic,
                                                                     .pipeline = runner->label,
                                                                     .worker = runner->worker_id,
                                                                     .at_wall_ms = now_ms,
                                                                     .payload = result->rejected});
    runner_publish(runner, target->channel,
                   &(struct connection_publication){
                       .topic = text_of(target->topic),
                       .reason = dead_letter_reason_code(reason),
                       .delivery = DELIVERY_AT_LEAST_ONCE,
                       .payload = bytes_of(runner->data->scratch.data, runner->data->scratch.length)});
}

/* ---- Refused outputs ---- */
/* Logs a refused output, with a rate limit. */
static void runner_log_refused(struct runner *runner, struct text connector, struct text topic, const char *reason)
{
    uint64_t now_ms = uv_now(&runner->thread->loop);
    if (runner->data->last_refusal_ms != 0 && now_ms - runner->data->last_refusal_ms < SAMPLE_EVERY_MS) {
        runner->data->refusals_skipped++;
        return;
    }
    char shown_topic[SHOWN_TOPIC_BYTES];
    copy_topic(shown_topic, topic);
    log_once(EVENT_OUTPUT_REFUSED, "pipeline=%s connector=%.*s topic=%s reason=%s suppressed=%" PRIu64,
             log_quote(runner->label), TEXT_ARGS(connector), log_quote(shown_topic), log_quote(reason),
             runner->data->refusals_skipped);
    runner->data->last_refusal_ms = now_ms;
    runner->data->refusals_skipped = 0;
}
static void count_output(const struct channel *channel, enum condition_type type, struct text topic, const char *reason)
{
    if (!condition_count(channel->runner, type, 1)) return;
    const struct topic_syntax *syntax = connector_type_find(text_of(channel->class->type))->topics;
    if (topic.length == 0 || syntax == NULL || syntax->is_optional || channel->targets.tables_count > 0)
        condition_observe(channel->runner, type, NULL, "connector %s: %s", channel->name, reason);
    else
        condition_observe(channel->runner, type, NULL, "connector %s: %s (%s %.*s)", channel->name, reason,
                          syntax->argument, TEXT_ARGS(text_prefix(topic, SHOWN_TOPIC_BYTES)));
}

static void report_refusal(struct channel *channel, const struct connection_publication *output, const char *cause,
                           bool is_lost)
{
    struct runner *runner = channel->runner;
    runner_log_refused(runner, text_of(channel->name), output->topic, cause);
    if (tail_is_active(runner->tail)) tail_on_refused(channel, output, cause);
    runner->data->refused_lost += is_lost;
    count_output(channel, CONDITION_OUTPUTS_REJECTED, output->topic, cause);
    if (is_lost) count_output(channel, CONDITION_OUTPUTS_LOST, output->topic, cause);
}

/* The result borrows `buffer`. */
static struct connection_publication letter_of(const struct channel *channel,
                                               const struct connection_publication *output, const char *cause,
                                               struct text_builder *buffer)
{
    dead_letter_append(buffer, &(struct dead_letter){.reason = "output_refused",
                                                     .cause = cause,
                                                     .connector = channel->name,
                                                     .topic = output->topic,
                                                     .pipeline = channel->runner->label,
                                                     .worker = channel->runner->worker_id,
                                                     .at_wall_ms = clock_wall_ms(),
                                                     .payload = output->payload});
    return (struct connection_publication){.topic = text_of(channel->outputs_dead_letter->topic),
                                           .payload = bytes_of(buffer->data, buffer->length),
                                           .delivery = DELIVERY_AT_LEAST_ONCE,
                                           .reason = dead_letter_reason_code("output_refused")};
}

void channel_on_refused(void *self, const struct connection_publication *publication, const char *reason)
{
    struct channel *channel = self;
    struct runner *runner = channel->runner;
    bool was_dead_letter = publication->reason != 0, is_lost = channel->outputs_dead_letter == NULL || was_dead_letter;
    report_refusal(channel, publication, reason, is_lost);
    if (runner->data->deliveries != NULL) trace_delivery_on_refused(channel, publication, reason);
    runner->data->outputs_refused += !was_dead_letter;
    channel->data->health.refused++;
    if (is_lost) return; /* A refused dead letter never produces another dead letter. */
    OWNED(text_builder) buffer = {0};
    struct connection_publication letter = letter_of(channel, publication, reason, &buffer);
    pending_output_write(&channel->data->dead_letters, &letter);
    runner->data->has_dead_letters = true;
}

/* A standby finds the same invalid outputs, so their dead letters need no INPUT_LETTER record. */
void runner_on_invalid_output(void *self, uint32_t connector, struct text topic, struct bytes payload,
                              const char *cause)
{
    struct runner *runner = self;
    struct channel *channel = runner->channels[runner->channel_of_connector[connector]];
    struct connection_publication output = {
        .topic = topic.length == 0 ? TEXT("") : text_prefix(topic, SHOWN_TOPIC_BYTES), .payload = payload};
    bool is_lost = channel->outputs_dead_letter == NULL;
    if (runner->replication->standby == NULL && runner->thread != NULL)
        report_refusal(channel, &output, cause, is_lost);
    if (is_lost) return;
    OWNED(text_builder) buffer = {0};
    struct connection_publication letter = letter_of(channel, &output, cause, &buffer);
    runner_publish(runner, channel->outputs_dead_letter->channel, &letter);
}

/* Publishes the channel's queued dead letters. channel_on_refused cannot do this, because it may run inside a publish
 * call. Only the primary sees a refusal, so a pipeline with a feed logs the dead letters before it settles the refused
 * outputs. A direct pipeline relies on delaying the acknowledgements of the inputs. */
static void channel_send_dead_letters(struct channel *channel)
{
    struct runner *runner = channel->runner;
    const struct channel *to = runner->channels[channel->outputs_dead_letter->channel];
    OWNED(bytes_buffer) letters = channel->data->dead_letters;
    channel->data->dead_letters = (struct bytes_buffer){0};
    struct connection_publication letter;
    struct bytes left = bytes_buffer_view(&letters);
    for (struct bytes written = left; pending_output_read(&left, &letter); written = left) {
        written.length -= left.length;
        runner_log(runner,
                   (struct input_record){.kind = INPUT_LETTER, .channel = (uint16_t)to->index, .payload = written});
        runner_publish(runner, to->index, &letter);
    }
    replication_flush(runner->replication);
    if (to->data->connection != NULL) to->class->sink->flush(to->data->connection);
    channel_acks_wait_for(channel, to);
}

void runner_send_dead_letters(struct runner *runner)
{
    runner->data->has_dead_letters = false;
    for (uint32_t i = 0; i < runner->channels_count; i++)
        if (runner->channels[i]->data->dead_letters.length > 0) channel_send_dead_letters(runner->channels[i]);
}

/* The output of a direct pipeline is lost only if its input is not redelivered. That is certain if the source
 * acknowledges on arrival, or if all inputs were sent at most once. */
void channel_on_undelivered(void *self, const struct connection_publication *publication UNUSED)
{
    struct runner *runner = ((const struct channel *)self)->runner;
    if (runner->has_feed) return;
    bool is_lost = runner->data->health.has_volatile_input && !runner->data->health.has_durable_input;
    for (uint32_t i = 0; i < runner->channels_count; i++)
        is_lost |= runner->channels[i]->class->source != NULL && runner->channels[i]->class->source->acks_early;
    runner->data->outputs_undelivered += is_lost;
}

void channel_on_downgraded(void *self, struct text topic, const char *feature)
{
    struct channel *channel = self;
    char shown_topic[SHOWN_TOPIC_BYTES];
    copy_topic(shown_topic, topic);
    channel->data->health.unsupported_feature = feature;
    log_once(EVENT_OUTPUT_DOWNGRADED, "pipeline=%s connector=%s topic=%s unsupported=%s fix=%s",
             log_quote(channel->runner->label), channel->name, log_quote(shown_topic), log_quote(feature),
             log_quote(channel->class->sink->downgraded_fix));
}
