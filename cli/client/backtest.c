/* Requests backtests and prints their reports. */
#include "cli/client/backtest.h"

#include <inttypes.h>

#include "cli/client/event_stream.h"
#include "cli/ui/progress.h"
#include "cli/ui/table.h"
#include "common/base/clock.h"
#include "common/vpl/syntax/secrets.h"

#define POLL_MS 20u
#define EACH_ITEM(item, object, key) \
    for (const struct json *item = json_first(json_get(object, key)); item != NULL; item = json_next(item))

/* ---- The report ---- */
static const char *text_at(const struct json *object, const char *key)
{
    return json_text_or(object, key, "");
}

static void print_counts(const struct json *report, const char *key, const char *header)
{
    static const char *const columns[] = {"same", "only_old", "only_new", "changed"};
    struct table table = {0};
    table_open(&table, header);
    EACH_ITEM (row, report, key) {
        table_cell(&table, "  %s", text_at(row, "stream"));
        table_cell(&table, "%s", json_text_or(row, "transition", json_text_or(row, "sink", "-")));
        for (size_t i = 0; i < table.columns - 2; i++) table_cell(&table, "%" PRIu64, json_u64_or(row, columns[i], 0));
    }
    if (table_rows(&table) > 0) {
        putchar('\n');
        table_print(&table, stdout);
    }
    table_free(&table);
}

static void print_example(const struct json *example)
{
    const char *kind = text_at(example, "kind"), *topic = text_at(example, "topic");
    printf("    %c %s  %s%s%s\n",
           strcmp(kind, "changed") == 0    ? '~'
           : strcmp(kind, "only_old") == 0 ? '-'
                                           : '+',
           text_at(example, "time"), topic, *topic == '\0' ? "" : " ",
           json_text_or(example, "key", text_at(example, "payload")));
    EACH_ITEM (field, example, "fields")
        printf("        %s: %s -> %s\n", text_at(field, "name"), json_text_or(field, "old", "(missing)"),
               json_text_or(field, "new", "(missing)"));
}

static void print_examples(const struct json *row)
{
    const char *sink = text_at(row, "sink"), *transition = text_at(row, "transition");
    if (json_count(json_get(row, "examples")) == 0) return;
    printf("\n  %s%s%s%s, first differences:\n", text_at(row, "stream"),
           *sink != '\0'         ? " to "
           : *transition != '\0' ? " "
                                 : "",
           sink, transition);
    EACH_ITEM (example, row, "examples") print_example(example);
    const char *separator = "    changed fields: ";
    EACH_ITEM (field, row, "fields") {
        printf("%s%s (%" PRIu64 ")", separator, text_at(field, "name"), json_u64_or(field, "changed", 0));
        separator = ", ";
    }
    if (*separator == ',') putchar('\n');
}

static void print_report(const struct json *report)
{
    printf("\nbacktest %s: %s\n  %" PRIu64 " inputs from %s to %s\n", text_at(report, "pipeline"),
           json_bool_or(report, "differs", false) ? "the results differ" : "no differences",
           json_u64_or(report, "inputs", 0), text_at(report, "from"), text_at(report, "to"));
    EACH_ITEM (note, report, "notes") {
        struct text text;
        if (json_as_text(note, &text) == 0) printf("  %s\n", text.data);
    }
    EACH_ITEM (source, report, "missing_sources")
        printf("  Warning: the new rule reads \"%s\" from %s, which the history lacks. Its results are incomplete.\n",
               text_at(source, "reads"), text_at(source, "connector"));
    EACH_ITEM (gap, report, "gaps") printf("  Gap: %s\n", text_at(gap, "text"));
    print_counts(report, "streams", "  STREAM|SINK|SAME|ONLY OLD|ONLY NEW|CHANGED");
    print_counts(report, "alarms", "  ALARM|TRANSITION|SAME|ONLY OLD|ONLY NEW");
    EACH_ITEM (row, report, "alarms") print_examples(row);
    EACH_ITEM (row, report, "streams") print_examples(row);
}

static void print_json(const struct json *report)
{
    OWNED(text_builder) line = {0};
    struct json_writer w = json_writer_of(&line);
    json_put_value(&w, report);
    puts(text_builder_cstr(&line));
}

/* ---- The request ---- */
struct backtest {
    struct event_stream stream;
    struct progress progress;
    struct json *result; /* The report or the error. Owned. */
};

