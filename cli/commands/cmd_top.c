/* Implements `perun top`, a live overview of the cluster that lists problems first. On a terminal, the view is fitted
 * to the window and refreshed until the user quits. Otherwise, the full view is printed once. */
#include <stdlib.h>
#include <unistd.h>

#include "cli/client/event_stream.h"
#include "cli/monitor/cluster_view.h"
#include "cli/ui/screen.h"
#include "common/base/clock.h"
#include "common/model/condition.h"
#include "common/base/limits.h"
#include "common/base/mem.h"

struct top_options {
    struct client_options client;
    double interval;
    bool once;
};
static const struct option option_rows[] = {
    OPTION_ROW(struct top_options, interval, "interval", SECONDS, "1s",
               "time between refreshes; with --once, the period over which rates are measured")
        OPTION_ROW(struct top_options, once, "once", BOOL, "false",
                   "print the overview once and exit (default if the output is not a terminal)")};

static int read_counters(struct rates *rates, struct client *client)
{
    OWNED(client_response) response = {0};
    int exit_code = client_call_checked(client, HTTP_GET, "/metrics", NULL, &response);
    if (exit_code == EXIT_OK) rates_add_sample(rates, response.json, clock_monotonic_ms());
    return exit_code;
}

/* Prints the view once. Reads the counters twice in order to compute rates. */
static int print_once(struct client *client, const struct top_options *options)
{
    OWNED(rates) rates = {0};
    OWNED(cluster_view) cluster = {0};
    OWNED(text_builder) out = {0};
    struct view_window window = {.columns = SIZE_MAX, .filter = "", .selected = ""};
    if (isatty(STDOUT_FILENO)) screen_size(&window.rows, &window.columns);
    window.rows = SIZE_MAX;
    int exit_code = read_counters(&rates, client);
    if (exit_code != EXIT_OK) return exit_code;
    if (rates.series.count > 0) client_pause(client, (uint64_t)(options->interval * 1000));
    exit_code = read_counters(&rates, client);
    if (exit_code == EXIT_OK) exit_code = cluster_view_load(&cluster, client);
    if (exit_code != EXIT_OK) return exit_code;
    cluster_view_update(&cluster, &rates);
    cluster_view_fetch_top_filters(&cluster, client, &window);
    cluster_view_render(&cluster, &window, &out);
    fputs(text_builder_cstr(&out), stdout);
    return EXIT_OK;
}

/* ---- Keyboard input ---- */
#define KEY_POLL_MS 100u /* Keyboard polling interval. */
#define KEY_ESCAPE 27
#define KEY_DELETE 127

struct ui {
    bool should_exit, is_paused, is_typing, is_moving, is_tracing, shows_help;
    char selected[2 * LIMIT_NAME_BYTES_MAX + 16]; /* The selected pipeline, as "group/pipeline". */
    char filter[64]; /* Show only pipelines whose name contains this string or whose worker has this id. */
    char target[64]; /* Worker to migrate the selected pipeline to. */
};

static void edit_prompt(struct ui *ui, int key)
{
    char *text = ui->is_moving ? ui->target : ui->filter;
    size_t length = strlen(text);
    bool is_end = key == '\n' || key == '\r';
    if (key == KEY_ESCAPE)
        text[0] = '\0';
    else if ((key == KEY_DELETE || key == '\b') && length > 0)
        text[length - 1] = '\0';
    else if (key > ' ' && key < KEY_DELETE && length + 1 < sizeof ui->filter)
        text[length] = (char)key;
    if (!is_end && key != KEY_ESCAPE) return;
    ui->is_typing = false;
    ui->is_moving = ui->should_exit = ui->is_moving && text[0] != '\0';
}

/* Moves the selection up or down by one pipeline. Selects the first pipeline if none is selected. */
static void move_selection(struct ui *ui, const struct cluster_view *cluster, bool is_down)
{
    const char *first = NULL, *previous = NULL, *next = NULL;
    for (size_t i = 0; i < cluster->pipelines_count; i++) {
        const char *path = cluster->pipelines[i].path;
        if (!view_pipeline_matches(&cluster->pipelines[i], ui->filter)) continue;
        if (strcmp(path, ui->selected) == 0)
            next = is_down || previous == NULL ? path : previous;
        else if (is_down && previous != NULL && strcmp(previous, ui->selected) == 0)
            next = path;
        if (first == NULL) first = path;
        previous = path;
    }
    if (first != NULL) (void)snprintf(ui->selected, sizeof ui->selected, "%s", next == NULL ? first : next);
}

