/* Implements `perun trace`, which prints live inputs with the outcome of each, followed by a summary of the reasons.
 *
 * It opens one event stream per pipeline. Any coordinator can serve the stream, so the command switches to the next
 * coordinator if a stream fails. */
#include <inttypes.h>
#include <signal.h>
#include <stdlib.h>
#include <unistd.h>

#include "cli/event_stream.h"
#include "cli/rates.h"
#include "cli/screen.h"
#include "cli/trace_sum.h"
#include "common/base/clock.h"
#include "common/base/limits.h"
#include "common/base/mem.h"
#include "common/net/loop.h"

#define LOOK_MS 50u
#define AGAIN_MS 250u /* Delay between attempts to open a stream. */
#define SILENT_MS 15000u /* Reconnect after this much idle time. A healthy stream sends data every second. */
/* Time spent measuring the input rate for the header line. Other output is buffered until then. */
#define MEASURE_MS 1000u
#define NAMES_SAID 20u /* Maximum number of pipeline names listed in a "not found" error. */
#define WHAT_COLUMNS 46u
#define TOPIC_COLUMNS 8u /* The topic and payload are omitted if fewer columns than this remain. */

struct trace_options {
    struct client_options client;
    char *fate;
    double seconds;
    uint64_t once, line, offset;
};
static const struct option option_rows[] = {
    OPTION_ROW(struct trace_options, fate, "fate", TEXT, NULL, "show only these outcomes (comma-separated): out, no, skip (not taken), held, rejected, failed")
    OPTION_ROW(struct trace_options, line, "operator", U64, "0", "show only inputs that stop or are buffered at the operator on this line of the program")
    OPTION_ROW(struct trace_options, seconds, "for", F64, "0", "exit after this many seconds; 0 runs until interrupted")
    OPTION_ROW(struct trace_options, once, "once", U64, "0", "exit after showing this many inputs")
    OPTION_ROW(struct trace_options, offset, "offset", U64, "0", "skip the first N pipelines of the group (at most 48 are traced at once)")
};

struct traced {
    struct trace *trace;
    char *name; /* Includes the replica number, as in "px#1". */
    struct event_stream stream;
    size_t server; /* Index of the server for the next connection attempt. */
    size_t failures; /* Consecutive connection attempts that delivered no event. */
    char *worker; /* NULL until the pipeline is seen running. */
    uint64_t version, inputs, began_ms; /* Data for the pipeline's header line. */
    bool is_running, is_introduced, is_interrupted;
};
struct trace {
    struct client *client;
    const struct trace_options *options;
    const char *group;
    struct traced *pipelines;
    /* Number of pipelines being traced, and number that match the arguments. */
    size_t pipelines_count, asked_for_count;
    struct trace_sum sum;
    struct text_builder lines; /* Buffered output. */
    uint64_t shown, began_ms;
    int exit_code;
    bool is_over;
    bool has_gap; /* Some inputs may be missing because a worker or coordinator failed. */
    bool is_other; /* The list of pipelines must be reloaded. */
};

static void on_signal(void *arg, int signal_number)
{
    /* Start a new line after the ^C that the terminal echoed. */
    if (signal_number == SIGINT && isatty(STDOUT_FILENO)) putchar('\n');
    ((struct trace *)arg)->is_over = true;
}

/* ---- Pipeline selection ---- */
static bool is_asked_for(const char *name, const char *wanted)
{
    struct text base, replica;
    (void)text_cut(text_of(name), '#', &base, &replica);
    return wanted == NULL || strcmp(name, wanted) == 0 || text_is(base, wanted);
}

