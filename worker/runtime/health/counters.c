/* Publishes the counters of an instance to other threads, and logs those that indicate a problem. */
#include <inttypes.h>

#include "common/base/log.h"
#include "common/engine/operators/rule_metrics.h"
#include "worker/runtime/runtime.h"

#define OPERATOR_LINES_MAX 10u /* Operators logged per interval. The statistics list all of them. */
#define LOG_INTERVAL_MS 60000u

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
                                .outputs_refused = instance->data->outputs_refused,
                                .tables_incomplete = instance->data->loads.incomplete,
                                .lost = instance->data->refused_lost + instance->data->outputs_undelivered +
                                        instance->data->confirmed_lost + instance->data->outputs_discarded +
                                        instance->data->inputs_discarded + c->outputs_dropped_size +
                                        c->outputs_dropped_incomplete,
                                .state_rejected = instance->data->rejected,
                                .watermark_forced = c->watermark_forced,
                                .timer_periods_skipped = c->timer_periods_skipped,
                                .events_reduced = c->events_reduced,
                                .clock_steps = instance->data->clock_steps,
                                .listening_pauses = instance->is_member ? 0 : instance->feed->time.pauses,
                                .errors_eval = c->errors_eval,
                                .errors_publish = instance->data->errors_publish + c->outputs_dropped_format +
                                                  c->outputs_dropped_topic + c->outputs_dropped_size,
                                .last_event_wall_ms = c->last_event_ms};
    for (uint32_t i = 0; i < HOST_DEAD_LETTERS; i++) out->dead_letters[i] = c->rejected_by_reason[i];
    for (uint32_t i = 0; i < TIME_PROBLEM_KINDS; i++) out->invalid_times += instance->data->time_problems.of[i].count;
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        const struct channel_listening *listening = &instance->channels[i]->data->listening;
        out->sources_not_listening +=
            !instance->data->is_paused && listening->is_tracked && listening->applied == PIPELINE_NOT_LISTENING;
        const struct gap_counts *numbers = &instance->channels[i]->data->sequence.counts;
        out->input_gaps += numbers->missing;
        out->input_repeats += numbers->repeated + instance->channels[i]->data->redelivered;
        out->input_restarts += numbers->restarts;
        out->input_unnumbered += numbers->unnumbered;
    }
}
/* A member's source has no connection, so this is the only writer of its statistics. */
static void count_inputs(struct instance *instance)
{
    uint64_t count = instance->member->uncounted_inputs;
    if (count == 0) return;
    struct channel_shared *shared = &instance_source(instance)->shared;
    instance->member->uncounted_inputs = 0;
    instance->data->consumed += count;
    atomic_store_explicit(&shared->stats.messages_received, instance->data->consumed, memory_order_relaxed);
    atomic_store_explicit(&shared->last_message_wall_ms, instance->member->last_message_wall_ms, memory_order_relaxed);
}
void instance_publish_counts(struct instance *instance)
{
    count_inputs(instance);
    instance->data->rejected = pipeline_measure(instance->pipeline);
    struct host_counts now;
    uint64_t words[SHARED_WORDS];
    struct shared_counts *shared = &instance->shared.counts;
    counts_collect(instance, &now);
    memcpy(words, &now, sizeof words);
    uint64_t sequence = atomic_load_explicit(&shared->sequence, memory_order_relaxed);
    atomic_store_explicit(&shared->sequence, sequence + 1, memory_order_relaxed);
    atomic_thread_fence(memory_order_release);
    for (size_t i = 0; i < SHARED_WORDS; i++) atomic_store_explicit(&shared->words[i], words[i], memory_order_relaxed);
    atomic_store_explicit(&shared->consumed, instance->data->consumed, memory_order_relaxed);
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
static uint64_t growth_of(const _Atomic uint64_t *counter, const _Atomic uint64_t *before)
{
    uint64_t base = *before; /* Reading it first keeps the result from being negative. */
    return *counter - base;
}
uint64_t instance_inputs_dropped(const struct instance *instance)
{
    uint64_t dropped = 0;
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        const struct channel_shared *shared = &instance->channels[i]->shared;
        dropped += growth_of(&shared->stats.messages_dropped, &shared->dropped_before);
    }
    return dropped;
}
void instance_counts(struct instance *instance, struct host_counts *out)
{
    uint64_t words[SHARED_WORDS], received = 0;
    uint64_t consumed = counts_read(&instance->shared.counts, words);
    memcpy(out, words, sizeof words);
    uint64_t dropped = instance_inputs_dropped(instance);
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        const struct connection_stats *stats = &instance->channels[i]->shared.stats;
        received += atomic_load_explicit(&stats->messages_received, memory_order_relaxed);
        out->outputs_expired += growth_of(&stats->outputs_expired, &instance->channels[i]->shared.expired_before);
    }
    out->events_in_flight = received > consumed + dropped ? received - consumed - dropped : 0;
    out->events_failed += dropped;
    out->errors_state += dropped;
    out->lost += dropped;
    out->events_in += dropped + out->events_in_flight;
}

