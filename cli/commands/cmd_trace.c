/* Implements `perun trace`, which prints live inputs with the outcome of each, followed by a summary of the reasons.
 *
 * It opens one event stream per pipeline. Any coordinator can serve the stream, so the command switches to the next
 * coordinator if a stream fails. */
#include <inttypes.h>
#include <signal.h>
#include <stdlib.h>
#include <unistd.h>

#include "cli/client/event_stream.h"
#include "cli/monitor/rates.h"
#include "cli/ui/screen.h"
#include "cli/monitor/trace_summary.h"
#include "common/base/clock.h"
#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/base/topic.h"
#include "common/net/loop.h"
#include "cli/monitor/inspect_view.h"

#define POLL_MS 50u
#define RECONNECT_MS 250u /* Delay between attempts to open a stream. */
#define STREAM_IDLE_MS 15000u /* Reconnect after this much idle time. A healthy stream sends data every second. */
/* Time spent measuring the input rate for the header line. Other output is buffered until then. */
#define MEASURE_MS 1000u
#define NAMES_SHOWN 20u /* Maximum number of pipeline names listed in a "not found" error. */
#define SLOW_DELIVERY_MS 2000u /* A delivery that takes this long may have been shown as pending. */
#define OUTCOME_COLUMNS 46u
#define TOPIC_COLUMNS 8u /* The topic and payload are omitted if fewer columns than this remain. */

struct trace_options {
    struct client_options client;
    char *topic, *outcome;
    double seconds;
    uint64_t once, line, offset;
};
static const struct option option_rows[] = {
    OPTION_ROW(struct trace_options, topic, "topic", TEXT, NULL,
               "trace only the inputs that match this topic filter, such as 'ovens/7/#'")
        OPTION_ROW(
            struct trace_options, outcome, "outcome", TEXT, NULL,
            "show only these outcomes (comma-separated): out, filtered, skip (unmatched), buffered, rejected, failed")
            OPTION_ROW(struct trace_options, line, "operator", U64, "0",
                       "show only inputs that stop or are buffered at the operator on this line of the program")
                OPTION_ROW(struct trace_options, seconds, "for", SECONDS, "0",
                           "exit after this time; 0 runs until interrupted")
                    OPTION_ROW(struct trace_options, once, "once", U64, "0", "exit after showing this many inputs")
                        OPTION_ROW(struct trace_options, offset, "offset", U64, "0",
                                   "skip the first N pipelines of the group (at most 48 are traced at once)")};

struct traced {
    struct trace *trace;
    char *name; /* Includes the replica number, as in "px#1". */
    struct event_stream stream;
    size_t server; /* Index of the server for the next connection attempt. */
    size_t failures; /* Consecutive connection attempts that delivered no event. */
    char *worker; /* NULL until the pipeline is seen running. */
    uint64_t version, inputs, start_ms; /* Data for the pipeline's header line. */
    bool is_running, has_header, is_interrupted;
};
struct trace {
    struct client *client;
    const struct trace_options *options;
    const char *group;
    struct traced *pipelines;
    /* Number of pipelines being traced, and number that match the arguments. */
    size_t pipelines_count, matching_count;
    struct trace_summary summary;
    struct text_builder lines; /* Buffered output. */
    uint64_t shown, start_ms;
    int exit_code;
    bool is_done;
    bool is_brief; /* See client_is_brief_for. */
    bool has_gap; /* Some inputs may be missing because a worker or coordinator failed. */
    bool needs_reload; /* The list of pipelines must be reloaded. */
};

static void on_signal(void *arg, int signal_number)
{
    /* Start a new line after the ^C that the terminal echoed. */
    if (signal_number == SIGINT && isatty(STDOUT_FILENO)) putchar('\n');
    ((struct trace *)arg)->is_done = true;
}

/* ---- Pipeline selection ---- */
static bool name_matches(const char *name, const char *wanted)
{
    struct text base, replica;
    (void)text_cut(text_of(name), '#', &base, &replica);
    return wanted == NULL || strcmp(name, wanted) == 0 || text_is(base, wanted);
}

