/* Runs sampled inputs through a second engine to explain their outcome. */
#include "worker/runtime/inspect/trace.h"

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/base/payload_text.h"
#include "common/base/topic.h"
#include "common/catalog/nats_syntax.h"
#include "common/engine/diagnose/explanation.h"
#include "common/json/value.h"
#include "worker/runtime/input/batch.h"
#include "worker/runtime/report.h"
#include "worker/runtime/runner.h"
#include "worker/runtime/runner_data.h"

/* Sampling is limited by both rate and CPU time, so an expensive input is followed by a long pause. The tracers
 * of a thread share the CPU budget equally. */
#define SAMPLE_INTERVAL_NS 50000000u
#define BURST_NS UINT64_C(1000000000)
#define COST_FACTOR 50u /* Limits tracing to 2% of the thread's time. */
/* Higher, because copying a large state also evicts the live state from the CPU caches. */
#define LARGE_STATE_COST_FACTOR 200u
#define LARGE_STATE_BYTES (1u << 15)
#define DELAY_NS_MAX (2 * BURST_NS)
#define PAYLOAD_BYTES_MAX 400u
#define STATE_BYTES_MAX (1u << 20) /* A larger state takes too long to copy between two inputs. */

struct tracer {
    struct thread_task task;
    struct tracer *next; /* The runner's next tracer. */
    struct runner *runner;
    struct trace_selection *selection;
    struct text filter; /* Borrowed from the selection. */
    struct text_builder subject; /* The filter in the syntax of NATS. */
    struct pipeline *pipeline;
    uint64_t spent_until_ns; /* Time up to which the tracing budget has been spent. */
    uint64_t listed_until_ns; /* Like spent_until_ns, but limits only the rate of a filter's inputs. */
    struct bytes_buffer state;
    struct metadata metadata; /* Belongs to the message that is being explained, and is otherwise empty. */
    struct text_builder resolved; /* The JSON of the current message's "resolved" field, or empty. */
    struct explanation explanation; /* Describes the current event. */
    struct runner_report **explained; /* The reports of the current batch. Owned. */
    size_t explained_count;
};

static void on_output(void *self, const struct pipeline_output *output)
{
    explanation_add_output(&((struct tracer *)self)->explanation, output);
}
static void on_reason(void *self, const struct pipeline_reason *reason)
{
    explanation_add_reason(&((struct tracer *)self)->explanation, reason);
}

/* ---- Selections ---- */
struct trace_selection *trace_selection_new(uint64_t id, struct text filter)
{
    OWNED(text_builder) copy = {0};
    struct trace_selection *selection = mem_zalloc(sizeof *selection);
    text_append(&copy, filter);
    selection->id = id;
    selection->filter = mem_strdup(text_builder_cstr(&copy));
    atomic_init(&selection->references, 1);
    return selection;
}
void trace_selection_release(struct trace_selection *selection)
{
    if (atomic_fetch_sub(&selection->references, 1) > 1) return;
    free(selection->filter);
    free(selection);
}
bool trace_selection_is_shared(const struct trace_selection *selection)
{
    return atomic_load(&selection->references) > 1;
}

/* Converts "plant/+/#" to "plant.*.>". A filter in the syntax of NATS is unchanged. */
static void append_subject(struct text_builder *out, struct text filter)
{
    for (const char *c = filter.data; c < filter.data + filter.length; c++)
        text_append(out, *c == '/' ? TEXT(".") : *c == '+' ? TEXT("*") : *c == '#' ? TEXT(">") : text_slice(c, 1));
}
static bool matches_filter(const struct tracer *t, const struct channel *channel, struct text topic)
{
    return topic_matches(t->filter, topic) || (subject_covers(text_builder_view(&t->subject), topic) &&
                                               connector_topic_syntax(text_of(channel->class->type)) == &nats_subjects);
}

