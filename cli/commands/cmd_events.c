/* Implements `perun events`, which prints the cluster history and, with --follow, streams new events. */

#include "cli/client/event_stream.h"
#include "cli/client/history.h"
#include "common/base/limits.h"
#include "common/base/mem.h"

struct events_options {
    struct client_options client;
    uint64_t since;
    uint64_t last;
    bool follow;
};
static const struct option option_rows[] = {
    OPTION_ROW(struct events_options, since, "after|since", U64, "0", "show only events after this index")
        OPTION_ROW(struct events_options, last, "last", U64, "10000",
                   "show only the N most recent events (the history holds up to 10000)")
            OPTION_ROW(struct events_options, follow, "follow", BOOL, "false",
                       "keep printing new events until interrupted")};

struct printer {
    const struct client *client;
    bool is_brief;
    /* Ring buffer of the newest lines, used when the server cannot select them. If NULL, lines are printed immediately.
     */
    char **ring;
    uint64_t ring_capacity;
    uint64_t count;
};

static void output_line(struct printer *printer, char *line)
{
    char **slot = printer->ring == NULL ? NULL : &printer->ring[printer->count++ % printer->ring_capacity];
    if (slot == NULL) {
        puts(line);
        command_flush();
    } else {
        free(*slot);
        *slot = line;
        line = NULL;
    }
    free(line);
}

static void print_event(void *arg, const struct json *e)
{
    struct printer *printer = arg;
    struct text_builder line = {0};
    if (!history_is_shown(e, printer->is_brief)) return;
    if (client_is_json_output(printer->client)) {
        struct json_writer w = json_writer_of(&line);
        json_put_value(&w, e);
    } else {
        OWNED(text_builder) kind = {0}, reason = {0};
        history_append_kind(&kind, e, printer->is_brief);
        text_append_format(&line, "%s  %-22s ", json_text_or(e, "at", ""), text_builder_cstr(&kind));
        history_append_subject(&line, e);
        history_append_reason(&reason, e);
        if (reason.length > 0) text_append_format(&line, ": %s", text_builder_cstr(&reason));
    }
    output_line(printer, text_builder_take(&line));
}

static void skip_event(void *arg, const struct json *e)
{
    (void)arg;
    (void)e;
}

/* Prints the newest `last` events after index *since, and advances *since to the newest index. */
static int print_history(struct client *client, uint64_t *since, uint64_t last, bool is_brief)
{
    struct printer printer = {.client = client, .is_brief = is_brief};
    if (last == 0) return history_each(client, since, 1, NULL, skip_event, NULL);
    if (last >= LIMIT_HISTORY_EVENTS_MAX) last = 0; /* The limit covers the whole history, so read everything. */
    if (last > LIMIT_PAGE_MAX || (last > 0 && is_brief)) {
        printer.ring_capacity = last;
        printer.ring = mem_zalloc_array(printer.ring_capacity, sizeof *printer.ring);
    }
    int exit_code = history_each(client, since, printer.ring == NULL ? last : 0, NULL, print_event, &printer);
    for (uint64_t i = 0; i < printer.ring_capacity; i++) {
        char *line = printer.ring[(printer.count + i) % printer.ring_capacity];
        if (line != NULL) puts(line);
        free(line);
    }
    free(printer.ring);
    return exit_code;
}

struct subscription {
    struct printer printer;
    bool has_ended;
    /* Index to resume from. If one change produces several events, only the last event carries an id. */
    uint64_t since;
    /* Number of events printed after `since`, and number of duplicates to skip after a reconnect. */
    uint64_t printed, duplicates;
};

static void on_event(void *arg, struct stream_event *event)
{
    struct subscription *subscription = arg;
    if (subscription->duplicates > 0)
        subscription->duplicates--;
    else
        print_event(&subscription->printer, event->data);
    subscription->printed = event->has_id ? 0 : subscription->printed + 1;
    if (event->has_id) subscription->since = json_u64_or(event->data, "index", subscription->since);
}

static void on_end(void *arg)
{
    ((struct subscription *)arg)->has_ended = true;
}

/* Streams events until interrupted. If the stream breaks, resumes on the next server after the last event received. */
static int follow(struct client *client, uint64_t since, bool is_brief)
{
    struct subscription subscription = {.printer = {.client = client, .is_brief = is_brief}, .since = since};
    struct event_stream stream = {.on_event = on_event, .on_end = on_end, .arg = &subscription};
    for (size_t failures = 0; failures < client->options->servers.count;
         failures = stream.status == 200 ? 0 : failures + 1) {
        char path[64];
        snprintf(path, sizeof path, "/events/stream?since=%llu", (unsigned long long)subscription.since);
        subscription.has_ended = false;
        subscription.duplicates += subscription.printed;
        subscription.printed = 0;
        event_stream_open(&stream, client, client->server_index, path);
        while (net_loop_run_until(client->loop, &subscription.has_ended, 3600000) != 0) {
        }
        client->server_index = (client->server_index + 1) % client->options->servers.count;
    }
    if (stream.status != 0)
        event_stream_print_error(&stream, client);
    else
        fprintf(stderr, "perun: the event stream ended and no coordinator is reachable\n");
    int exit_code = stream.status != 0 ? EXIT_FAILED : EXIT_NO_COORDINATOR;
    event_stream_close(&stream, client);
    return exit_code;
}

static int execute(struct client *client, char *const *arguments)
{
    const struct events_options *options = container_of(client->options, struct events_options, client);
    uint64_t since = options->since;
    (void)arguments;
    bool is_brief;
    int exit_code = client_find_is_brief(client, &is_brief);
    if (exit_code == EXIT_OK) exit_code = print_history(client, &since, options->last, is_brief);
    return exit_code == EXIT_OK && options->follow ? follow(client, since, is_brief) : exit_code;
}

int cmd_events(int argc, char **argv)
{
    static const struct client_command command = {.name = "events",
                                                  .rows = option_rows,
                                                  .rows_count = ARRAY_COUNT(option_rows),
                                                  .usage = "this command takes no arguments",
                                                  .execute = execute};
    return client_run(&command, &(struct events_options){0}, argc, argv);
}