uint64_t instance_sessions_lost(const struct instance *instance)
{
    uint64_t sum = 0;
    for (uint32_t i = 0; i < instance->channels_count; i++)
        sum += atomic_load_explicit(&instance->channels[i]->shared.sessions_lost, memory_order_relaxed);
    return sum;
}

/* ---- Logging ---- */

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
    uint64_t reached = c->errors_eval + c->outputs_dropped_topic + c->outputs_dropped_size + c->watermark_forced +
                       c->timer_periods_skipped + c->events_reduced + c->outputs_dropped_incomplete;
    if (!should_log(instance, &instance->data->limits_log, reached)) return;
    log_event(EVENT_PIPELINE_ERROR,
              "pipeline=%s evaluations=%" PRIu64 " outputs_without_topic=%" PRIu64 " outputs_too_large=%" PRIu64
              " watermark_forced=%" PRIu64 " timer_periods_skipped=%" PRIu64 " events_reduced=%" PRIu64
              " outputs_withheld=%" PRIu64 " fix=%s",
              log_quote(instance->label), c->errors_eval, c->outputs_dropped_topic, c->outputs_dropped_size,
              c->watermark_forced, c->timer_periods_skipped, c->events_reduced, c->outputs_dropped_incomplete,
              log_quote("run perun trace to inspect the inputs"));
}

static void log_budget(struct instance *instance)
{
    if (!should_log(instance, &instance->data->budget_log, instance->data->rejected)) return;
    log_event(EVENT_STATE_BUDGET_REACHED,
              "pipeline=%s rejected=%" PRIu64 " state_bytes=%" PRIu64 " budget_bytes=%" PRIu64 " fix=%s",
              log_quote(instance->label), instance->data->rejected, pipeline_memory_bytes(instance->pipeline),
              pipeline_budget_bytes(instance->pipeline),
              log_quote("raise state.budget, or use shorter windows or more replicas with a partition_key"));
}

static void log_discarded(struct instance *instance)
{
    struct instance_data *data = instance->data;
    if (should_log(instance, &data->discard_log, data->outputs_discarded))
        log_event(EVENT_OUTPUTS_DISCARDED, "pipeline=%s total=%" PRIu64 " cause=%s", log_quote(instance->label),
                  data->outputs_discarded, log_quote(data->health.conditions[CONDITION_OUTPUTS_LOST].cause));
    if (should_log(instance, &data->input_discard_log, data->inputs_discarded))
        log_event(EVENT_INPUTS_DISCARDED, "pipeline=%s total=%" PRIu64 " cause=%s", log_quote(instance->label),
                  data->inputs_discarded, log_quote(data->health.conditions[CONDITION_INPUTS_LOST].cause));
}

static void log_dropped(struct instance *instance)
{
    uint64_t dropped = instance_inputs_dropped(instance);
    if (!should_log(instance, &instance->data->dropped_log, dropped)) return;
    const char *fix = NULL;
    for (uint32_t i = 0; i < instance->channels_count; i++)
        if (atomic_load_explicit(&instance->channels[i]->shared.stats.messages_dropped, memory_order_relaxed) > 0)
            fix = instance->channels[i]->class->source->dropped_fix;
    log_event(EVENT_INPUTS_DROPPED, "pipeline=%s inputs=%" PRIu64 " fix=%s", log_quote(instance->label), dropped,
              log_quote(fix));
}

static void log_late_redeliveries(struct instance *instance)
{
    uint64_t count = 0;
    for (uint32_t i = 0; i < instance->channels_count; i++)
        count += atomic_load_explicit(&instance->channels[i]->shared.stats.late_redeliveries, memory_order_relaxed);
    if (!should_log(instance, &instance->data->redelivery_log, count)) return;
    log_event(EVENT_LATE_REDELIVERY, "pipeline=%s inputs=%" PRIu64 " fix=%s", log_quote(instance->label), count,
              log_quote("use a broker that redelivers as soon as a client reconnects"));
}

static void log_late(struct instance *instance)
{
    const struct pipeline_counters *c = pipeline_counters(instance->pipeline);
    if (!should_log(instance, &instance->data->late_log, c->events_late)) return;
    log_event(EVENT_EVENTS_LATE, "pipeline=%s events=%" PRIu64 " last_late_by_ms=%" PRIu64 " last_topic=%s fix=%s",
              log_quote(instance->label), c->events_late, c->last_late_by_ms, log_quote(instance->data->late_topic),
              log_quote("increase allowed_lateness, or correct the device's clock"));
}