/* ---- Lifecycle ---- */
static void tracer_free(struct tracer *tracer)
{
    trace_selection_release(tracer->selection);
    text_builder_free(&tracer->subject);
    pipeline_free(tracer->pipeline);
    bytes_buffer_free(&tracer->state);
    text_builder_free(&tracer->resolved);
    explanation_free(&tracer->explanation);
    for (size_t i = 0; i < tracer->explained_count; i++) {
        text_builder_free(&tracer->explained[i]->text);
        free(tracer->explained[i]);
    }
    free((void *)tracer->explained);
    free(tracer);
}
void tracers_free(struct tracer *first)
{
    for (struct tracer *next; first != NULL; first = next) {
        next = first->next;
        tracer_free(first);
    }
}
static void free_expired(struct runner *runner, uint64_t now_ns)
{
    for (struct tracer **link = &runner->data->tracers, *t; (t = *link) != NULL;) {
        if (now_ns / 1000000 <= atomic_load_explicit(&t->selection->until_ms, memory_order_relaxed)) {
            link = &t->next;
        } else {
            *link = t->next;
            tracer_free(t);
        }
    }
}
static void on_start(struct thread_task *task) /* Runs on the data thread. */
{
    struct tracer *tracer = container_of(task, struct tracer, task);
    free_expired(tracer->runner, clock_monotonic_ns());
    tracer->next = tracer->runner->data->tracers;
    tracer->runner->data->tracers = tracer;
}
int tracer_start(struct runner *runner, struct trace_selection *selection)
{
    OWNED(diag_list) why = {0};
    uint32_t subscriptions;
    struct tracer *tracer = mem_zalloc(sizeof *tracer);
    struct pipeline_options options = {.on_output = on_output,
                                       .on_reason = on_reason,
                                       .self = tracer,
                                       .partition_key = runner->partition_key,
                                       .replica = runner->replica,
                                       .replicas = runner->partition_replicas,
                                       .state_budget_bytes = pipeline_budget_bytes(runner->pipeline),
                                       .seed = rng_seed_from_system()};
    int rc = pipeline_create(&tracer->pipeline, runner->program, &options, &why);
    if (rc != 0) {
        free(tracer);
        return rc;
    }
    (void)pipeline_subscriptions(tracer->pipeline, &subscriptions);
    for (uint32_t i = 0; i < subscriptions; i++) {
        uint32_t channel = runner->channel_of_subscription[i];
        pipeline_set_route(tracer->pipeline, i, channel, runner->channels[channel]->first);
    }
    atomic_fetch_add(&selection->references, 1);
    tracer->selection = selection;
    tracer->filter = text_of(selection->filter);
    append_subject(&tracer->subject, tracer->filter);
    tracer->runner = runner;
    tracer->task.run = on_start;
    data_thread_post(runner->thread, &tracer->task);
    return 0;
}

/* ---- Tracing an input ---- */
static bool has_budget(const struct tracer *t, uint64_t now_ns)
{
    return t->spent_until_ns <= now_ns + BURST_NS;
}