static int find_pipelines(struct trace *trace, const char *wanted)
{
    OWNED(text_builder) path = { 0 };
    OWNED(client_answer) group = { 0 };
    text_append_cstr(&path, "/pipeline-groups/");
    client_append_segment(&path, trace->group);
    int exit_code = client_do(trace->client, HTTP_GET, text_builder_cstr(&path), NULL, &group);
    if (exit_code != EXIT_DONE) return exit_code;
    const struct json *placements = json_get(group.json, "placements");
    trace->pipelines = mem_zalloc_array(LIMIT_TRACE_PIPELINES_MAX, sizeof *trace->pipelines);
    trace->asked_for_count = 0;
    text_builder_clear(&path);
    size_t count = 0;
    for (const struct json *placement = json_first(placements); placement != NULL; placement = json_next(placement)) {
        const char *name = json_text_or(placement, "pipeline_name", "");
        if (count++ < NAMES_SAID) text_append_format(&path, "%s%s", path.length == 0 ? "" : ", ", name);
        if (is_asked_for(name, wanted) && trace->asked_for_count++ >= trace->options->offset && trace->pipelines_count < LIMIT_TRACE_PIPELINES_MAX)
            trace->pipelines[trace->pipelines_count++] = (struct traced){ .trace = trace, .name = mem_strdup(name), .server = trace->client->server_at };
    }
    if (trace->pipelines_count > 0) return EXIT_DONE;
    if (count > NAMES_SAID) text_append_format(&path, " and %zu more (see 'perun get pipelines')", count - NAMES_SAID);
    if (trace->asked_for_count > 0) fprintf(stderr, "perun trace: --offset skips all pipelines; it must be less than %zu\n", trace->asked_for_count);
    else fprintf(stderr, "perun trace: pipeline '%s' not found in group '%s'; available pipelines: %s\n", wanted == NULL ? "" : wanted, trace->group,
                 path.length == 0 ? "none" : path.data);
    return EXIT_FAILED;
}

/* Prints a notice if only some of the matching pipelines are traced. Called before and after the trace. */
static void say_left_out(const struct trace *trace, FILE *out)
{
    uint64_t first = trace->options->offset, end = first + LIMIT_TRACE_PIPELINES_MAX;
    if (trace->asked_for_count <= first || (first == 0 && trace->asked_for_count <= end)) return;
    fprintf(out, "only pipelines %" PRIu64 " to %" PRIu64 " of %zu are traced", first + 1, end < trace->asked_for_count ? end : trace->asked_for_count,
            trace->asked_for_count);
    if (end < trace->asked_for_count) fprintf(out, "; use `--offset %" PRIu64 "` for the next pipelines, or `perun trace %s PIPELINE` for a specific one", end, trace->group);
    fputc('\n', out);
}

/* ---- Output ---- */
static void print_harmless(struct text_builder *line)
{
    screen_make_harmless(line);
    puts(text_builder_cstr(line));
}

static void introduce(struct traced *traced)
{
    OWNED(text_builder) line = { 0 };
    uint64_t passed_ms = clock_monotonic_ms() - traced->began_ms;
    double rate = (double)traced->inputs * 1000 / (double)(passed_ms < MEASURE_MS ? MEASURE_MS : passed_ms);
    text_append_format(&line, "%s/%s is running on %s, version %" PRIu64 ", %.*f inputs/s. Press Ctrl-C for a summary.", traced->trace->group, traced->name,
                       traced->worker, traced->version, rates_decimals(rate), rate);
    print_harmless(&line);
    traced->is_introduced = true;
}

static void print_lines(struct trace *trace, bool is_last)
{
    bool must_wait = false;
    for (size_t i = 0; i < trace->pipelines_count && !client_is_json_output(trace->client); i++) {
        struct traced *traced = &trace->pipelines[i];
        if (traced->worker == NULL || traced->is_introduced || trace->exit_code != EXIT_DONE) continue;
        if (is_last || clock_monotonic_ms() > traced->began_ms + MEASURE_MS + 2 * LOOK_MS) introduce(traced);
        else must_wait = true;
    }
    if (!must_wait && client_is_json_output(trace->client)) fputs(text_builder_cstr(&trace->lines), stdout);
    else if (!must_wait) screen_write(text_builder_cstr(&trace->lines), stdout);
    if (!must_wait) text_builder_clear(&trace->lines);
    command_flush();
}

/* Starts an output line with the time of day, and the pipeline name if several are traced. Returns the width of this
 * prefix. */
