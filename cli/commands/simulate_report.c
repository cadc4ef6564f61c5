/* Reports what a simulation discarded, which limits it reached, and whether its input was usable. */
#include "cli/commands/simulate_report.h"

#include <inttypes.h>
#include <stdio.h>

#include "cli/client/parts.h"
#include "cli/ui/screen.h"
#include "common/base/clock.h"
#include "common/engine/operators/rule_metrics.h"

/* ---- Discarded events ---- */
/* Summarizes discarded events, so that missing outputs are explained even without -v. */
static void print_discarded(const struct simulation *s, const char *outcome, const struct discarded *discarded)
{
    if (s->options->is_verbose || discarded->count == 0) return;
    fprintf(stderr, "%s: %" PRIu64 ", first at %s %" PRIu64 ": %.*s (use -v to list all)\n", outcome, discarded->count,
            simulation_counts_lines(s) ? "line" : "event", discarded->first,
            TEXT_ARGS(text_builder_view(&discarded->reason)));
    if (text_is(text_builder_view(&discarded->reason), "invalid UTF-8") && s->options->events != NULL)
        fprintf(stderr, "if %s is in another encoding, " TEXT_ENCODING_FIX "\n", s->options->events);
}

static void print_time_problems(const struct simulation *s)
{
    /* Handwritten tests count time from 0, where the virtual clock starts. */
    uint64_t old_count = s->time_problems.of[TIME_TOO_OLD].count;
    bool is_handwritten =
        !simulation_counts_lines(s) && 2 * old_count > s->events - s->rejected.count - s->unrouted.count;
    for (enum time_problem_kind kind = 0; kind < TIME_PROBLEM_KINDS; kind++) {
        const struct time_problem *problem = &s->time_problems.of[kind];
        if (problem->count == 0 || (kind == TIME_TOO_OLD && is_handwritten)) continue;
        OWNED(text_builder) line = {0};
        text_append_format(&line, "event time: %s; %s (%" PRIu64 " event%s", problem->cause, problem->fix,
                           problem->count, problem->count == 1 ? "" : "s");
        if (problem->topic[0] != '\0') text_append_format(&line, ", first on %s", problem->topic);
        screen_sanitize(&line);
        fprintf(stderr, "%s)\n", text_builder_cstr(&line));
    }
    if (s->late.count > 0 && s->client == NULL && !s->input->is_in_time_order && s->has_statistics && !is_handwritten)
        fprintf(stderr, "if the events are not in arrival order, sort them with --order time\n");
}

/* ---- Runtime limits, reported under the same names as in the worker's log ---- */
#define LIMIT_PREFIX "the program reached limits: "

static void print_limit(const char *name, uint64_t count, const char *meaning)
{
    if (count > 0) fprintf(stderr, LIMIT_PREFIX "%s=%" PRIu64 " (%s)\n", name, count, meaning);
}

static void print_evaluations(const struct simulation *s)
{
    static const char *const meaning = "too many steps, iterations, calls or values, so the result was null or omitted";
    const struct pipeline *pipeline = s->file.pipeline;
    /* Errors outside any stream, for example in the `time:` expression of a source. */
    uint64_t outside_streams = pipeline_counters(pipeline)->errors_eval;
    for (uint32_t i = 0; i < pipeline_streams_count(pipeline); i++) {
        uint64_t count = pipeline_stream_errors(pipeline, i);
        outside_streams -= count;
        if (count > 0)
            fprintf(stderr, LIMIT_PREFIX "stream=%.*s evaluations=%" PRIu64 " (%s)\n",
                    TEXT_ARGS(s->file.program->streams[i].name), count, meaning);
    }
    print_limit("evaluations", outside_streams, meaning);
}

static void print_rejections(struct pipeline *pipeline)
{
    if (pipeline_measure(pipeline) == 0) return;
    for (uint32_t i = 0; i < pipeline_operators_count(pipeline); i++) {
        struct pipeline_operator operator= pipeline_operator(pipeline, i);
        if (operator.rejected == 0) continue;
        fprintf(stderr,
                LIMIT_PREFIX "stream=%.*s operator=\"%u %s\" rejected=%" PRIu64
                             " (results are missing or marked as incomplete; raise --state-budget)\n",
                TEXT_ARGS(operator.stream), operator.position, operator.name, operator.rejected);
    }
}