static bool is_state_too_large(const struct tracer *t)
{
    return t->runner->has_feed && pipeline_memory_bytes(t->runner->pipeline) > STATE_BYTES_MAX;
}
static bool copy_state(struct tracer *t)
{
    if (!t->runner->has_feed) return true;
    if (is_state_too_large(t)) return false;
    t->state.length = 0;
    pipeline_write_state(t->runner->pipeline, &t->state);
    return pipeline_replace_state(t->pipeline, bytes_buffer_view(&t->state)) == 0;
}
static void put_payload(struct json_writer *w, struct text payload)
{
    struct text shown = text_prefix(payload, PAYLOAD_BYTES_MAX);
    OWNED(text_builder) notation = {0};
    payload_text_append(&notation, shown);
    json_field_text(w, "payload", text_builder_view(&notation));
    json_field_bool(w, "truncated", shown.length < payload.length);
}
/* Writes a placeholder for an input that was not explained. */
static void put_unknown(const struct tracer *t, struct json_writer *w)
{
    const char *why = is_state_too_large(t)
                          ? "the pipeline's state is too large for live tracing; use `perun simulate` instead"
                          : "not explained, because tracing has used its share of the CPU";
    json_field_null(w, "outcome");
    json_field_null(w, "operator");
    json_field_cstr(w, "text", why);
    json_field_cstr(w, "rule", why);
    json_field_raw(w, "reasons", TEXT("[]"));
    json_field_raw(w, "outputs", TEXT("[]"));
}
static void put_known(struct tracer *t, const struct pipeline_result *result, struct json_writer *w)
{
    OWNED(text_builder) rule = {0};
    explanation_append_rule(result, &rule);
    if (result->decoded != NULL) json_field_text(w, "decoded", text_prefix(*result->decoded, PAYLOAD_BYTES_MAX));
    explanation_write(&t->explanation, result, w);
    json_field_text(w, "rule", text_builder_view(&rule));
}
/* Queues the report for one input. `result` is NULL if the input could not be traced. */
static void queue_report(struct tracer *t, struct text topic, struct text payload, uint64_t now_ms,
                         const struct pipeline_result *result)
{
    if (result != NULL && result->is_for_other_replica) return; /* Each replica reports only its own inputs. */
    struct runner_report *report = mem_zalloc(sizeof *report);
    struct json_writer w = json_writer_of(&report->text);
    report->number = result != NULL && result->outcome == PIPELINE_PASSED &&
                     explanation_outcome(&t->explanation, result) == OUTCOME_FILTERED;
    json_begin_object(&w);
    json_field_time(&w, "at", now_ms);
    OWNED(text_builder) escaped = {0};
    topic_append_escaped(&escaped, topic);
    json_field_text(&w, "topic", text_builder_view(&escaped));
    if (t->metadata.is_retained) json_field_bool(&w, "retained", true);
    if (t->metadata.headers.length > 0)
        json_field_text(&w, "headers", text_prefix(t->metadata.headers, PAYLOAD_BYTES_MAX));
    put_payload(&w, payload);
    if (t->resolved.length > 0) json_field_raw(&w, "resolved", text_builder_view(&t->resolved));
    if (result == NULL)
        put_unknown(t, &w);
    else
        put_known(t, result, &w);
    json_end_object(&w);
    report->kind = REPORT_TRACED;
    report->selection_id = t->selection->id;
    t->explained = mem_realloc_array((void *)t->explained, t->explained_count + 1, sizeof *t->explained);
    t->explained[t->explained_count++] = report;
}
void trace_flush(struct runner *runner)
{
    for (struct tracer *t = runner->data->tracers; t != NULL; t = t->next) {
        for (size_t i = 0; i < t->explained_count; i++) runner_report(runner, t->explained[i]);
        t->explained_count = 0;
    }
}
/* Charges a traced input to the budget. began_ns is thread CPU time, so preemption is normally not charged. After
 * copying a large state, the input's wall-clock delay is charged too, which protects a thread that is short of CPU. */
