/* Implements `perun top`, a live overview of the cluster that lists problems first. On a terminal, the view is fitted
 * to the window and refreshed until the user quits. Otherwise, the full view is printed once. */
#include <stdlib.h>
#include <unistd.h>

#include "cli/event_stream.h"
#include "cli/picture.h"
#include "cli/screen.h"
#include "common/base/clock.h"
#include "common/base/limits.h"
#include "common/base/mem.h"

struct top_options {
    struct client_options client;
    double interval;
    bool once;
};
static const struct option option_rows[] = {
    OPTION_ROW(struct top_options, interval, "interval", F64, "1", "seconds between refreshes; with --once, the period over which rates are measured")
    OPTION_ROW(struct top_options, once, "once", BOOL, "false", "print the overview once and exit (default if the output is not a terminal)")
};

static int read_counters(struct rates *rates, struct client *client)
{
    OWNED(client_answer) answer = { 0 };
    int exit_code = client_do(client, HTTP_GET, "/metrics", NULL, &answer);
    if (exit_code == EXIT_DONE) rates_take(rates, answer.json, clock_monotonic_ms());
    return exit_code;
}

/* Prints the view once. Reads the counters twice in order to compute rates. */
static int print_once(struct client *client, const struct top_options *options)
{
    OWNED(rates) rates = { 0 };
    OWNED(picture) picture = { 0 };
    OWNED(text_builder) out = { 0 };
    struct picture_window window = { .columns = SIZE_MAX, .only = "", .chosen = "" };
    if (isatty(STDOUT_FILENO)) screen_size(&window.rows, &window.columns);
    window.rows = SIZE_MAX;
    int exit_code = read_counters(&rates, client);
    if (exit_code != EXIT_DONE) return exit_code;
    if (rates.counted.count > 0) client_pause(client, (uint64_t)(options->interval * 1000));
    exit_code = read_counters(&rates, client);
    if (exit_code == EXIT_DONE) exit_code = picture_read(&picture, client);
    if (exit_code != EXIT_DONE) return exit_code;
    picture_update(&picture, &rates);
    picture_ask_stops(&picture, client, &window);
    picture_write(&picture, &window, &out);
    fputs(text_builder_cstr(&out), stdout);
    return EXIT_DONE;
}

/* ---- Keyboard input ---- */
#define KEY_MS 100u /* Keyboard polling interval. */
#define KEY_ESCAPE 27
#define KEY_DELETE 127

struct view {
    bool is_left, is_held, is_typing, is_moving, is_tracing, has_help;
    char chosen[2 * LIMIT_NAME_BYTES_MAX + 16]; /* The selected pipeline, as "group/pipeline". */
    char only[64]; /* Show only pipelines whose name contains this string or whose worker has this id. */
    char target[64]; /* Worker to migrate the selected pipeline to. */
};

static void type(struct view *view, int key)
{
    char *text = view->is_moving ? view->target : view->only;
    size_t length = strlen(text);
    bool is_end = key == '\n' || key == '\r';
    if (key == KEY_ESCAPE) text[0] = '\0';
    else if ((key == KEY_DELETE || key == '\b') && length > 0) text[length - 1] = '\0';
    else if (key > ' ' && key < KEY_DELETE && length + 1 < sizeof view->only) text[length] = (char)key;
    if (!is_end && key != KEY_ESCAPE) return;
    view->is_typing = false;
    view->is_moving = view->is_left = view->is_moving && text[0] != '\0';
}

/* Moves the selection up or down by one pipeline. Selects the first pipeline if none is selected. */
static void choose(struct view *view, const struct picture *picture, bool is_below)
{
    const char *first = NULL, *before = NULL, *next = NULL;
    for (size_t i = 0; i < picture->pipelines_count; i++) {
        const char *path = picture->pipelines[i].path;
        if (!picture_is_wanted(&picture->pipelines[i], view->only)) continue;
        if (strcmp(path, view->chosen) == 0) next = is_below || before == NULL ? path : before;
        else if (is_below && before != NULL && strcmp(before, view->chosen) == 0) next = path;
        if (first == NULL) first = path;
        before = path;
    }
    if (first != NULL) (void)snprintf(view->chosen, sizeof view->chosen, "%s", next == NULL ? first : next);
}