static void print_limits(const struct simulation *s)
{
    const struct pipeline_counters *c = pipeline_counters(s->file.pipeline);
    print_evaluations(s);
    print_rejections(s->file.pipeline);
    print_limit("outputs_without_topic", c->outputs_dropped_topic,
                "dropped because the topic was invalid or contained a null or nested value");
    print_limit("outputs_not_encoded", c->outputs_dropped_format,
                "dropped because the output format cannot represent them; use -v for the causes");
    print_limit("outputs_too_large", c->outputs_dropped_size, "dropped");
    print_limit("outputs_withheld", c->outputs_dropped_incomplete,
                "dropped because only a JSON object can be marked as incomplete");
    print_limit("watermark_forced", c->watermark_forced,
                "events waiting for the watermark filled the state budget, so the watermark was moved forward");
    print_limit("events_released_late", c->events_released_late,
                "events were late when an operator such as .delay released them; move .unnest before that operator");
    print_limit("events_reduced", c->events_reduced,
                "large events were stored with only the fields that the program names");
    print_limit("timer_periods_skipped", c->timer_periods_skipped,
                "too many periods of a timer were due at once, so only the last one fired");
}

/* ---- Summary ---- */
static void print_mistyped(const struct pipeline *pipeline)
{
    for (uint32_t i = 0; i < pipeline_operators_count(pipeline); i++) {
        struct pipeline_operator op = pipeline_operator(pipeline, i);
        if (op.unknown > 0)
            fprintf(stderr, "unknown inputs: stream=%.*s operator=%s line=%u events=%" PRIu64 " (%s)\n",
                    TEXT_ARGS(op.stream), op.name, op.line, op.unknown,
                    strcmp(op.name, "to") == 0 ? "not published because the payload was null"
                                               : "they did not change the alarm");
        if (op.mistyped == 0) continue;
        fprintf(stderr, "mistyped values: stream=%.*s operator=%s line=%u values=%" PRIu64 " (%s)\n",
                TEXT_ARGS(op.stream), op.name, op.line, op.mistyped, op.mistyped_fix);
    }
}

static void print_meter_counts(const struct pipeline *pipeline)
{
    for (uint32_t i = 0; i < pipeline_operators_count(pipeline); i++) {
        struct pipeline_operator op = pipeline_operator(pipeline, i);
        if (op.counter_drops > 0)
            fprintf(stderr, "counter drops: stream=%.*s line=%u readings=%" PRIu64 "\n", TEXT_ARGS(op.stream), op.line,
                    op.counter_drops);
        if (op.impossible_rises > 0)
            fprintf(stderr, "impossible rises: stream=%.*s line=%u readings=%" PRIu64 " (%s)\n", TEXT_ARGS(op.stream),
                    op.line, op.impossible_rises, PIPELINE_IMPOSSIBLE_RISES_FIX);
        if (op.expired > 0)
            fprintf(stderr, "expired values: stream=%.*s line=%u values=%" PRIu64 " (%s)\n", TEXT_ARGS(op.stream),
                    op.line, op.expired, PIPELINE_EXPIRED_FIX);
    }
}

static void print_rule_metrics(const struct simulation *s)
{
    OWNED(text_builder) text = {0};
    struct metrics *registry = metrics_new();
    (void)rule_metrics_export(s->file.pipeline, registry, "", UINT32_MAX);
    metrics_render(registry, &text);
    metrics_free(registry);
    fputs(text_builder_cstr(&text), stderr);
    for (uint32_t i = 0; i < s->file.program->metrics_count; i++) {
        uint64_t count = rule_metrics_overflows(s->file.pipeline, i);
        if (count > 0)
            fprintf(stderr, LIMIT_PREFIX "metric=%s overflow=%" PRIu64 " (" RULE_METRICS_OVERFLOW_FIX ")\n",
                    s->file.program->metrics[i].name, count);
    }
}

static void print_mismatches(const struct simulation *s)
{
    struct pipeline_mismatch found;
    /* After a restart, the current pipeline has seen only part of the input. */
    if (s->options->restart_every > 0) return;
    while (pipeline_next_mismatch(s->file.pipeline, &found)) {
        OWNED(text_builder) line = {0};
        text_append_format(&line, "`%.*s` accepted no message: it expects the type `%.*s` and received `%.*s` (",
                           TEXT_ARGS(found.stream), TEXT_ARGS(found.expected), TEXT_ARGS(found.received));
        program_append_type_fix(&line, found.stream, found.received);
        screen_sanitize(&line);
        fprintf(stderr, "%s)\n", text_builder_cstr(&line));
    }
}