static void log_time_problems(struct instance *instance)
{
    for (uint32_t kind = 0; kind < TIME_PROBLEM_KINDS; kind++) {
        struct time_problem *problem = &instance->data->time_problems.of[kind];
        if (!problem->has_sample || !should_log(instance, &instance->data->time_logs[kind], problem->count)) continue;
        log_event(EVENT_EVENT_TIME_INVALID, "pipeline=%s events=%" PRIu64 " topic=%s cause=%s fix=%s",
                  log_quote(instance->label), problem->count, log_quote(problem->topic), log_quote(problem->cause),
                  log_quote(problem->fix));
        problem->has_sample = false;
    }
}

static void log_mistyped(struct instance *instance)
{
    if (instance->replication->standby != NULL) return;
    if (!should_log(instance, &instance->data->mistyped_log, pipeline_mistyped(instance->pipeline))) return;
    for (uint32_t i = 0, lines = 0; i < pipeline_operators_count(instance->pipeline) && lines < OPERATOR_LINES_MAX;
         i++) {
        struct pipeline_operator op = pipeline_operator(instance->pipeline, i);
        if (op.mistyped == 0) continue;
        log_event(EVENT_VALUES_MISTYPED, "pipeline=%s stream=%.*s operator=%s line=%u values=%" PRIu64 " fix=%s",
                  log_quote(instance->label), TEXT_ARGS(op.stream), op.name, op.line, op.mistyped,
                  log_quote(op.mistyped_fix));
        lines++;
    }
}

static void log_expired(struct instance *instance)
{
    const struct pipeline *pipeline = instance->pipeline;
    if (instance->replication->standby != NULL) return;
    if (!should_log(instance, &instance->data->expired_log, pipeline_counters(pipeline)->values_expired)) return;
    for (uint32_t i = 0, lines = 0; i < pipeline_operators_count(pipeline) && lines < OPERATOR_LINES_MAX; i++) {
        struct pipeline_operator op = pipeline_operator(pipeline, i);
        if (op.expired == 0) continue;
        log_event(EVENT_VALUES_EXPIRED, "pipeline=%s stream=%.*s line=%u values=%" PRIu64 " fix=%s",
                  log_quote(instance->label), TEXT_ARGS(op.stream), op.line, op.expired,
                  log_quote(PIPELINE_EXPIRED_FIX));
        lines++;
    }
}

static void log_impossible_rises(struct instance *instance)
{
    const struct pipeline *pipeline = instance->pipeline;
    if (instance->replication->standby != NULL) return;
    if (!should_log(instance, &instance->data->rises_log, pipeline_counters(pipeline)->impossible_rises)) return;
    for (uint32_t i = 0, lines = 0; i < pipeline_operators_count(pipeline) && lines < OPERATOR_LINES_MAX; i++) {
        struct pipeline_operator op = pipeline_operator(pipeline, i);
        if (op.impossible_rises == 0) continue;
        log_event(EVENT_IMPOSSIBLE_RISES, "pipeline=%s stream=%.*s line=%u readings=%" PRIu64 " fix=%s",
                  log_quote(instance->label), TEXT_ARGS(op.stream), op.line, op.impossible_rises,
                  log_quote(PIPELINE_IMPOSSIBLE_RISES_FIX));
        lines++;
    }
}

static void log_tap_overflows(struct instance *instance)
{
    const struct program *program = instance->program;
    uint64_t total = 0;
    for (uint32_t i = 0; i < program->metrics_count; i++) total += rule_metrics_overflows(instance->pipeline, i);
    if (instance->replication->standby != NULL || !should_log(instance, &instance->data->tap_log, total)) return;
    for (uint32_t i = 0; i < program->metrics_count; i++) {
        uint64_t count = rule_metrics_overflows(instance->pipeline, i);
        if (count > 0)
            log_event(EVENT_TAP_OVERFLOW, "pipeline=%s metric=%s events=%" PRIu64 " fix=%s", log_quote(instance->label),
                      program->metrics[i].name, count, log_quote(RULE_METRICS_OVERFLOW_FIX));
    }
}

static void log_mismatches(struct instance *instance)
{
    struct pipeline_mismatch found;
    while (instance->replication->standby == NULL && pipeline_next_mismatch(instance->pipeline, &found)) {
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

void instance_log_counts(struct instance *instance)
{
    log_limits(instance);
    log_budget(instance);
    log_late(instance);
    log_time_problems(instance);
    log_mismatches(instance);
    log_mistyped(instance);
    log_expired(instance);
    log_impossible_rises(instance);
    log_tap_overflows(instance);
    log_dropped(instance);
    log_discarded(instance);
    log_late_redeliveries(instance);
}

void feed_publish_counts(const struct feed *feed)
{
    EACH_MEMBER (member, feed) {
        if (member->uncounted_inputs == 0 || !instance_is_open(member->instance)) continue;
        instance_publish_counts(member->instance);
        instance_log_counts(member->instance);
    }
}