static void on_event(void *arg, struct stream_event *event)
{
    struct backtest *b = arg;
    if (text_is(event->name, "progress")) {
        progress_update(&b->progress, "inputs", json_u64_or(event->data, "inputs", 0),
                        json_u64_or(event->data, "percent", 0), 100);
    } else if (b->result == NULL) {
        b->result = event->data;
        event->data = NULL;
    }
}

/* Tries the next coordinator if one is busy, or fails before it has sent the result. */
static void run(struct backtest *b, struct client *client, const char *path)
{
    size_t servers_count = client->options->servers.count;
    for (size_t i = 0; i < servers_count && b->result == NULL; i++) {
        progress_begin(&b->progress, true);
        event_stream_open(&b->stream, client, (client->server_index + i) % servers_count, path);
        while (b->stream.call != NULL) {
            client_pause(client, POLL_MS);
            double silent_s = (double)(clock_monotonic_ms() - b->stream.last_activity_ms) / 1000;
            if (b->stream.call != NULL && silent_s > client->options->timeout) http_client_cancel(b->stream.call);
        }
        progress_clear(&b->progress);
        if (b->stream.status > 200 && b->stream.status != 503) return;
    }
}

static int backtest_pipeline(struct client *client, const char *group, const char *name, const char *body,
                             struct diff_summary *summary)
{
    OWNED(text_builder) path = {0};
    struct backtest b = {.stream = {.on_event = on_event, .arg = &b, .body = body}};
    int exit_code = EXIT_FAILED;
    client_append_pipeline(&path, group, name);
    text_append_cstr(&path, "/backtest");
    run(&b, client, text_builder_cstr(&path));
    if (b.stream.status > 200) {
        event_stream_print_error(&b.stream, client);
    } else if (json_get(b.result, "differs") == NULL) {
        fprintf(stderr, "perun: backtest of %s/%s: %s\n", group, name,
                json_text_or(b.result, "error", "the connection to the coordinator was lost; try again"));
    } else {
        (client_is_json_output(client) ? print_json : print_report)(b.result);
        summary->has_other_results |= json_bool_or(b.result, "differs", false);
        exit_code = EXIT_OK;
    }
    fflush(stdout);
    json_free(b.result);
    event_stream_close(&b.stream, client);
    return exit_code;
}

/* The deployed rule runs with masked secrets, so the new one must too. */
static void write_request(struct text_builder *out, const struct json *pipeline, const char *since)
{
    OWNED(text_builder) masked = {0};
    struct json_writer w = json_writer_of(out);
    vpl_append_masked(&masked, text_of(text_at(pipeline, "source")));
    json_begin_object(&w);
    json_field_text(&w, "source", text_builder_view(&masked));
    if (json_get(pipeline, "files") != NULL) json_field_value(&w, "files", json_get(pipeline, "files"));
    json_field_cstr(&w, "since", since);
    json_end_object(&w);
}

int backtest_item(struct client *client, const struct spec_item *item, const char *since, struct diff_summary *summary)
{
    OWNED(client_response) plan = {0};
    struct json *wanted = NULL;
    int exit_code = client_is_json_output(client) ? EXIT_OK : diff_item(client, item, summary);
    if (exit_code != EXIT_OK || item->is_connector) return exit_code;
    exit_code = client_call(client, HTTP_POST, "/explain", item->body, &plan);
    if (exit_code != EXIT_OK) return exit_code;
    if (client_exit_code(&plan) != EXIT_OK) {
        spec_item_print_error(client, item, &plan);
        return client_exit_code(&plan);
    }
    if (json_parse_trusted(&wanted, text_of(item->body)) != 0) return EXIT_FAILED;
    bool has_compared = false;
    EACH_ITEM (planned, plan.json, "pipelines") {
        OWNED(text_builder) body = {0};
        const char *change = text_at(planned, "change"), *pipeline = text_at(planned, "name");
        if (strcmp(change, "new") == 0)
            fprintf(stderr, "perun: %s/%s is new, so it has no history to run on\n", item->name, pipeline);
        /* The data files of a rule count as settings. */
        if (strcmp(change, "program") != 0 && strcmp(change, "settings") != 0) continue;
        has_compared = true;
        write_request(&body, spec_find_pipeline(wanted, text_of(pipeline)), since);
        if (backtest_pipeline(client, item->name, pipeline, text_builder_cstr(&body), summary) != EXIT_OK)
            exit_code = EXIT_FAILED;
    }
    if (!has_compared && !client_is_json_output(client))
        printf("backtest %s: nothing to compare, because no deployed rule differs from its file\n", item->name);
    json_free(wanted);
    return exit_code;
}
