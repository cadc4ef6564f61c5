/* Implements `perun tail`, which prints the outputs of a pipeline as they are produced. Notices go to stderr, so that
 * stdout has one line per output. */
#include <inttypes.h>

#include "cli/client/event_stream.h"
#include "cli/monitor/inspect_view.h"
#include "common/base/clock.h"
#include "common/net/loop.h"

#define POLL_MS 50u
#define RECONNECT_MS 250u
#define STREAM_IDLE_MS 15000u /* A healthy stream sends data every second. */

struct tail_options {
    struct client_options client;
    char *stream, *key;
    double seconds;
    uint64_t count, rate;
    bool wants_recent;
};
static const struct option option_rows[] = {
    OPTION_ROW(struct tail_options, stream, "stream", TEXT, NULL, "show only the outputs of this stream")
        OPTION_ROW(struct tail_options, key, "key", TEXT, NULL, "show only the outputs with this partition key")
            OPTION_ROW(struct tail_options, rate, "rate", U64, "1000",
                       "outputs to show per second and replica, at most 10000")
                OPTION_ROW(struct tail_options, seconds, "for", SECONDS, "0",
                           "exit after this time; 0 runs until interrupted")
                    OPTION_ROW(struct tail_options, count, "once", U64, "0", "exit after showing this many outputs")
                        OPTION_ROW(struct tail_options, wants_recent, "recent", BOOL, "false",
                                   "start with the last 100 outputs of each replica")};

struct tail_printer {
    struct client *client;
    const struct tail_options *options;
    struct event_stream stream;
    size_t server, failures;
    uint64_t shown;
    int exit_code;
    bool is_done;
    bool is_brief; /* See client_is_brief_for. */
};

static void on_signal(void *arg, int signal_number UNUSED)
{
    ((struct tail_printer *)arg)->is_done = true;
}

static void print_output(const struct tail_printer *tail, const struct json *output)
{
    OWNED(text_builder) line = {0};
    const char *at = json_text_or(output, "at", "");
    if (client_is_json_output(tail->client)) {
        json_put_value(&(struct json_writer){.out = &line}, output);
        puts(line.data);
        return;
    }
    text_append_format(&line, "%.12s  ", strlen(at) > 11 ? at + 11 : at);
    inspect_view_append_output(&line, output);
    inspect_view_print(&line, stdout);
}

static void print_notice(const struct tail_printer *tail, struct text event, const struct json *data)
{
    OWNED(text_builder) line = {0};
    const char *worker = json_text_or(data, "worker_id", ""), *why = json_text_or(data, "why", "");
    uint64_t count = json_u64_or(data, "count", 0);
    text_append_cstr(&line, "perun tail: ");
    if (!text_is(event, "end")) text_append_format(&line, "replica %" PRIu64 ": ", json_u64_or(data, "replica", 0));
    if (text_is(event, "running") && tail->is_brief)
        text_append_format(&line, "running, version %" PRIu64, json_u64_or(data, "version", 0));
    else if (text_is(event, "running"))
        text_append_format(&line, "running on %s, version %" PRIu64, worker, json_u64_or(data, "version", 0));
    else if (text_is(event, "skipped") && count > 0)
        text_append_format(&line, "%" PRIu64 " outputs are not shown: %s", count, why);
    else if (text_is(event, "skipped") && tail->is_brief)
        text_append_format(&line, "some outputs may not be shown: %s", why);
    else if (text_is(event, "skipped"))
        text_append_format(&line, "some outputs of %s may not be shown: %s", worker, why);
    else if (text_is(event, "refused"))
        text_append_format(&line, "%s refused an output: %s", json_text_or(data, "connector", ""),
                           json_text_or(data, "response", ""));
    else
        text_append_cstr(&line, json_text_or(data, "text", "the pipeline was deleted"));
    command_flush();
    inspect_view_print(&line, stderr);
}

static void on_event(void *arg, struct stream_event *event)
{
    struct tail_printer *tail = arg;
    tail->failures = 0;
    if (tail->is_done) return;
    if (text_is(event->name, "output")) {
        print_output(tail, event->data);
        tail->is_done = ++tail->shown == tail->options->count;
        return;
    }
    print_notice(tail, event->name, event->data);
    if (text_is(event->name, "end")) tail->exit_code = EXIT_FAILED;
}

static void on_end(void *arg)
{
    struct tail_printer *tail = arg;
    size_t servers = tail->client->options->servers.count;
    unsigned status = tail->stream.status;
    if (tail->is_done || tail->exit_code != EXIT_OK) return;
    if (status != 0 && status != 200 && (status != 503 || tail->failures >= servers)) {
        event_stream_print_error(&tail->stream, tail->client);
        tail->exit_code = EXIT_FAILED;
    } else if (tail->failures++ == 0) {
        fputs("perun tail: reconnecting to a coordinator; outputs are not shown until then\n", stderr);
    }
    tail->server = (tail->server + 1) % servers;
}

/* A reconnect omits the recent outputs once an output was shown, because they would repeat it. */
static void open_stream(struct tail_printer *tail, const char *path)
{
    OWNED(text_builder) target = {0};
    text_append_format(&target, "%s%s", path, tail->options->wants_recent && tail->shown == 0 ? "&recent=true" : "");
    event_stream_open(&tail->stream, tail->client, tail->server, target.data);
}

static void follow(struct tail_printer *tail, const char *path)
{
    struct event_stream *stream = &tail->stream;
    *stream = (struct event_stream){.on_event = on_event, .on_end = on_end, .arg = tail};
    for (uint64_t start_ms = clock_monotonic_ms(); !tail->is_done && tail->exit_code == EXIT_OK;) {
        uint64_t now_ms = clock_monotonic_ms();
        if (stream->call == NULL && now_ms >= stream->last_activity_ms + RECONNECT_MS) open_stream(tail, path);
        client_pause(tail->client, POLL_MS);
        if (stream->call != NULL && now_ms > stream->last_activity_ms + STREAM_IDLE_MS)
            http_client_cancel(stream->call);
        command_flush();
        tail->is_done |= tail->options->seconds > 0 && (double)(now_ms - start_ms) >= tail->options->seconds * 1000;
    }
    event_stream_close(stream, tail->client);
}

static int execute(struct client *client, char *const *arguments)
{
    static struct tail_printer tail; /* Static, because the signal callback can run until the event loop is closed. */
    const struct tail_options *options = container_of(client->options, struct tail_options, client);
    OWNED(text_builder) path = {0};
    client_append_pipeline(&path, arguments[0], arguments[1]);
    text_append_format(&path, "/tail?rate=%" PRIu64, options->rate);
    inspect_view_append_parameter(&path, "stream", options->stream);
    inspect_view_append_parameter(&path, "key", options->key);
    tail = (struct tail_printer){.client = client, .options = options};
    int exit_code = client_find_is_brief(client, &tail.is_brief);
    if (exit_code != EXIT_OK) return exit_code;
    tail.server = client->server_index;
    net_loop_on_signal(client->loop, on_signal, &tail);
    follow(&tail, text_builder_cstr(&path));
    return tail.exit_code;
}

int cmd_tail(int argc, char **argv)
{
    static const struct client_command command = {.name = "tail",
                                                  .rows = option_rows,
                                                  .rows_count = ARRAY_COUNT(option_rows),
                                                  .subject = SUBJECT_PIPELINE,
                                                  .takes_replica = true,
                                                  .arguments_count = 1,
                                                  .usage = CLIENT_NAME_USAGE,
                                                  .execute = execute};
    return client_run(&command, &(struct tail_options){0}, argc, argv);
}