static void handle_key(struct ui *ui, const struct cluster_view *cluster, int key)
{
    bool is_enter = key == '\n' || key == '\r', had_help = ui->shows_help;
    ui->shows_help = false;
    if (!ui->is_typing && !had_help && (is_enter || key == 'm') && ui->selected[0] == '\0')
        move_selection(ui, cluster, true);
    if (ui->is_typing)
        edit_prompt(ui, key);
    else if (key == 'q')
        ui->should_exit = true;
    /* Escape sequence of an arrow key. */
    else if (key == KEY_ESCAPE && screen_key() == '[')
        move_selection(ui, cluster, screen_key() == 'B');
    else if (had_help)
        return;
    else if (is_enter && ui->selected[0] != '\0')
        ui->should_exit = ui->is_tracing = true;
    else if (key == 'm' && ui->selected[0] != '\0')
        ui->is_typing = ui->is_moving = true;
    else if (key == 'p')
        ui->is_paused = !ui->is_paused;
    else if (key == '?')
        ui->shows_help = true;
    else if (key == '/')
        *ui = (struct ui){.is_typing = true, .is_paused = ui->is_paused};
}

static const char *arrows(void)
{
    return screen_has_unicode() ? "↑↓" : "^v";
}

static void append_key_hints(const struct ui *ui, size_t columns, struct text_builder *out)
{
    if (ui->is_moving)
        text_append_format(out, "move to worker: %s_   (Enter: move, Esc: cancel)", ui->target);
    else if (ui->is_typing)
        text_append_format(out, "find: %s_   (Enter: done, Esc: clear)", ui->filter);
    if (ui->is_typing) return;
    if (ui->filter[0] != '\0') text_append_format(out, "filter: %s  ", ui->filter);
    if (columns < VIEW_NARROW_COLUMNS)
        text_append_format(out, "%s  / find  q quit", ui->is_paused ? "p resume" : "Enter trace");
    else
        text_append_format(out, "%s select  Enter trace  m move  / find  p %s  ? help  q quit", arrows(),
                           ui->is_paused ? "resume" : "pause");
}

static void append_help(struct text_builder *out)
{
    text_append_format(out,
                       "%s     select a pipeline\n"
                       "Enter  trace the selected pipeline\n"
                       "m      move it to another worker\n"
                       "/      filter by name or worker\n"
                       "p      pause or resume\n"
                       "q      quit\n\n%s\n\npress any key to return\n",
                       arrows(),
                       screen_has_unicode() ? "● healthy  → migrating  ◷ starting\n▲ degraded  ✕ failing or lost"
                                            : "* healthy  > migrating  ~ starting\n! degraded  x failing or lost");
}

/* Waits for the next refresh. Returns early if a key is pressed. */
static void wait_for_refresh(struct client *client, struct ui *ui, const struct cluster_view *cluster, uint64_t wait_ms)
{
    bool has_key = false;
    for (uint64_t left_ms = wait_ms; left_ms > 0 && !has_key;) {
        uint64_t step_ms = left_ms < KEY_POLL_MS ? left_ms : KEY_POLL_MS;
        client_pause(client, step_ms);
        for (int key; !ui->should_exit && (key = screen_key()) != 0; has_key = true) handle_key(ui, cluster, key);
        left_ms -= step_ms;
    }
}

/* ---- Live updates: an event stream delivers counters and signals when to reload the cluster view ---- */
#define STREAM_IDLE_MS 5000u /* Reconnect after this much idle time. A healthy stream sends data every second. */

struct live {
    struct cluster_view cluster;
    struct rates rates;
    struct event_stream stream;
    uint64_t applied_index; /* Used to detect cluster state changes that produce no event. */
    bool has_changed;
};

/* A transition becomes a problem if it takes too long, even without a change of the cluster state. */
static bool is_in_transition(const struct cluster_view *view)
{
    for (size_t i = 0; i < view->pipelines_count; i++)
        for (const struct json *c = json_first(json_get(view->pipelines[i].json, "conditions")); c != NULL;
             c = json_next(c)) {
            enum condition_type type = condition_find(json_text_or(c, "type", NULL));
            if (type == CONDITION_STARTING) return true;
        }
    return false;
}

static void on_event(void *arg, struct stream_event *event)
{
    struct live *live = arg;
    if (text_is(event->name, "counters")) {
        uint64_t applied_index = json_u64_or(event->data, "applied_index", 0);
        live->has_changed |= applied_index != live->applied_index || is_in_transition(&live->cluster);
        live->applied_index = applied_index;
        rates_add_sample(&live->rates, event->data, clock_monotonic_ms());
        cluster_view_set_memory(&live->cluster, json_get(event->data, "workers"));
    } else if (text_is(event->name, "members")) {
        live->has_changed |= json_text_or(event->data, "stale_since", NULL) != NULL;
        cluster_view_set_members(&live->cluster, event->data);
        event->data = NULL;
    } else {
        live->has_changed = true;
    }
}

/* Reloads the cluster view if needed and keeps the event stream open. Returns false if the reload fails. The stream
 * connects to the coordinator that served the reload, because that coordinator is reachable and most likely has a
 * leader. */