static int find_pipelines(struct trace *trace, const char *wanted)
{
    OWNED(text_builder) path = {0};
    OWNED(client_response) group = {0};
    text_append_cstr(&path, "/pipeline-groups/");
    client_append_segment(&path, trace->group);
    int exit_code = client_call_checked(trace->client, HTTP_GET, text_builder_cstr(&path), NULL, &group);
    if (exit_code != EXIT_OK) return exit_code;
    const struct json *placements = json_get(group.json, "placements");
    trace->pipelines = mem_zalloc_array(LIMIT_TRACE_PIPELINES_MAX, sizeof *trace->pipelines);
    trace->matching_count = 0;
    text_builder_clear(&path);
    size_t count = 0;
    for (const struct json *placement = json_first(placements); placement != NULL; placement = json_next(placement)) {
        const char *name = json_text_or(placement, "pipeline_name", "");
        if (count++ < NAMES_SHOWN) text_append_format(&path, "%s%s", path.length == 0 ? "" : ", ", name);
        if (name_matches(name, wanted) && trace->matching_count++ >= trace->options->offset &&
            trace->pipelines_count < LIMIT_TRACE_PIPELINES_MAX)
            trace->pipelines[trace->pipelines_count++] =
                (struct traced){.trace = trace, .name = mem_strdup(name), .server = trace->client->server_index};
    }
    if (trace->pipelines_count > 0) return EXIT_OK;
    if (count > NAMES_SHOWN)
        text_append_format(&path, " and %zu more (see 'perun get pipelines')", count - NAMES_SHOWN);
    if (trace->matching_count > 0)
        fprintf(stderr, "perun trace: --offset skips all pipelines; it must be less than %zu\n", trace->matching_count);
    else
        fprintf(stderr, "perun trace: pipeline '%s' not found in group '%s'; available pipelines: %s\n",
                wanted == NULL ? "" : wanted, trace->group, path.length == 0 ? "none" : path.data);
    return EXIT_FAILED;
}

/* Prints a notice if only some of the matching pipelines are traced. Called before and after the trace. */
static void print_range_notice(const struct trace *trace, FILE *out)
{
    uint64_t first = trace->options->offset, end = first + LIMIT_TRACE_PIPELINES_MAX;
    if (trace->matching_count <= first || (first == 0 && trace->matching_count <= end)) return;
    fprintf(out, "only pipelines %" PRIu64 " to %" PRIu64 " of %zu are traced", first + 1,
            end < trace->matching_count ? end : trace->matching_count, trace->matching_count);
    if (end < trace->matching_count)
        fprintf(out,
                "; use `--offset %" PRIu64 "` for the next pipelines, or `perun trace %s/PIPELINE` for a specific one",
                end, trace->group);
    fputc('\n', out);
}

/* ---- Output ---- */
static void print_sanitized(struct text_builder *line)
{
    screen_sanitize(line);
    puts(text_builder_cstr(line));
}

static void print_header(struct traced *traced)
{
    OWNED(text_builder) line = {0};
    uint64_t elapsed_ms = clock_monotonic_ms() - traced->start_ms;
    double rate = (double)traced->inputs * 1000 / (double)(elapsed_ms < MEASURE_MS ? MEASURE_MS : elapsed_ms);
    text_append_format(&line, "%s/%s is running", traced->trace->group, traced->name);
    if (!traced->trace->is_brief) text_append_format(&line, " on %s", traced->worker);
    text_append_format(&line, ", version %" PRIu64 ", %.*f inputs/s. Press Ctrl-C for a summary.", traced->version,
                       rates_decimals(rate), rate);
    print_sanitized(&line);
    traced->has_header = true;
}

static void print_lines(struct trace *trace, bool is_last)
{
    bool must_wait = false;
    for (size_t i = 0; i < trace->pipelines_count && !client_is_json_output(trace->client); i++) {
        struct traced *traced = &trace->pipelines[i];
        if (traced->worker == NULL || traced->has_header || trace->exit_code != EXIT_OK) continue;
        if (is_last || clock_monotonic_ms() > traced->start_ms + MEASURE_MS + 2 * POLL_MS)
            print_header(traced);
        else
            must_wait = true;
    }
    if (!must_wait && client_is_json_output(trace->client))
        fputs(text_builder_cstr(&trace->lines), stdout);
    else if (!must_wait)
        screen_write_raw(text_builder_cstr(&trace->lines), stdout);
    if (!must_wait) text_builder_clear(&trace->lines);
    command_flush();
}

/* Starts an output line with the time of day, and the pipeline name if several are traced. Returns the width of this
 * prefix. */