static size_t begin_line(const struct traced *traced, const char *at)
{
    struct trace *trace = traced->trace;
    OWNED(text_builder) begin = { 0 };
    text_append_format(&begin, "%.12s  ", strlen(at) > 11 ? at + 11 : at);
    size_t widest = 0;
    for (size_t i = 0; i < trace->pipelines_count; i++)
        if (screen_width(text_of(trace->pipelines[i].name)) > widest) widest = screen_width(text_of(trace->pipelines[i].name));
    if (trace->pipelines_count > 1) text_append_format(&begin, "%s%*s  ", traced->name, (int)(widest - screen_width(text_of(traced->name))), "");
    screen_make_harmless(&begin);
    text_append(&trace->lines, text_builder_view(&begin));
    return screen_width(text_builder_view(&begin));
}

/* Formats one traced input. The reason is never truncated. The topic and payload move to a second line after a long
 * reason, and are truncated to the terminal width. */
static void add_input(const struct traced *traced, const struct json *input)
{
    static const enum screen_colour colours[FATES + 1] = { [FATE_OUT] = SCREEN_GREEN, [FATE_SKIP] = SCREEN_YELLOW, [FATE_HELD] = SCREEN_BLUE,
                                                           [FATE_REJECTED] = SCREEN_RED, [FATE_FAILED] = SCREEN_RED };
    OWNED(text_builder) what = { 0 }, rest = { 0 };
    struct text_builder *out = &traced->trace->lines;
    enum fate fate = fate_find(text_of(json_text_or(input, "fate", "")));
    const char *text = json_text_or(input, "text", ""), *payload = json_text_or(input, "payload", NULL);
    size_t rows, columns = SIZE_MAX, before = begin_line(traced, json_text_or(input, "at", "")), topic_at = before + WHAT_COLUMNS + 2;
    if (isatty(STDOUT_FILENO)) screen_size(&rows, &columns);
    text_append_format(&what, "%s%s%s", fate_words[fate], *text == '\0' ? "" : ": ", text);
    text_append_format(&rest, "%s%s%s%s", json_text_or(input, "topic", ""), payload == NULL ? "" : "  ", payload == NULL ? "" : payload,
                       json_bool_or(input, "truncated", false) ? "..." : "");
    screen_make_harmless(&what);
    screen_make_harmless(&rest);
    screen_append_coloured(out, colours[fate], text_builder_view(&what));
    size_t used = screen_width(text_builder_view(&what));
    if (topic_at + TOPIC_COLUMNS <= columns) {
        text_append_format(out, "%s%*s", used > WHAT_COLUMNS ? "\n" : "", (int)(used > WHAT_COLUMNS ? topic_at : topic_at - before - used), "");
        screen_append_cut(out, text_builder_view(&rest), columns - topic_at);
    }
    text_append_char(out, '\n');
}

/* Adds a status notice to the trace, or prints it to stderr in JSON mode. If `at` is NULL, uses the current time. */
PRINTF_LIKE(3, 4) static void say(const struct traced *traced, const char *at, const char *format, ...)
{
    OWNED(text_builder) what = { 0 };
    char now[CLOCK_RFC3339_BYTES];
    va_list args;
    va_start(args, format);
    text_append_format_list(&what, format, args);
    va_end(args);
    screen_make_harmless(&what);
    if (client_is_json_output(traced->trace->client)) {
        fprintf(stderr, "%s/%s: %s\n", traced->trace->group, traced->name, text_builder_cstr(&what));
        return;
    }
    clock_format_rfc3339((int64_t)clock_wall_ms(), now);
    (void)begin_line(traced, at == NULL ? now : at);
    text_append_format(&traced->trace->lines, "-- %s --\n", text_builder_cstr(&what));
}

static void say_move(const struct traced *traced, const struct json *move)
{
    char after[48] = "";
    const char *at = json_text_or(move, "at", NULL);
    const char *why = json_text_or(move, "why", ""), *from = json_text_or(move, "from", ""), *to = json_text_or(move, "worker_id", "");
    if (json_is(json_get(move, "after_ms"), JSON_NUMBER)) (void)snprintf(after, sizeof after, " after %" PRIu64 " ms", json_u64_or(move, "after_ms", 0));
    if (strcmp(why, "lost") == 0) say(traced, at, "%s was lost; running on %s%s", from, to, after);
    else if (strcmp(why, "moved") == 0) say(traced, at, "moved from %s; running on %s%s", from, to, after);
    else say(traced, at, "restarted on %s, version %" PRIu64, to, json_u64_or(move, "version", 0));
}