static void press(struct view *view, const struct picture *picture, int key)
{
    bool is_enter = key == '\n' || key == '\r', had_help = view->has_help;
    view->has_help = false;
    if (!view->is_typing && !had_help && (is_enter || key == 'm') && view->chosen[0] == '\0') choose(view, picture, true);
    if (view->is_typing) type(view, key);
    else if (key == 'q') view->is_left = true;
    /* Escape sequence of an arrow key. */
    else if (key == KEY_ESCAPE && screen_key() == '[') choose(view, picture, screen_key() == 'B');
    else if (had_help) return;
    else if (is_enter && view->chosen[0] != '\0') view->is_left = view->is_tracing = true;
    else if (key == 'm' && view->chosen[0] != '\0') view->is_typing = view->is_moving = true;
    else if (key == 'p') view->is_held = !view->is_held;
    else if (key == '?') view->has_help = true;
    else if (key == '/') *view = (struct view){ .is_typing = true, .is_held = view->is_held };
}

static const char *arrows(void) { return screen_has_symbols() ? "↑↓" : "^v"; }

static void append_keys(const struct view *view, size_t columns, struct text_builder *out)
{
    if (view->is_moving) text_append_format(out, "move to worker: %s_   (Enter: move, Esc: cancel)", view->target);
    else if (view->is_typing) text_append_format(out, "find: %s_   (Enter: done, Esc: clear)", view->only);
    if (view->is_typing) return;
    if (view->only[0] != '\0') text_append_format(out, "filter: %s  ", view->only);
    if (columns < PICTURE_NARROW_COLUMNS) text_append_format(out, "%s  / find  q quit", view->is_held ? "p resume" : "Enter trace");
    else text_append_format(out, "%s select  Enter trace  m move  / find  p %s  ? help  q quit", arrows(), view->is_held ? "resume" : "pause");
}

static void append_help(struct text_builder *out)
{
    text_append_format(out, "%s     select a pipeline\n"
                            "Enter  trace the selected pipeline\n"
                            "m      move it to another worker\n"
                            "/      filter by name or worker\n"
                            "p      pause or resume\n"
                            "q      quit\n\n%s\n\npress any key to return\n", arrows(),
                       screen_has_symbols() ? "● running  → migrating\n◷ waiting  ✕ failed or lost" : "* running  > migrating\n~ waiting  x failed or lost");
}

/* Waits for the next refresh. Returns early if a key is pressed. */
static void wait_for_next(struct client *client, struct view *view, const struct picture *picture, uint64_t wait_ms)
{
    bool has_key = false;
    for (uint64_t left_ms = wait_ms; left_ms > 0 && !has_key;) {
        uint64_t step_ms = left_ms < KEY_MS ? left_ms : KEY_MS;
        client_pause(client, step_ms);
        for (int key; !view->is_left && (key = screen_key()) != 0; has_key = true) press(view, picture, key);
        left_ms -= step_ms;
    }
}

/* ---- Live updates: an event stream delivers counters and signals when to reload the cluster view ---- */
#define SILENT_MS 5000u /* Reconnect after this much idle time. A healthy stream sends data every second. */

struct live {
    struct picture picture;
    struct rates rates;
    struct event_stream stream;
    uint64_t applied_index; /* Used to detect cluster state changes that produce no event. */
    bool has_changed;
};

static void on_event(void *arg, struct stream_event *event)
{
    struct live *live = arg;
    if (text_is(event->name, "counters")) {
        uint64_t applied_index = json_u64_or(event->data, "applied_index", 0);
        live->has_changed |= applied_index != live->applied_index;
        live->applied_index = applied_index;
        rates_take(&live->rates, event->data, clock_monotonic_ms());
        picture_take_memory(&live->picture, json_get(event->data, "workers"));
    } else if (text_is(event->name, "members")) {
        live->has_changed |= json_text_or(event->data, "stale_since", NULL) != NULL;
        picture_take_members(&live->picture, event->data);
        event->data = NULL;
    } else {
        live->has_changed = true;
    }
}

/* Reloads the cluster view if needed and keeps the event stream open. Returns false if the reload fails. The stream
 * connects to the coordinator that served the reload, because that coordinator is reachable and most likely has a
 * leader. */
static bool keep_up(struct live *live, struct client *client)
{
    struct event_stream *stream = &live->stream;
    bool is_silent = stream->call != NULL && clock_monotonic_ms() > stream->heard_ms + SILENT_MS;
    bool is_refused = stream->call == NULL && stream->status != 0 && stream->status != 200;
    if (is_silent || is_refused) client->server_at = (stream->server + 1) % client->options->servers.count;
    if (stream->call != NULL && !is_silent && !live->has_changed && live->picture.stale_since[0] == '\0') return true;
    live->has_changed = false;
    if (picture_read(&live->picture, client) != EXIT_DONE) {
        live->has_changed = true;
        return false;
    }
    if (is_refused) event_stream_print_refusal(stream, client);
    if (is_silent || stream->server != client->server_at) event_stream_close(stream, client);
    if (stream->call == NULL) event_stream_open(stream, client, client->server_at, "/events/stream?counters=true&members=true");
    return true;
}