static size_t begin_line(const struct traced *traced, const char *at)
{
    struct trace *trace = traced->trace;
    OWNED(text_builder) begin = {0};
    text_append_format(&begin, "%.12s  ", strlen(at) > 11 ? at + 11 : at);
    size_t widest = 0;
    for (size_t i = 0; i < trace->pipelines_count; i++)
        if (screen_width(text_of(trace->pipelines[i].name)) > widest)
            widest = screen_width(text_of(trace->pipelines[i].name));
    if (trace->pipelines_count > 1)
        text_append_format(&begin, "%s%*s  ", traced->name, (int)(widest - screen_width(text_of(traced->name))), "");
    screen_sanitize(&begin);
    text_append(&trace->lines, text_builder_view(&begin));
    return screen_width(text_builder_view(&begin));
}

/* Formats one traced input. The reason is never truncated. The topic and payload move to a second line after a long
 * reason, and are truncated to the terminal width. */
static void add_input(const struct traced *traced, const struct json *input)
{
    static const enum screen_colour colours[OUTCOME_COUNT + 1] = {[OUTCOME_EMITTED] = SCREEN_GREEN,
                                                                  [OUTCOME_SKIPPED] = SCREEN_YELLOW,
                                                                  [OUTCOME_BUFFERED] = SCREEN_BLUE,
                                                                  [OUTCOME_REJECTED] = SCREEN_RED,
                                                                  [OUTCOME_FAILED] = SCREEN_RED};
    OWNED(text_builder) message = {0}, rest = {0};
    struct text_builder *out = &traced->trace->lines;
    enum outcome outcome = outcome_find(text_of(json_text_or(input, "outcome", "")));
    const char *text = json_text_or(input, "text", ""), *decoded = json_text_or(input, "decoded", NULL);
    const char *payload = decoded != NULL ? decoded : json_text_or(input, "payload", NULL);
    bool is_truncated =
        decoded != NULL ? !text_ends_with(text_of(decoded), "}") : json_bool_or(input, "truncated", false);
    size_t rows, columns = SIZE_MAX, before = begin_line(traced, json_text_or(input, "at", "")),
                 topic_at = before + OUTCOME_COLUMNS + 2;
    if (isatty(STDOUT_FILENO)) screen_size(&rows, &columns);
    text_append_format(&message, "%s%s%s", outcome_labels[outcome], *text == '\0' ? "" : ": ", text);
    text_append_cstr(&rest, json_text_or(input, "topic", ""));
    if (json_bool_or(input, "retained", false)) text_append_cstr(&rest, " +retained");
    if (json_get(input, "headers") != NULL)
        text_append_format(&rest, " +headers%s", json_text_or(input, "headers", ""));
    text_append_format(&rest, "%s%s%s", payload == NULL ? "" : "  ", payload == NULL ? "" : payload,
                       is_truncated ? "..." : "");
    screen_sanitize(&message);
    screen_sanitize(&rest);
    screen_append_coloured(out, colours[outcome], text_builder_view(&message));
    size_t used = screen_width(text_builder_view(&message));
    if (topic_at + TOPIC_COLUMNS <= columns) {
        text_append_format(out, "%s%*s", used > OUTCOME_COLUMNS ? "\n" : "",
                           (int)(used > OUTCOME_COLUMNS ? topic_at : topic_at - before - used), "");
        screen_append_truncated(out, text_builder_view(&rest), columns - topic_at);
    }
    text_append_char(out, '\n');
}

/* Formats an output with the response of its sink. The line of an input already shows its successful outputs. */
static void add_delivery(const struct traced *traced, const struct json *delivery)
{
    OWNED(text_builder) verdict = {0}, output = {0};
    struct text status = text_of(json_text_or(delivery, "status", ""));
    const char *response = json_text_or(delivery, "response", NULL);
    enum screen_colour colour = text_is(status, "refused")   ? SCREEN_RED
                                : text_is(status, "pending") ? SCREEN_YELLOW
                                                             : SCREEN_GREEN;
    uint64_t after_ms = json_u64_or(delivery, "after_ms", 0);
    if (colour == SCREEN_GREEN && after_ms < SLOW_DELIVERY_MS &&
        strcmp(json_text_or(delivery, "cause", ""), "input") == 0)
        return;
    if (text_is(status, "no_sink"))
        text_append_cstr(&verdict, "result without a sink");
    else if (text_is(status, "refused"))
        text_append_format(&verdict, "refused: %s", response != NULL ? response : "an operator key shows the response");
    else
        text_append_format(&verdict, "%s after %" PRIu64 " ms", status.data, after_ms);
    if (text_is(status, "pending") && response != NULL) text_append_format(&verdict, ": %s", response);
    inspect_view_append_output(&output, delivery);
    screen_sanitize(&verdict);
    screen_sanitize(&output);
    size_t used = screen_width(text_builder_view(&verdict));
    (void)begin_line(traced, json_text_or(delivery, "at", ""));
    screen_append_coloured(&traced->trace->lines, colour, text_builder_view(&verdict));
    text_append_format(&traced->trace->lines, "%*s  %s\n", used < OUTCOME_COLUMNS ? (int)(OUTCOME_COLUMNS - used) : 0,
                       "", output.data);
}

