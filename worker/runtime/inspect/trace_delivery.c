/* Matches sampled outputs with the responses of their sinks. See trace_delivery.h. */
#include "worker/runtime/inspect/trace_delivery.h"

#include "common/base/mem.h"
#include "common/engine/diagnose/inspect.h"
#include "worker/runtime/health/health.h"
#include "worker/runtime/inspect/preview.h"
#include "worker/runtime/report.h"
#include "worker/runtime/runner.h"
#include "worker/runtime/runner_data.h"
#include "worker/runtime/sessions/channel.h"

#define FOLLOWED_MAX 64u
#define OVERDUE_MS 2000u
#define SAMPLE_BUDGET \
    { \
        .interval_us = 50000, .burst_us = 1000000 \
    }

struct followed {
    struct text_builder json; /* The start of the report's JSON object. */
    uint32_t channel; /* Until the output is published, this is the first channel of its connector. */
    uint64_t ordinal; /* The output's position in channel_data.published, or 0 while it is deferred. */
    uint64_t id_count, content_hash; /* Identify the output in the callbacks of its sink. */
    uint64_t since_ms; /* Loop time. */
    bool is_overdue;
};

struct traced_deliveries {
    /* Separate budgets keep frequent outputs from hiding rare window results and refusals. */
    struct preview_budget of_inputs, of_timers, of_refusals;
    struct followed followed[FOLLOWED_MAX]; /* Oldest first. */
    uint32_t count;
};

static uint64_t hash_content(struct text topic, struct bytes payload)
{
    return bytes_hash(text_hash(BYTES_HASH_SEED, topic), payload.data, payload.length);
}

static void report(struct runner *runner, const struct followed *output, const char *status, const char *response)
{
    struct runner_report *message = mem_zalloc(sizeof *message);
    struct json_writer w = {.out = &message->text, .needs_comma = true};
    message->kind = REPORT_TRACED_DELIVERY;
    text_append(&message->text, text_builder_view(&output->json));
    json_field_cstr(&w, "status", status);
    json_field_cstr(&w, "response", response);
    json_field_u64(&w, "after_ms", uv_now(&runner->thread->loop) - output->since_ms);
    json_end_object(&w);
    runner_report(runner, message);
}

static void finish(struct runner *runner, struct followed *output, const char *status, const char *response)
{
    struct traced_deliveries *d = runner->data->deliveries;
    report(runner, output, status, response);
    text_builder_free(&output->json);
    memmove(output, output + 1, (size_t)(d->followed + --d->count - output) * sizeof *output);
}

void trace_delivery_poll(struct runner *runner)
{
    struct traced_deliveries *d = runner->data->deliveries;
    if (d == NULL) {
        d = runner->data->deliveries = mem_zalloc(sizeof *d);
        d->of_inputs = d->of_timers = d->of_refusals = (struct preview_budget)SAMPLE_BUDGET;
    }
    for (struct followed *output = d->followed; output < d->followed + d->count; output++) {
        if (output->is_overdue || uv_now(&runner->thread->loop) < output->since_ms + OVERDUE_MS) continue;
        output->is_overdue = true;
        const char *fix;
        report(runner, output, "pending", channel_sink_error(runner->channels[output->channel], &fix));
    }
}

void trace_delivery_stop(struct runner *runner)
{
    struct traced_deliveries *d = runner->data->deliveries;
    for (uint32_t i = 0; d != NULL && i < d->count; i++) text_builder_free(&d->followed[i].json);
    free(d);
    runner->data->deliveries = NULL;
}

void trace_delivery_on_output(struct runner *runner, const struct pipeline_output *output)
{
    struct traced_deliveries *d = runner->data->deliveries;
    uint64_t now_ms = uv_now(&runner->thread->loop);
    if (now_ms > atomic_load_explicit(&runner->shared.traced_until_ms, memory_order_relaxed)) {
        trace_delivery_stop(runner);
        return;
    }
    bool is_timed = inspect_output_is_timed(output);
    if (d->count == FOLLOWED_MAX || !preview_budget_take(is_timed ? &d->of_timers : &d->of_inputs, runner)) return;

    struct followed *followed = &d->followed[d->count++];
    *followed = (struct followed){.id_count = runner->has_feed ? runner->data->last_output_id.count + 1 : 0,
                                  .content_hash = hash_content(output->topic, output->payload),
                                  .since_ms = now_ms};
    struct json_writer w = json_writer_of(&followed->json);
    json_begin_object(&w);
    preview_output(&w, preview_of_output(runner, output), clock_wall_ms(), PREVIEW_SHORT_BYTES);
    json_field_cstr(&w, "cause", is_timed ? "timer" : "input");
    if (output->kind == PIPELINE_OUTPUT_PUBLISH)
        followed->channel = runner->channel_of_connector[output->connector];
    else
        finish(runner, followed, "no_sink", NULL);
}

/* Returns the oldest followed output that equals the publication, or NULL. */
static struct followed *find(const struct channel *channel, const struct connection_publication *publication,
                             bool is_published)
{
    struct traced_deliveries *d = channel->runner->data->deliveries;
    uint64_t hash = 0;
    for (struct followed *output = d->followed; output < d->followed + d->count; output++) {
        if ((output->ordinal != 0) != is_published || output->id_count != publication->id.count) continue;
        if (output->channel != (is_published ? channel->index : channel->first)) continue;
        if (hash == 0) hash = hash_content(publication->topic, publication->payload);
        if (hash == output->content_hash) return output;
    }
    return NULL;
}

void trace_delivery_on_publish(const struct channel *channel, const struct connection_publication *publication)
{
    struct followed *output = find(channel, publication, false);
    if (output == NULL) return;
    output->channel = channel->index;
    output->ordinal = channel->data->published + 1;
}

/* A refusal is also reported if its output was not sampled. Its stream and key are then unknown. */
void trace_delivery_on_refused(const struct channel *channel, const struct connection_publication *publication,
                               const char *response)
{
    struct runner *runner = channel->runner;
    struct followed *output = find(channel, publication, true);
    if (output != NULL) {
        finish(runner, output, "refused", response);
    } else if (preview_budget_take(&runner->data->deliveries->of_refusals, runner)) {
        struct runner_report *message = mem_zalloc(sizeof *message);
        struct json_writer w = json_writer_of(&message->text);
        message->kind = REPORT_TRACED_DELIVERY;
        json_begin_object(&w);
        preview_refusal(&w, channel, publication, response);
        json_field_cstr(&w, "status", "refused");
        json_end_object(&w);
        runner_report(runner, message);
    }
}

void trace_delivery_on_settled(const struct channel *channel)
{
    struct traced_deliveries *d = channel->runner->data->deliveries;
    for (struct followed *output = d->followed; output < d->followed + d->count;) {
        if (output->channel == channel->index && output->ordinal != 0 && output->ordinal <= channel->data->settled)
            finish(channel->runner, output, "delivered", NULL);
        else
            output++;
    }
}
