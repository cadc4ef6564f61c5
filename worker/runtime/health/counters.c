/* Publishes the counters of a runner to other threads, and logs those that indicate a problem. */
#include "worker/runtime/health/counters.h"

#include <inttypes.h>

#include "common/base/log.h"
#include "common/engine/diagnose/gap_watch.h"
#include "common/engine/operators/rule_metrics.h"
#include "common/engine/time/time_field.h"
#include "worker/runtime/feed/feed_data.h"
#include "worker/runtime/input/timekeeping.h"
#include "worker/runtime/results.h"
#include "worker/runtime/runner.h"
#include "worker/runtime/runner_data.h"
#include "worker/runtime/sessions/channel.h"

#define OPERATOR_LINES_MAX 10u /* Operators logged per interval. The statistics list all of them. */
#define LOG_INTERVAL_MS 60000u

/* ---- Counters ---- */
_Static_assert(sizeof(struct host_counts) % sizeof(uint64_t) == 0, "struct host_counts is an array of numbers");

_Static_assert((int)HOST_DEAD_LETTERS == PIPELINE_REJECT_REASONS,
               "the host and the engine must have the same reject reasons");

static void counts_collect(const struct runner *runner, struct host_counts *out)
{
    const struct pipeline_counters *c = pipeline_counters(runner->pipeline);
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
                                .outputs_refused = runner->data->outputs_refused,
                                .tables_incomplete = runner->data->loads.incomplete,
                                .lost = runner->data->refused_lost + runner->data->outputs_undelivered +
                                        runner->data->confirmed_lost + runner->data->outputs_discarded +
                                        runner->data->inputs_discarded + c->outputs_dropped_size +
                                        c->outputs_dropped_incomplete,
                                .state_rejected = runner->data->rejected,
                                .watermark_forced = c->watermark_forced,
                                .timer_periods_skipped = c->timer_periods_skipped,
                                .events_reduced = c->events_reduced,
                                .clock_steps = runner->data->clock_steps,
                                .listening_pauses = runner->is_member ? 0 : runner->feed->time.pauses,
                                .errors_eval = c->errors_eval,
                                .errors_publish = runner->data->errors_publish + c->outputs_dropped_format +
                                                  c->outputs_dropped_topic + c->outputs_dropped_size,
                                .last_event_wall_ms = c->last_event_ms};
    for (uint32_t i = 0; i < HOST_DEAD_LETTERS; i++) out->dead_letters[i] = c->rejected_by_reason[i];
    for (uint32_t i = 0; i < TIME_PROBLEM_KINDS; i++) out->invalid_times += runner->data->time_problems.of[i].count;
    for (uint32_t i = 0; i < runner->channels_count; i++) {
        const struct channel_listening *listening = &runner->channels[i]->data->listening;
        out->sources_not_listening +=
            !runner_is_parked(runner) && listening->is_tracked && listening->applied == PIPELINE_NOT_LISTENING;
        const struct gap_counts *numbers = &runner->channels[i]->data->sequence.counts;
        out->input_gaps += numbers->missing;
        out->input_repeats += numbers->repeated + runner->channels[i]->data->redelivered;
        out->input_restarts += numbers->restarts;
        out->input_unnumbered += numbers->unnumbered;
    }
}
/* A member's source has no connection, so this is the only writer of its statistics. */
static void count_inputs(struct runner *runner)
{
    uint64_t count = runner->member->uncounted_inputs;
    if (count == 0) return;
    struct channel_shared *shared = &runner_source(runner)->shared;
    runner->member->uncounted_inputs = 0;
    runner->data->consumed += count;
    atomic_store_explicit(&shared->stats.messages_received, runner->data->consumed, memory_order_relaxed);
    atomic_store_explicit(&shared->last_message_wall_ms, runner->member->last_message_wall_ms, memory_order_relaxed);
}
void runner_publish_counts(struct runner *runner)
{
    count_inputs(runner);
    runner->data->rejected = pipeline_measure(runner->pipeline);
    struct host_counts now;
    uint64_t words[SHARED_WORDS];
    struct shared_counts *shared = &runner->shared.counts;
    counts_collect(runner, &now);
    memcpy(words, &now, sizeof words);
    uint64_t sequence = atomic_load_explicit(&shared->sequence, memory_order_relaxed);
    atomic_store_explicit(&shared->sequence, sequence + 1, memory_order_relaxed);
    atomic_thread_fence(memory_order_release);
    for (size_t i = 0; i < SHARED_WORDS; i++) atomic_store_explicit(&shared->words[i], words[i], memory_order_relaxed);
    atomic_store_explicit(&shared->consumed, runner->data->consumed, memory_order_relaxed);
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
uint64_t runner_inputs_dropped(const struct runner *runner)
{
    uint64_t dropped = 0;
    for (uint32_t i = 0; i < runner->channels_count; i++) {
        const struct channel_shared *shared = &runner->channels[i]->shared;
        dropped += growth_of(&shared->stats.messages_dropped, &shared->dropped_before);
    }
    return dropped;
}
void runner_counts(struct runner *runner, struct host_counts *out)
{
    uint64_t words[SHARED_WORDS], received = 0;
    uint64_t consumed = counts_read(&runner->shared.counts, words);
    memcpy(out, words, sizeof words);
    uint64_t dropped = runner_inputs_dropped(runner);
    for (uint32_t i = 0; i < runner->channels_count; i++) {
        const struct connection_stats *stats = &runner->channels[i]->shared.stats;
        received += atomic_load_explicit(&stats->messages_received, memory_order_relaxed);
        out->outputs_expired += growth_of(&stats->outputs_expired, &runner->channels[i]->shared.expired_before);
    }
    out->events_in_flight = received > consumed + dropped ? received - consumed - dropped : 0;
    out->events_failed += dropped;
    out->errors_state += dropped;
    out->lost += dropped;
    out->events_in += dropped + out->events_in_flight;
}

uint64_t runner_sessions_lost(const struct runner *runner)
{
    uint64_t sum = 0;
    for (uint32_t i = 0; i < runner->channels_count; i++)
        sum += atomic_load_explicit(&runner->channels[i]->shared.sessions_lost, memory_order_relaxed);
    return sum;
}

/* ---- Logging ---- */

/* True if the counter grew and was last logged over a minute ago. */
static bool should_log(const struct runner *runner, struct log_throttle *throttle, uint64_t count)
{
    uint64_t now_ms = uv_now(&runner->thread->loop);
    if (count == throttle->count || (throttle->at_ms != 0 && now_ms - throttle->at_ms < LOG_INTERVAL_MS)) return false;
    *throttle = (struct log_throttle){.at_ms = now_ms, .count = count};
    return true;
}

/* Logs the cumulative counts of evaluation errors and exceeded runtime limits. */
static void log_limits(struct runner *runner)
{
    const struct pipeline_counters *c = pipeline_counters(runner->pipeline);
    uint64_t reached = c->errors_eval + c->outputs_dropped_topic + c->outputs_dropped_size + c->watermark_forced +
                       c->timer_periods_skipped + c->events_reduced + c->outputs_dropped_incomplete;
    if (!should_log(runner, &runner->data->limits_log, reached)) return;
    log_once(EVENT_PIPELINE_ERROR,
             "pipeline=%s evaluations=%" PRIu64 " outputs_without_topic=%" PRIu64 " outputs_too_large=%" PRIu64
             " watermark_forced=%" PRIu64 " timer_periods_skipped=%" PRIu64 " events_reduced=%" PRIu64
             " outputs_withheld=%" PRIu64 " fix=%s",
             log_quote(runner->label), c->errors_eval, c->outputs_dropped_topic, c->outputs_dropped_size,
             c->watermark_forced, c->timer_periods_skipped, c->events_reduced, c->outputs_dropped_incomplete,
             log_quote("run perun trace to inspect the inputs"));
}

static void log_budget(struct runner *runner)
{
    if (!should_log(runner, &runner->data->budget_log, runner->data->rejected)) return;
    log_once(EVENT_STATE_BUDGET_REACHED,
             "pipeline=%s rejected=%" PRIu64 " state_bytes=%" PRIu64 " budget_bytes=%" PRIu64 " fix=%s",
             log_quote(runner->label), runner->data->rejected, pipeline_memory_bytes(runner->pipeline),
             pipeline_budget_bytes(runner->pipeline), log_quote(condition_def(CONDITION_STATE_AT_LIMIT).fix));
}

static void log_discarded(struct runner *runner)
{
    struct runner_data *data = runner->data;
    if (should_log(runner, &data->discard_log, data->outputs_discarded))
        log_once(EVENT_OUTPUTS_DISCARDED, "pipeline=%s total=%" PRIu64 " cause=%s", log_quote(runner->label),
                 data->outputs_discarded, log_quote(data->health.conditions[CONDITION_OUTPUTS_LOST].cause));
    if (should_log(runner, &data->input_discard_log, data->inputs_discarded))
        log_once(EVENT_INPUTS_DISCARDED, "pipeline=%s total=%" PRIu64 " cause=%s", log_quote(runner->label),
                 data->inputs_discarded, log_quote(data->health.conditions[CONDITION_INPUTS_LOST].cause));
}

static void log_dropped(struct runner *runner)
{
    uint64_t dropped = runner_inputs_dropped(runner);
    if (!should_log(runner, &runner->data->dropped_log, dropped)) return;
    const char *fix = NULL;
    for (uint32_t i = 0; i < runner->channels_count; i++)
        if (atomic_load_explicit(&runner->channels[i]->shared.stats.messages_dropped, memory_order_relaxed) > 0)
            fix = runner->channels[i]->class->source->dropped_fix;
    log_once(EVENT_INPUTS_DROPPED, "pipeline=%s inputs=%" PRIu64 " fix=%s", log_quote(runner->label), dropped,
             log_quote(fix));
}

static void log_late_redeliveries(struct runner *runner)
{
    uint64_t count = 0;
    for (uint32_t i = 0; i < runner->channels_count; i++)
        count += atomic_load_explicit(&runner->channels[i]->shared.stats.late_redeliveries, memory_order_relaxed);
    if (!should_log(runner, &runner->data->redelivery_log, count)) return;
    log_once(EVENT_LATE_REDELIVERY, "pipeline=%s inputs=%" PRIu64 " fix=%s", log_quote(runner->label), count,
             log_quote("use a broker that redelivers as soon as a client reconnects"));
}

static void log_late(struct runner *runner)
{
    const struct pipeline_counters *c = pipeline_counters(runner->pipeline);
    if (!should_log(runner, &runner->data->late_log, c->events_late)) return;
    log_once(EVENT_EVENTS_LATE, "pipeline=%s events=%" PRIu64 " last_late_by_ms=%" PRIu64 " last_topic=%s fix=%s",
             log_quote(runner->label), c->events_late, c->last_late_by_ms, log_quote(runner->data->late_topic),
             log_quote("increase allowed_lateness, or correct the device's clock"));
}

static void log_time_problems(struct runner *runner)
{
    for (uint32_t kind = 0; kind < TIME_PROBLEM_KINDS; kind++) {
        struct time_problem *problem = &runner->data->time_problems.of[kind];
        if (!problem->has_sample || !should_log(runner, &runner->data->time_logs[kind], problem->count)) continue;
        log_once(EVENT_EVENT_TIME_INVALID, "pipeline=%s events=%" PRIu64 " topic=%s cause=%s fix=%s",
                 log_quote(runner->label), problem->count, log_quote(problem->topic), log_quote(problem->cause),
                 log_quote(problem->fix));
        problem->has_sample = false;
    }
}

static void log_mistyped(struct runner *runner)
{
    if (runner->replication->standby != NULL) return;
    if (!should_log(runner, &runner->data->mistyped_log, pipeline_mistyped(runner->pipeline))) return;
    for (uint32_t i = 0, lines = 0; i < pipeline_operators_count(runner->pipeline) && lines < OPERATOR_LINES_MAX; i++) {
        struct pipeline_operator op = pipeline_operator(runner->pipeline, i);
        if (op.mistyped == 0) continue;
        log_once(EVENT_VALUES_MISTYPED, "pipeline=%s stream=%.*s operator=%s line=%u values=%" PRIu64 " fix=%s",
                 log_quote(runner->label), TEXT_ARGS(op.stream), op.name, op.line, op.mistyped,
                 log_quote(op.mistyped_fix));
        lines++;
    }
}

static void log_expired(struct runner *runner)
{
    const struct pipeline *pipeline = runner->pipeline;
    if (runner->replication->standby != NULL) return;
    if (!should_log(runner, &runner->data->expired_log, pipeline_counters(pipeline)->values_expired)) return;
    for (uint32_t i = 0, lines = 0; i < pipeline_operators_count(pipeline) && lines < OPERATOR_LINES_MAX; i++) {
        struct pipeline_operator op = pipeline_operator(pipeline, i);
        if (op.expired == 0) continue;
        log_once(EVENT_VALUES_EXPIRED, "pipeline=%s stream=%.*s line=%u values=%" PRIu64 " fix=%s",
                 log_quote(runner->label), TEXT_ARGS(op.stream), op.line, op.expired, log_quote(PIPELINE_EXPIRED_FIX));
        lines++;
    }
}

static void log_impossible_rises(struct runner *runner)
{
    const struct pipeline *pipeline = runner->pipeline;
    if (runner->replication->standby != NULL) return;
    if (!should_log(runner, &runner->data->rises_log, pipeline_counters(pipeline)->impossible_rises)) return;
    for (uint32_t i = 0, lines = 0; i < pipeline_operators_count(pipeline) && lines < OPERATOR_LINES_MAX; i++) {
        struct pipeline_operator op = pipeline_operator(pipeline, i);
        if (op.impossible_rises == 0) continue;
        log_once(EVENT_IMPOSSIBLE_RISES, "pipeline=%s stream=%.*s line=%u readings=%" PRIu64 " fix=%s",
                 log_quote(runner->label), TEXT_ARGS(op.stream), op.line, op.impossible_rises,
                 log_quote(PIPELINE_IMPOSSIBLE_RISES_FIX));
        lines++;
    }
}

static void log_tap_overflows(struct runner *runner)
{
    const struct program *program = runner->program;
    uint64_t total = 0;
    for (uint32_t i = 0; i < program->metrics_count; i++) total += rule_metrics_overflows(runner->pipeline, i);
    if (runner->replication->standby != NULL || !should_log(runner, &runner->data->tap_log, total)) return;
    for (uint32_t i = 0; i < program->metrics_count; i++) {
        uint64_t count = rule_metrics_overflows(runner->pipeline, i);
        if (count > 0)
            log_once(EVENT_TAP_OVERFLOW, "pipeline=%s metric=%s events=%" PRIu64 " fix=%s", log_quote(runner->label),
                     program->metrics[i].name, count, log_quote(RULE_METRICS_OVERFLOW_FIX));
    }
}

static void log_mismatches(struct runner *runner)
{
    struct pipeline_mismatch found;
    while (runner->replication->standby == NULL && pipeline_next_mismatch(runner->pipeline, &found)) {
        OWNED(text_builder) filter = {0}, received = {0}, fix = {0};
        text_append(&filter, found.filter);
        text_append(&received, found.received);
        program_append_type_fix(&fix, found.stream, found.received);
        log_once(EVENT_TYPE_MISMATCH, "pipeline=%s stream=%.*s topic=%s expected=%.*s received=%s fix=%s",
                 log_quote(runner->label), TEXT_ARGS(found.stream), log_quote(text_builder_cstr(&filter)),
                 TEXT_ARGS(found.expected), log_quote(text_builder_cstr(&received)),
                 log_quote(text_builder_cstr(&fix)));
    }
}

void runner_log_counts(struct runner *runner)
{
    log_limits(runner);
    log_budget(runner);
    log_late(runner);
    log_time_problems(runner);
    log_mismatches(runner);
    log_mistyped(runner);
    log_expired(runner);
    log_impossible_rises(runner);
    log_tap_overflows(runner);
    log_dropped(runner);
    log_discarded(runner);
    log_late_redeliveries(runner);
}

void feed_publish_counts(const struct feed *feed)
{
    EACH_MEMBER (member, feed) {
        if (member->uncounted_inputs == 0 || !runner_is_open(member->runner)) continue;
        runner_publish_counts(member->runner);
        runner_log_counts(member->runner);
    }
}