/* Adds a status notice to the trace, or prints it to stderr in JSON mode. If `at` is NULL, uses the current time. */
PRINTF_LIKE(3, 4) static void add_notice(const struct traced *traced, const char *at, const char *format, ...)
{
    OWNED(text_builder) message = {0};
    char now[CLOCK_RFC3339_BYTES];
    va_list args;
    va_start(args, format);
    text_append_format_list(&message, format, args);
    va_end(args);
    screen_sanitize(&message);
    if (client_is_json_output(traced->trace->client)) {
        fprintf(stderr, "%s/%s: %s\n", traced->trace->group, traced->name, text_builder_cstr(&message));
        return;
    }
    clock_format_rfc3339((int64_t)clock_wall_ms(), now);
    (void)begin_line(traced, at == NULL ? now : at);
    text_append_format(&traced->trace->lines, "-- %s --\n", text_builder_cstr(&message));
}

static void add_migration_notice(const struct traced *traced, const struct json *move)
{
    char after[48] = "";
    const char *at = json_text_or(move, "at", NULL);
    const char *reason = json_text_or(move, "why", ""), *from = json_text_or(move, "from", ""),
               *to = json_text_or(move, "worker_id", "");
    if (json_is(json_get(move, "after_ms"), JSON_NUMBER))
        (void)snprintf(after, sizeof after, " after %" PRIu64 " ms", json_u64_or(move, "after_ms", 0));
    if (traced->trace->is_brief && strcmp(from, to) == 0)
        add_notice(traced, at, "restarted, version %" PRIu64, json_u64_or(move, "version", 0));
    else if (strcmp(reason, "lost") == 0)
        add_notice(traced, at, "%s was lost; running on %s%s", from, to, after);
    else if (strcmp(reason, "moved") == 0)
        add_notice(traced, at, "moved from %s; running on %s%s", from, to, after);
    else
        add_notice(traced, at, "restarted on %s, version %" PRIu64, to, json_u64_or(move, "version", 0));
}

static void add_json(const struct traced *traced, struct text event, const struct json *data)
{
    struct json_writer w = json_writer_of(&traced->trace->lines);
    json_begin_object(&w);
    json_field_text(&w, "event", event);
    json_field_cstr(&w, "group", traced->trace->group);
    json_field_cstr(&w, "pipeline", traced->name);
    for (const struct json *field = json_first(data); field != NULL; field = json_next(field))
        json_field_value(&w, json_key(field), field);
    json_end_object(&w);
    text_append_char(w.out, '\n');
}

static void print_summary(const struct trace *trace, bool is_running)
{
    OWNED(text_builder) outcomes = {0};
    const struct trace_summary *summary = &trace->summary;
    trace_summary_append_outcomes(summary, &outcomes);
    printf("%" PRIu64 " input%s in %" PRIu64 " s, %" PRIu64 " shown%s\n", summary->inputs,
           summary->inputs == 1 ? "" : "s", (clock_monotonic_ms() - trace->start_ms + 500) / 1000, trace->shown,
           text_builder_cstr(&outcomes));
    if (summary->inputs == 0 && is_running && trace->options->topic != NULL)
        puts("no input matched --topic; it must match the whole topic, so end it with /# to include lower levels");
    else if (summary->inputs == 0 && is_running)
        puts("no inputs were received; check that messages are published to the topics in `.from`");
    if (trace->shown == 0 && trace->options->line > 0)
        printf("no sampled input stopped or was buffered at line %" PRIu64
               "; check that an operator starts on that line\n",
               trace->options->line);
    trace_summary_each_reason(summary, print_sanitized);
    if (summary->explained < summary->inputs && summary->reasons.count > 0)
        printf("the reasons are based on a sample of %" PRIu64 " input%s\n", summary->explained,
               summary->explained == 1 ? "" : "s");
    print_range_notice(trace, stdout);
    if (trace->has_gap)
        puts("a worker or coordinator stopped responding, so some inputs may be missing from this trace");
}