static void add_json(const struct traced *traced, struct text event, const struct json *data)
{
    struct json_writer w = json_writer_of(&traced->trace->lines);
    json_begin_object(&w);
    json_field_text(&w, "event", event);
    json_field_cstr(&w, "group", traced->trace->group);
    json_field_cstr(&w, "pipeline", traced->name);
    for (const struct json *member = json_first(data); member != NULL; member = json_next(member)) json_field_value(&w, json_key(member), member);
    json_end_object(&w);
    text_append_char(w.out, '\n');
}

static void print_sum(const struct trace *trace, bool is_running)
{
    OWNED(text_builder) fates = { 0 };
    const struct trace_sum *sum = &trace->sum;
    trace_sum_append_fates(sum, &fates);
    printf("%" PRIu64 " inputs in %" PRIu64 " s, %" PRIu64 " shown%s\n", sum->inputs, (clock_monotonic_ms() - trace->began_ms + 500) / 1000, trace->shown,
           text_builder_cstr(&fates));
    if (sum->inputs == 0 && is_running) puts("no inputs were received; check that messages are published to the topics in `.from`");
    if (trace->shown == 0 && trace->options->line > 0)
        printf("no sampled input stopped or was buffered at line %" PRIu64 "; check that an operator starts on that line\n", trace->options->line);
    trace_sum_each_reason(sum, print_harmless);
    if (sum->explained < sum->inputs && sum->rules.count > 0) printf("the reasons are based on a sample of %" PRIu64 " inputs\n", sum->explained);
    say_left_out(trace, stdout);
    if (trace->has_gap) puts("a worker or coordinator stopped responding, so some inputs may be missing from this trace");
}

/* ---- Event streams ---- */
static bool has_enough(const struct trace *trace) { return trace->options->once > 0 && trace->shown >= trace->options->once; }

static void take_place(struct traced *traced, const struct json *place)
{
    if (traced->worker == NULL) traced->began_ms = clock_monotonic_ms();
    if (!traced->is_introduced) traced->version = json_u64_or(place, "version", 0);
    if (traced->worker == NULL || traced->is_introduced) mem_replace(&traced->worker, json_text_or(place, "worker_id", ""));
    traced->trace->has_gap |= json_bool_or(place, "has_gap", false);
    traced->is_running = true;
    traced->is_interrupted = false;
}

static void on_event(void *arg, struct stream_event *taken)
{
    struct traced *traced = arg;
    struct trace *trace = traced->trace;
    struct text event = taken->name;
    const struct json *data = taken->data;
    traced->failures = 0;
    if (trace->is_over || (text_is(event, "input") && has_enough(trace))) return;
    if (client_is_json_output(trace->client)) add_json(traced, event, data);
    else if (text_is(event, "input")) add_input(traced, data);
    else if (text_is(event, "moved")) say_move(traced, data);
    else if (text_is(event, "waiting")) say(traced, NULL, "%s", json_text_or(data, "text", ""));
    else if (text_is(event, "running") && traced->worker != NULL) say(traced, NULL, "running on %s", json_text_or(data, "worker_id", ""));
    if (text_is(event, "running") || text_is(event, "moved")) take_place(traced, data);
    trace->shown += text_is(event, "input");
    trace->is_other |= text_is(event, "end"); /* The group was deleted, or its pipelines or replicas changed. */
    traced->is_running &= !text_is(event, "waiting");
    if (!text_is(event, "reasons")) return;
    trace_sum_add(&trace->sum, data, trace->pipelines_count > 1 ? traced->name : NULL);
    traced->inputs += json_u64_or(data, "inputs", 0);
    /* With --once, stop only after the summary includes the last inputs shown. */
    trace->is_over = has_enough(trace) && json_u64_or(data, "shown", 0) > 0;
}