static void charge_budget(struct tracer *t, uint64_t now_ns, uint64_t began_ns)
{
    uint64_t used_ns =
        (clock_thread_ns() - began_ns) * (t->state.length > LARGE_STATE_BYTES ? LARGE_STATE_COST_FACTOR : COST_FACTOR);
    uint64_t delay_ns = t->state.length > LARGE_STATE_BYTES ? (clock_monotonic_ns() - now_ns) * COST_FACTOR : 0;
    used_ns += delay_ns < DELAY_NS_MAX ? delay_ns : DELAY_NS_MAX;
    used_ns *= atomic_load_explicit(&t->runner->shared.traced_count, memory_order_relaxed);
    t->spent_until_ns = (t->spent_until_ns > now_ns ? t->spent_until_ns : now_ns) +
                        (used_ns > SAMPLE_INTERVAL_NS ? used_ns : SAMPLE_INTERVAL_NS);
}
/* Uses the live pipeline, so that it also works if the state is too large to copy. */
static void resolve_payload(struct tracer *t, uint32_t route, const struct connection_message *message)
{
    OWNED(bytes_buffer) payload = {0};
    OWNED(text_builder) notation = {0};
    if (!pipeline_resolve_payload(t->runner->pipeline, route, message->topic, message->payload, &payload))
        text_append_cstr(&t->resolved, "null");
    if (payload.length == 0) return;
    payload_text_append(&notation, text_slice((const char *)payload.data, payload.length));
    json_append_text(&t->resolved, text_builder_view(&notation));
}
__attribute__((noinline)) static void explain_message(struct tracer *t, const struct channel *channel,
                                                      const struct connection_message *message, uint64_t now_ms,
                                                      uint64_t now_ns)
{
    struct pipeline_result result;
    struct text payload = text_slice((const char *)message->payload.data, message->payload.length);
    uint64_t began_ns = clock_thread_ns();
    t->metadata = (struct metadata){
        .headers = message->headers, .is_retained = message->is_retained, .is_correction = message->is_correction};
    resolve_payload(t, channel->index, message);
    if (!copy_state(t)) {
        queue_report(t, message->topic, payload, now_ms, NULL);
    } else {
        pipeline_set_metadata(t->pipeline, &t->metadata);
        pipeline_set_partition(t->pipeline, message->position.partition);
        pipeline_input(t->pipeline, channel->index, message->topic, message->payload, now_ms, &result);
        queue_report(t, message->topic, payload, now_ms, &result);
        /* Tracing cannot yield, so it explains only the first slice of an expensive array. */
        uint64_t first_step = pipeline_steps(t->pipeline);
        while (result.has_more && pipeline_steps(t->pipeline) - first_step < SLICE_STEPS) {
            pipeline_next(t->pipeline, &result);
            queue_report(t, message->topic, payload, now_ms, &result);
        }
        if (result.has_more) (void)pipeline_suspend(t->pipeline);
        pipeline_batch_end(t->pipeline);
    }
    t->metadata = (struct metadata){0};
    text_builder_clear(&t->resolved);
    charge_budget(t, now_ns, began_ns);
}
/* Reports an input that matches the filter, up to the rate limit. Without CPU budget, it has no explanation. */
static void list_message(struct tracer *t, const struct channel *channel, const struct connection_message *message,
                         uint64_t now_ms, uint64_t now_ns)
{
    if (t->listed_until_ns > now_ns + BURST_NS || !matches_filter(t, channel, message->topic)) return;
    t->listed_until_ns = (t->listed_until_ns > now_ns ? t->listed_until_ns : now_ns) + SAMPLE_INTERVAL_NS;
    if (has_budget(t, now_ns))
        explain_message(t, channel, message, now_ms, now_ns);
    else
        queue_report(t, message->topic, text_slice((const char *)message->payload.data, message->payload.length),
                     now_ms, NULL);
}
/* Most inputs incur only the checks of the budget and the filter. */
void trace_message(struct runner *runner, const struct channel *channel, const struct connection_message *message,
                   uint64_t now_ms)
{
    /* A message from the input queue or from a carrier has no time of receipt. */
    uint64_t now_ns = message->received_ns != 0 ? message->received_ns : clock_monotonic_ns();
    free_expired(runner, now_ns);
    for (struct tracer *t = runner->data->tracers; t != NULL; t = t->next) {
        if (t->filter.length > 0)
            list_message(t, channel, message, now_ms, now_ns);
        else if (has_budget(t, now_ns))
            explain_message(t, channel, message, now_ms, now_ns);
    }
}
void trace_result(const struct channel *channel, struct text topic, const struct pipeline_result *result)
{
    static const struct explanation
        none; /* Like the pipeline's counters, counts every input without output as buffered. */
    for (struct tracer *t = channel->runner->data->tracers; t != NULL; t = t->next)
        if (t->filter.length > 0 && !result->is_for_other_replica && matches_filter(t, channel, topic))
            atomic_fetch_add_explicit(&t->selection->outcomes[explanation_outcome(&none, result)], 1,
                                      memory_order_relaxed);
}
/* An injected event has no topic, so it matches no filter. */
void trace_event(struct runner *runner, struct text type, struct bytes fields, uint64_t now_ms)
{
    struct pipeline_result result;
    uint64_t now_ns = clock_monotonic_ns();
    free_expired(runner, now_ns);
    struct tracer *t = runner->data->tracers;
    while (t != NULL && t->filter.length > 0) t = t->next;
    if (t == NULL || !has_budget(t, now_ns)) return;
    uint64_t began_ns = clock_thread_ns();
    bool is_copied = copy_state(t);
    if (is_copied) pipeline_inject(t->pipeline, type, fields, now_ms, &result);
    queue_report(t, type, text_slice((const char *)fields.data, fields.length), now_ms, is_copied ? &result : NULL);
    if (is_copied) pipeline_batch_end(t->pipeline);
    charge_budget(t, now_ns, began_ns);
}