/* ---- Event streams ---- */
static bool is_limit_reached(const struct trace *trace)
{
    return trace->options->once > 0 && trace->shown >= trace->options->once;
}

static void update_placement(struct traced *traced, const struct json *placement)
{
    if (traced->worker == NULL) traced->start_ms = clock_monotonic_ms();
    if (!traced->has_header) traced->version = json_u64_or(placement, "version", 0);
    if (traced->worker == NULL || traced->has_header)
        mem_replace(&traced->worker, json_text_or(placement, "worker_id", ""));
    traced->trace->has_gap |= json_bool_or(placement, "has_gap", false);
    traced->is_running = true;
    traced->is_interrupted = false;
}

static void on_event(void *arg, struct stream_event *received)
{
    struct traced *traced = arg;
    struct trace *trace = traced->trace;
    struct text event = received->name;
    const struct json *data = received->data;
    traced->failures = 0;
    if (trace->is_done || (text_is(event, "input") && is_limit_reached(trace))) return;
    if (client_is_json_output(trace->client))
        add_json(traced, event, data);
    else if (text_is(event, "input"))
        add_input(traced, data);
    else if (text_is(event, "delivery"))
        add_delivery(traced, data);
    else if (text_is(event, "moved"))
        add_migration_notice(traced, data);
    else if (text_is(event, "waiting"))
        add_notice(traced, NULL, "%s", json_text_or(data, "text", ""));
    else if (text_is(event, "running") && traced->worker != NULL && trace->is_brief)
        add_notice(traced, NULL, "running");
    else if (text_is(event, "running") && traced->worker != NULL)
        add_notice(traced, NULL, "running on %s", json_text_or(data, "worker_id", ""));
    if (text_is(event, "running") || text_is(event, "moved")) update_placement(traced, data);
    trace->shown += text_is(event, "input");
    trace->needs_reload |= text_is(event, "end"); /* The group was deleted, or its pipelines or replicas changed. */
    traced->is_running &= !text_is(event, "waiting");
    if (!text_is(event, "reasons")) return;
    trace_summary_add(&trace->summary, data, trace->pipelines_count > 1 ? traced->name : NULL);
    traced->inputs += json_u64_or(data, "inputs", 0);
    /* With --once, stop only after the summary includes the last inputs shown. */
    trace->is_done = is_limit_reached(trace) && json_u64_or(data, "shown", 0) > 0;
}

static void fail(struct traced *traced)
{
    struct trace *trace = traced->trace;
    unsigned status = traced->stream.status;
    if (status == 200)
        fputs("perun trace: the response is not an event stream; check --server\n", stderr);
    else
        event_stream_print_error(&traced->stream, trace->client);
    if (status == 503 && trace->pipelines_count > 1)
        fputs("perun trace: each traced pipeline uses one event stream; try tracing a single pipeline\n", stderr);
    trace->exit_code = EXIT_FAILED;
    trace->is_done = true;
}

static void on_end(void *arg)
{
    struct traced *traced = arg;
    struct trace *trace = traced->trace;
    size_t servers = trace->client->options->servers.count;
    unsigned status = traced->stream.status;
    /* Allow one extra attempt, because an earlier stream may still be closing. */
    bool is_refused = status != 0 && !traced->stream.has_events, is_last = traced->failures > servers;
    traced->server = (traced->server + 1) % servers;
    if (trace->is_done || trace->needs_reload) return;
    if (is_refused && status == 404) {
        trace->needs_reload = true;
    } else if (is_refused && (status == 200 ? traced->stream.received.length > 0 : status != 503 || is_last)) {
        fail(traced);
    } else if (!is_refused && !traced->is_interrupted) {
        add_notice(traced, NULL, "the coordinator is not responding; trying %s",
                   servers > 1 ? "another coordinator" : "again");
        trace->has_gap = traced->is_interrupted = true;
    }
}