static bool sync_cluster_view(struct live *live, struct client *client)
{
    struct event_stream *stream = &live->stream;
    bool is_idle = stream->call != NULL && clock_monotonic_ms() > stream->last_activity_ms + STREAM_IDLE_MS;
    bool is_refused = stream->call == NULL && stream->status != 0 && stream->status != 200;
    if (is_idle || is_refused) client->server_index = (stream->server + 1) % client->options->servers.count;
    if (stream->call != NULL && !is_idle && !live->has_changed && live->cluster.stale_since[0] == '\0') return true;
    live->has_changed = false;
    if (cluster_view_load(&live->cluster, client) != EXIT_OK) {
        live->has_changed = true;
        return false;
    }
    if (is_refused) event_stream_print_error(stream, client);
    if (is_idle || stream->server != client->server_index) event_stream_close(stream, client);
    if (stream->call == NULL)
        event_stream_open(stream, client, client->server_index, "/events/stream?counters=true&members=true");
    return true;
}

/* Refreshes the cluster view and appends the first error message, if any, to *reason. Keeps the previous view if no
 * coordinator responds. */
static void refresh(struct live *live, struct client *client, const struct view_window *window,
                    struct text_builder *reason)
{
    char *messages = NULL;
    size_t length = 0;
    struct text first, others;
    client->errors = open_memstream(&messages, &length);
    if (sync_cluster_view(live, client)) {
        cluster_view_update(&live->cluster, &live->rates);
        cluster_view_fetch_top_filters(&live->cluster, client, window);
    }
    fclose(client->errors);
    if (text_cut(text_slice(messages, length), '\n', &first, &others))
        screen_append_wrapped(reason, first, window->columns);
    free(messages);
}

/* Runs `perun trace` or `perun migrate` on the selected pipeline, with the same coordinators and credentials. */
static int run_selected_action(const struct client_options *options, struct ui *ui)
{
    struct {
        const char *flag;
        char *value;
    } const flags[] = {{"--api-key", options->api_key},
                       {"--tls-ca-cert", options->tls_ca_cert},
                       {"--tls-client-cert", options->tls_client_cert},
                       {"--tls-client-key", options->tls_client_key},
                       {"--to", ui->is_moving ? ui->target : NULL}};
    char **arguments = mem_zalloc_array(1 + 2 * (options->servers.count + ARRAY_COUNT(flags)), sizeof *arguments);
    int count = 0;
    arguments[count++] = ui->selected;
    for (size_t i = 0; i < options->servers.count; i++) {
        arguments[count++] = (char *)(uintptr_t) "--server";
        arguments[count++] = options->servers.items[i];
    }
    for (size_t i = 0; i < ARRAY_COUNT(flags); i++) {
        if (flags[i].value == NULL) continue;
        arguments[count++] = (char *)(uintptr_t)flags[i].flag;
        arguments[count++] = flags[i].value;
    }
    int exit_code = ui->is_moving ? cmd_migrate(count, arguments) : cmd_trace(count, arguments);
    free((void *)arguments);
    return exit_code;
}

/* Runs the interactive display until the user quits. If no coordinator is reachable, shows the error above the last
 * known view. */
static int run_interactive(struct client *client, const struct top_options *options)
{
    struct live live = {.stream = {.on_event = on_event, .arg = &live}};
    struct ui ui = {0};
    screen_open();
    while (!ui.should_exit) {
        OWNED(text_builder) out = {0}, keys = {0};
        struct view_window window = {.filter = ui.filter, .selected = ui.selected};
        screen_size(&window.rows, &window.columns);
        append_key_hints(&ui, window.columns, &keys);
        window.key_hints = text_builder_cstr(&keys);
        if (!ui.is_paused && !ui.shows_help) refresh(&live, client, &window, &out);
        for (size_t i = 0; i < out.length && window.rows > 0; i++) window.rows -= out.data[i] == '\n';
        if (ui.shows_help)
            append_help(&out);
        else
            cluster_view_render(&live.cluster, &window, &out);
        screen_draw(text_builder_view(&out));
        wait_for_refresh(client, &ui, &live.cluster, (uint64_t)(options->interval * 1000));
    }
    screen_close();
    event_stream_close(&live.stream, client);
    cluster_view_free(&live.cluster);
    rates_free(&live.rates);
    client->errors = stderr;
    return ui.is_tracing || ui.is_moving ? run_selected_action(client->options, &ui) : EXIT_OK;
}

static int execute(struct client *client, char *const *arguments)
{
    const struct top_options *options = container_of(client->options, struct top_options, client);
    (void)arguments;
    if (options->interval < 0.1 || options->interval > 86400) {
        fprintf(stderr, "perun: --interval must be from 100ms to 24h\n");
        return EXIT_USAGE;
    }
    if (!isatty(STDOUT_FILENO) || options->once) return print_once(client, options);
    return run_interactive(client, options);
}

int cmd_top(int argc, char **argv)
{
    static const struct client_command command = {.name = "top",
                                                  .rows = option_rows,
                                                  .rows_count = ARRAY_COUNT(option_rows),
                                                  .usage = "this command takes no arguments",
                                                  .execute = execute,
                                                  .is_text_only = true};
    return client_run(&command, &(struct top_options){0}, argc, argv);
}