static void fail(struct traced *traced)
{
    struct trace *trace = traced->trace;
    unsigned status = traced->stream.status;
    if (status == 200) fputs("perun trace: the response is not an event stream; check --server\n", stderr);
    else event_stream_print_refusal(&traced->stream, trace->client);
    if (status == 503 && trace->pipelines_count > 1) fputs("perun trace: each traced pipeline uses one event stream; try tracing a single pipeline\n", stderr);
    trace->exit_code = EXIT_FAILED;
    trace->is_over = true;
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
    if (trace->is_over || trace->is_other) return;
    if (is_refused && status == 404) {
        trace->is_other = true;
    } else if (is_refused && (status == 200 ? traced->stream.received.length > 0 : status != 503 || is_last)) {
        fail(traced);
    } else if (!is_refused && !traced->is_interrupted) {
        say(traced, NULL, "the coordinator is not responding; trying %s", servers > 1 ? "another coordinator" : "again");
        trace->has_gap = traced->is_interrupted = true;
    }
}

static void open_stream(struct traced *traced)
{
    OWNED(text_builder) path = { 0 };
    const struct trace *trace = traced->trace;
    client_append_pipeline(&path, trace->group, traced->name);
    text_append_format(&path, "/trace?operator=%" PRIu64 "%s", trace->options->line, trace->options->fate == NULL ? "" : "&fate=");
    if (trace->options->fate != NULL) client_append_segment(&path, trace->options->fate);
    traced->failures++; /* Reset when the first event arrives. */
    traced->stream = (struct event_stream){ .on_event = on_event, .on_end = on_end, .arg = traced, .received = traced->stream.received };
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
    while (!trace->is_over && !trace->is_other) {
        uint64_t now_ms = clock_monotonic_ms();
        for (struct traced *traced = trace->pipelines; traced < trace->pipelines + trace->pipelines_count; traced++)
            if (traced->stream.call == NULL && now_ms >= traced->stream.heard_ms + AGAIN_MS) open_stream(traced);
        client_pause(trace->client, LOOK_MS);
        for (struct traced *traced = trace->pipelines; traced < trace->pipelines + trace->pipelines_count; traced++)
            if (traced->stream.call != NULL && traced->failures == 0 && now_ms > traced->stream.heard_ms + SILENT_MS) http_client_cancel(traced->stream.call);
        print_lines(trace, false);
        trace->is_over |= trace->options->seconds > 0 && (double)(clock_monotonic_ms() - trace->began_ms) >= trace->options->seconds * 1000;
    }
}

static int work(struct client *client, char *const *arguments)
{
    const struct trace_options *options = container_of(client->options, struct trace_options, client);
    uint32_t fates;
    bool is_running = false;
    if (options->fate != NULL && !fate_parse_list(text_of(options->fate), &fates)) return command_usage("trace", "invalid --fate; valid values are " FATE_LIST);
    if (options->seconds < 0) return command_usage("trace", "--for must not be negative");
    static struct trace trace; /* Static, because the signal callback can run until the event loop is closed. */
    trace = (struct trace){ .client = client, .options = options, .group = arguments[0], .began_ms = clock_monotonic_ms() };
    net_loop_on_signal(client->loop, on_signal, &trace);
    while (trace.exit_code == EXIT_DONE && !trace.is_over) {
        trace.is_other = false;
        trace.exit_code = find_pipelines(&trace, arguments[1]);
        if (trace.exit_code == EXIT_DONE) say_left_out(&trace, client_is_json_output(client) ? stderr : stdout);
        if (trace.exit_code == EXIT_DONE) follow(&trace);
        is_running = close_streams(&trace);
    }
    if ((trace.exit_code == EXIT_DONE || trace.shown > 0) && !client_is_json_output(client)) print_sum(&trace, is_running);
    trace_sum_free(&trace.sum);
    text_builder_free(&trace.lines);
    return trace.exit_code;
}

int cmd_trace(int argc, char **argv)
{
    static const struct client_command command = { .name = "trace", .rows = option_rows, .rows_count = ARRAY_COUNT(option_rows), .arguments_count = 2,
                                                   .optional_count = 1, .usage = "expected a group name, optionally followed by a pipeline name", .work = work };
    return client_run(&command, &(struct trace_options){ 0 }, argc, argv);
}