static void open_stream(struct traced *traced)
{
    OWNED(text_builder) path = {0};
    const struct trace *trace = traced->trace;
    client_append_pipeline(&path, trace->group, traced->name);
    text_append_format(&path, "/trace?operator=%" PRIu64 "%s", trace->options->line,
                       trace->options->outcome == NULL ? "" : "&outcome=");
    if (trace->options->outcome != NULL) client_append_segment(&path, trace->options->outcome);
    if (trace->options->topic != NULL) {
        text_append_cstr(&path, "&topic=");
        client_append_segment(&path, trace->options->topic);
    }
    traced->failures++; /* Reset when the first event arrives. */
    traced->stream = (struct event_stream){
        .on_event = on_event, .on_end = on_end, .arg = traced, .received = traced->stream.received};
    event_stream_open(&traced->stream, trace->client, traced->server, text_builder_cstr(&path));
}

/* Closes all streams and prints the buffered output. Returns true if any traced pipeline was still running. */
static bool close_streams(struct trace *trace)
{
    bool is_running = false;
    for (size_t i = 0; i < trace->pipelines_count; i++) event_stream_close(&trace->pipelines[i].stream, trace->client);
    print_lines(trace, true);
    for (size_t i = 0; i < trace->pipelines_count; i++) {
        struct traced *traced = &trace->pipelines[i];
        is_running |= traced->is_running;
        free(traced->name);
        free(traced->worker);
    }
    free(trace->pipelines);
    trace->pipelines = NULL;
    trace->pipelines_count = 0;
    return is_running;
}

static void follow(struct trace *trace)
{
    while (!trace->is_done && !trace->needs_reload) {
        uint64_t now_ms = clock_monotonic_ms();
        for (struct traced *traced = trace->pipelines; traced < trace->pipelines + trace->pipelines_count; traced++)
            if (traced->stream.call == NULL && now_ms >= traced->stream.last_activity_ms + RECONNECT_MS)
                open_stream(traced);
        client_pause(trace->client, POLL_MS);
        for (struct traced *traced = trace->pipelines; traced < trace->pipelines + trace->pipelines_count; traced++)
            if (traced->stream.call != NULL && traced->failures == 0 &&
                now_ms > traced->stream.last_activity_ms + STREAM_IDLE_MS)
                http_client_cancel(traced->stream.call);
        print_lines(trace, false);
        trace->is_done |= trace->options->seconds > 0 &&
                          (double)(clock_monotonic_ms() - trace->start_ms) >= trace->options->seconds * 1000;
    }
}

static int execute(struct client *client, char *const *arguments)
{
    const struct trace_options *options = container_of(client->options, struct trace_options, client);
    uint32_t outcomes;
    bool is_running = false;
    if (options->outcome != NULL && !outcome_parse_list(text_of(options->outcome), &outcomes))
        return command_usage("trace", "invalid --outcome; valid values are " OUTCOME_LIST);
    if (options->topic != NULL && !topic_is_trace_filter(text_of(options->topic)))
        return command_usage("trace", "invalid --topic; " TOPIC_TRACE_FILTER_HINT);
    static struct trace trace; /* Static, because the signal callback can run until the event loop is closed. */
    trace =
        (struct trace){.client = client, .options = options, .group = arguments[0], .start_ms = clock_monotonic_ms()};
    net_loop_on_signal(client->loop, on_signal, &trace);
    trace.exit_code = client_find_is_brief(client, &trace.is_brief);
    while (trace.exit_code == EXIT_OK && !trace.is_done) {
        trace.needs_reload = false;
        trace.exit_code = find_pipelines(&trace, arguments[1]);
        if (trace.exit_code == EXIT_OK) print_range_notice(&trace, client_is_json_output(client) ? stderr : stdout);
        if (trace.exit_code == EXIT_OK) follow(&trace);
        is_running = close_streams(&trace);
    }
    if ((trace.exit_code == EXIT_OK || trace.shown > 0) && !client_is_json_output(client))
        print_summary(&trace, is_running);
    trace_summary_free(&trace.summary);
    text_builder_free(&trace.lines);
    return trace.exit_code;
}

int cmd_trace(int argc, char **argv)
{
    static const struct client_command command = {.name = "trace",
                                                  .rows = option_rows,
                                                  .rows_count = ARRAY_COUNT(option_rows),
                                                  .subject = SUBJECT_GROUP_OR_PIPELINE,
                                                  .takes_replica = true,
                                                  .arguments_count = 1,
                                                  .usage = CLIENT_NAME_USAGE,
                                                  .execute = execute};
    return client_run(&command, &(struct trace_options){0}, argc, argv);
}