/* Refreshes the cluster view and appends the first error message, if any, to *reason. Keeps the previous view if no
 * coordinator responds. */
static void look(struct live *live, struct client *client, const struct picture_window *window, struct text_builder *reason)
{
    char *said = NULL;
    size_t length = 0;
    struct text first, others;
    client->errors = open_memstream(&said, &length);
    if (keep_up(live, client)) {
        picture_update(&live->picture, &live->rates);
        picture_ask_stops(&live->picture, client, window);
    }
    fclose(client->errors);
    if (text_cut(text_slice(said, length), '\n', &first, &others)) screen_append_wrapped(reason, first, window->columns);
    free(said);
}

/* Runs `perun trace` or `perun migrate` on the selected pipeline, with the same coordinators and credentials. */
static int go_on(const struct client_options *options, struct view *view)
{
    char *path = view->chosen;
    struct text group, pipeline;
    (void)text_cut(text_of(path), '/', &group, &pipeline);
    path[group.length] = '\0';
    struct { const char *flag; char *value; } const flags[] = { { "--api-key", options->api_key }, { "--tls-ca-cert", options->tls_ca_cert },
        { "--tls-client-cert", options->tls_client_cert }, { "--tls-client-key", options->tls_client_key },
        { "--to", view->is_moving ? view->target : NULL } };
    char **arguments = mem_zalloc_array(2 + 2 * (options->servers.count + ARRAY_COUNT(flags)), sizeof *arguments);
    int count = 0;
    arguments[count++] = path;
    arguments[count++] = path + group.length + 1;
    for (size_t i = 0; i < options->servers.count; i++) {
        arguments[count++] = (char *)(uintptr_t)"--server";
        arguments[count++] = options->servers.items[i];
    }
    for (size_t i = 0; i < ARRAY_COUNT(flags); i++) {
        if (flags[i].value == NULL) continue;
        arguments[count++] = (char *)(uintptr_t)flags[i].flag;
        arguments[count++] = flags[i].value;
    }
    int exit_code = view->is_moving ? cmd_migrate(count, arguments) : cmd_trace(count, arguments);
    free((void *)arguments);
    return exit_code;
}

/* Runs the interactive display until the user quits. If no coordinator is reachable, shows the error above the last
 * known view. */
static int show(struct client *client, const struct top_options *options)
{
    struct live live = { .stream = { .on_event = on_event, .arg = &live } };
    struct view view = { 0 };
    screen_open();
    while (!view.is_left) {
        OWNED(text_builder) out = { 0 }, keys = { 0 };
        struct picture_window window = { .only = view.only, .chosen = view.chosen };
        screen_size(&window.rows, &window.columns);
        append_keys(&view, window.columns, &keys);
        window.keys = text_builder_cstr(&keys);
        if (!view.is_held && !view.has_help) look(&live, client, &window, &out);
        for (size_t i = 0; i < out.length && window.rows > 0; i++) window.rows -= out.data[i] == '\n';
        if (view.has_help) append_help(&out);
        else picture_write(&live.picture, &window, &out);
        screen_draw(text_builder_view(&out));
        wait_for_next(client, &view, &live.picture, (uint64_t)(options->interval * 1000));
    }
    screen_close();
    event_stream_close(&live.stream, client);
    picture_free(&live.picture);
    rates_free(&live.rates);
    client->errors = stderr;
    return view.is_tracing || view.is_moving ? go_on(client->options, &view) : EXIT_DONE;
}

static int work(struct client *client, char *const *arguments)
{
    const struct top_options *options = container_of(client->options, struct top_options, client);
    (void)arguments;
    if (options->interval < 0.1 || options->interval > 86400) {
        fprintf(stderr, "perun: --interval must be from 0.1 to 86400\n");
        return EXIT_USAGE;
    }
    if (!isatty(STDOUT_FILENO) || options->once) return print_once(client, options);
    return show(client, options);
}

int cmd_top(int argc, char **argv)
{
    static const struct client_command command = { .name = "top", .rows = option_rows, .rows_count = ARRAY_COUNT(option_rows),
                                                   .usage = "this command takes no arguments", .work = work, .is_text = true };
    return client_run(&command, &(struct top_options){ 0 }, argc, argv);
}