static void print_summary(const struct simulation *s, uint64_t start_ns)
{
    double seconds = (double)(clock_monotonic_ns() - start_ns) / 1e9;
    double rate = seconds > 0 ? (double)s->events / seconds : 0;
    print_discarded(s, "rejected", &s->rejected);
    print_discarded(s, "unmatched", &s->unrouted);
    print_discarded(s, "late", &s->late);
    print_time_problems(s);
    print_mismatches(s);
    print_mistyped(s->file.pipeline);
    print_meter_counts(s->file.pipeline);
    print_limits(s);
    if (s->events > 0) missing_fields_print(&s->missing, s->file.pipeline);
    if (s->checkpoint != NULL && s->events + s->input->reader.bad_lines == 0)
        fprintf(stderr, "perun simulate: %s contains no events\n", s->options->events);
    if (!s->has_statistics) return;
    print_rule_metrics(s);
    /* Keep stdout valid NDJSON, unless --quiet suppresses the outputs. */
    FILE *out = s->options->is_quiet ? stdout : stderr;
    fprintf(out, "Events processed: %" PRIu64 "\nOutput events emitted: %" PRIu64 "\nEvent rate: %.0f events/s\n",
            s->events, s->outputs, rate);
    fflush(stdout);
    fprintf(stderr,
            "simulate: events=%" PRIu64 " outputs=%" PRIu64 " rejected=%" PRIu64 " late=%" PRIu64
            " seconds=%.3f rate=%.0f\n",
            s->events, s->outputs, s->rejected.count, s->late.count, seconds, rate);
}

static void print_site_summary(const struct simulations *site, uint64_t start_ns)
{
    RULES_EACH (s, site) {
        OWNED(capture) capture = {0};
        capture_begin(&capture, NULL);
        print_summary(s, start_ns);
        const char *text = capture_end(&capture);
        if (text[0] != '\0') fprintf(stderr, "%s:\n%s", s->file.files[0].name, text);
    }
}

/* ---- Inputs that make a simulation fail ---- */
/* Prints an error and returns false if the input matched no source. Programs that only have timers need no match. */
static bool check_match(const struct simulations *site)
{
    OWNED(text_builder) topics = {0}, sources = {0};
    OWNED(map) seen = {0};
    if (!site->requires_match || site->has_match || site->rules->events == 0) return true;
    for (size_t p = 0; p < site->count; p++) {
        const struct program *program = site->programs[p];
        for (uint32_t i = 0; i < program->streams_count; i++) {
            const struct program_input *input = program->streams[i].inputs;
            if (input->kind != PROGRAM_INPUT_FROM && input->kind != PROGRAM_INPUT_TYPE) continue;
            OWNED(text_builder) source = {0};
            if (input->kind == PROGRAM_INPUT_FROM) text_append_format(&source, "%.*s ", TEXT_ARGS(input->from.topic));
            text_append_format(&source, "(type %.*s)", TEXT_ARGS(program->types[input->type].name));
            if (map_put(&seen, text_builder_view(&source), &seen) == NULL)
                text_append_format(&sources, "%s%s", sources.length == 0 ? "" : ", ", source.data);
        }
    }
    if (sources.length == 0) return true;
    MAP_EACH (entry, &site->unmatched)
        text_append_format(&topics, "%s%.*s", topics.length == 0 ? "" : ", ", (int)entry->key_length, entry->key);
    screen_sanitize(&topics);
    fprintf(stderr, "no message matched a source; check the topics and event types\ntopics: %s\nsources: %s\n",
            topics.length == 0 ? "none" : text_builder_cstr(&topics), text_builder_cstr(&sources));
    return false;
}

/* Prints an error and returns false if the program's `time:` could not be read in any event. A test may expect the
 * dead letters of such events. */
static bool check_event_times(const struct simulation *s)
{
    struct pipeline_time_progress progress = pipeline_time_progress(s->file.pipeline);
    if (s->untimed == 0 || progress.events > 0 || progress.watermark_ms != INT64_MIN) return true;
    if (!s->has_statistics && s->outputs > 0) return true;
    fprintf(stderr, "perun simulate: %s: no event has a valid time in the field that `time:` names\n",
            s->file.files[0].name);
    return false;
}

bool simulation_report(const struct simulation *s, uint64_t start_ns)
{
    if (s->client == NULL) event_file_print_summary(s->input);
    if (s->site->is_chained)
        print_site_summary(s->site, start_ns);
    else
        print_summary(s, start_ns);
    bool is_usable = event_file_check_times(s->input) && check_match(s->site);
    RULES_EACH (rule, s->site) is_usable = is_usable && (s->client != NULL || check_event_times(rule));
    return is_usable;
}
