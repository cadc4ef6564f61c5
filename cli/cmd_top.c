/* perun top: the cluster at a glance, what needs attention first. On a terminal it is redrawn in place each second until q, and each table gets as
 * many lines as fit; otherwise it is printed once, whole. */
#include <stdlib.h>
#include <unistd.h>

#include "cli/client.h"
#include "cli/history.h"
#include "cli/rates.h"
#include "cli/screen.h"
#include "cli/table.h"
#include "common/base/clock.h"
#include "common/base/limits.h"
#include "common/base/mem.h"

struct top_options {
    struct client_options client;
    double interval;
    bool once;
};
static const struct option option_rows[] = {
    OPTION_ROW(struct top_options, interval, "interval", F64, "1", "seconds between two pictures")
    OPTION_ROW(struct top_options, once, "once", BOOL, "false", "print one picture and end; so it is without a terminal")
};

enum { WAITING, MOVING, WORKERS, RUNNING, NEWS, TABLES };              /* from above */

/* Of each table: its columns, which of them a narrow window does without, and which are rates. */
static const struct layout {
    const char *header;
    unsigned wide, rates;
} layouts[TABLES] = {
    [WAITING] = { "NOT RUNNING|WORKER|STATUS|REASON", 1u << 1 | 1u << 2, 0 },
    [MOVING] = { "MOVING|FROM|TO|STATUS|REASON|MS", 1u << 1 | 1u << 3 | 1u << 4, 0 },
    [WORKERS] = { "WORKER|STATUS|IN/S|SHARE|PIPELINES|COORDINATOR", 1u << 4 | 1u << 5, 1u << 2 | 1u << 3 },
    [RUNNING] = { "RUNNING|IN/S|OUT/S|FILTERED|WORKER|EPOCH", 1u << 3 | 1u << 4 | 1u << 5, 1u << 1 | 1u << 2 | 1u << 3 },
    [NEWS] = { "AGO|JUST NOW", 0, 0 },
};
#define NARROW_COLUMNS 60u
#define NEWS_MAX 5u
#define NEWS_AMONG 200u                      /* of so many events; most are steps of something else */
#define LOSS_MS 120000                       /* so long a lost worker stands on top */

struct picture {
    struct text_builder head;                /* two lines */
    struct text_builder loss;                /* a third one, or nothing */
    struct table tables[TABLES];
    size_t pipelines, running, workers, ready;         /* also those that are not shown */
    const struct rates *rates;
    const char *chosen;                      /* "group/pipeline", is marked */
};

static void picture_open(struct picture *picture, const struct rates *rates)
{
    *picture = (struct picture){ .rates = rates };
    for (size_t i = 0; i < TABLES; i++) table_open(&picture->tables[i], layouts[i].header);
}

static void picture_free(struct picture *picture)
{
    for (size_t i = 0; i < TABLES; i++) table_free(&picture->tables[i]);
    text_builder_free(&picture->head);
    text_builder_free(&picture->loss);
}

static void rate_cell(struct table *table, double rate)
{
    table_cell(table, "%.*f", rate > 0 && rate < 9.95, rate);
}

#define BAR_CELLS 12

static void add_worker(void *arg, const struct json *w)
{
    struct picture *picture = arg;
    struct table *table = &picture->tables[WORKERS];
    double in = rates_of(picture->rates, json_text_or(w, "id", "")).in, all = picture->rates->all.in;
    picture->workers++;
    picture->ready += strcmp(json_text_or(w, "status", ""), "ready") == 0;
    table_cell(table, "%s", json_text_or(w, "id", ""));
    table_cell(table, "%s", json_text_or(w, "status", ""));
    rate_cell(table, in);
    const char *bar = screen_has_symbols() ? "████████████" : "############";
    table_cell(table, "%.*s", all > 0 ? (int)(in / all * BAR_CELLS + 0.5) * (int)strlen(bar) / BAR_CELLS : 0, bar);
    table_cell(table, "%llu/%llu", (unsigned long long)json_u64_or(w, "pipelines_running", 0), (unsigned long long)json_u64_or(w, "max_pipelines", 0));
    if (json_is(json_get(w, "coordinator"), JSON_NUMBER)) table_cell(table, "%llu", (unsigned long long)json_u64_or(w, "coordinator", 0));
    else table_cell(table, "-");
}

static void add_migration(void *arg, const struct json *m)
{
    struct table *table = arg;
    table_cell(table, "%s/%s", json_text_or(m, "group_name", ""), json_text_or(m, "pipeline_name", ""));
    table_cell(table, "%s", json_text_or(m, "source_worker", "-"));
    table_cell(table, "%s", json_text_or(m, "target_worker", "-"));
    table_cell(table, "%s", json_text_or(m, "status", ""));
    table_cell(table, "%s", json_text_or(m, "reason", ""));
    table_cell(table, "%llu", (unsigned long long)json_u64_or(m, "elapsed_ms", 0));
}

struct placed {                                                        /* a pipeline on its way into a table */
    const struct json *json;
    char *path;                                                        /* owned: "group/pipeline" */
    struct rate rate;
};

static void add_pipeline(struct picture *picture, const struct placed *placed)
{
    const char *status = json_text_or(placed->json, "status", ""), *worker = json_text_or(placed->json, "worker_id", "");
    bool is_running = strcmp(status, "Running") == 0;
    struct table *table = &picture->tables[is_running ? RUNNING : WAITING];
    if (worker[0] == '\0') worker = "-";
    table_cell(table, "%s%s", placed->path, picture->chosen != NULL && strcmp(placed->path, picture->chosen) == 0 ? " <" : "");
    if (is_running) {
        rate_cell(table, placed->rate.in);
        rate_cell(table, placed->rate.out);
        if (placed->rate.in > 0) table_cell(table, "%.0f %%", 100 * placed->rate.filtered / placed->rate.in);
        else table_cell(table, "-");
        table_cell(table, "%s", worker);
        table_cell(table, "%llu", (unsigned long long)json_u64_or(placed->json, "epoch", 0));
    } else {
        table_cell(table, "%s", worker);
        table_cell(table, "%s", status);
        table_cell(table, "%s", json_text_or(placed->json, "error", "-"));
    }
}

/* The busiest first; else as they came. */
static int compare_placed(const void *a, const void *b)
{
    const struct placed *left = a, *right = b;
    return left->rate.in != right->rate.in ? (left->rate.in < right->rate.in ? 1 : -1) : strcmp(left->path, right->path);
}

/* `only`: those with this text in their name, or on that worker. */
static void add_pipelines(struct picture *picture, const struct json *topology, const char *only)
{
    struct placed *all = NULL;
    size_t count = 0;
    for (const struct json *group = json_first(json_get(topology, "groups")); group != NULL; group = json_next(group)) {
        const struct json *pipelines = json_get(group, "pipelines");
        all = mem_realloc_array(all, count + json_count(pipelines), sizeof *all);
        for (const struct json *p = json_first(pipelines); p != NULL; p = json_next(p)) {
            OWNED(text_builder) path = { 0 };
            picture->pipelines++;
            picture->running += strcmp(json_text_or(p, "status", ""), "Running") == 0;
            text_append_format(&path, "%s/%s", json_text_or(group, "group_name", ""), json_text_or(p, "name", ""));
            if (strstr(text_builder_cstr(&path), only) == NULL && strcmp(json_text_or(p, "worker_id", ""), only) != 0) continue;
            struct rate rate = rates_of(picture->rates, text_builder_cstr(&path));
            all[count++] = (struct placed){ p, text_builder_take(&path), rate };
        }
    }
    if (count > 0) qsort(all, count, sizeof *all, compare_placed);
    for (size_t i = 0; i < count; i++) {
        add_pipeline(picture, &all[i]);
        free(all[i].path);
    }
    free(all);
}

/* ---- what happened ---- */
static int64_t time_of(const struct json *event)
{
    int64_t at_ms;
    return clock_parse_time(text_of(json_text_or(event, "at", "")), 0, &at_ms) == 0 ? at_ms : 0;
}

static void append_ago(struct text_builder *out, const struct json *event)
{
    int64_t passed_s = ((int64_t)clock_wall_ms() - time_of(event)) / 1000;
    if (passed_s < 100) text_append_format(out, "%lld s", (long long)(passed_s < 0 ? 0 : passed_s));
    else if (passed_s < 6000) text_append_format(out, "%lld min", (long long)(passed_s / 60));
    else text_append_format(out, "%lld h", (long long)(passed_s / 3600));
}

static bool is_failover(const struct json *event)
{
    return strcmp(json_text_or(json_get(event, "detail"), "reason", ""), "failover") == 0;
}

/* One loss, move or deployment is one line. */
static bool is_news(const struct json *event)
{
    static const char *const steps[] = { "placement_assigned", "placement_running", "migration_started", "standby_in_sync", "worker_unhealthy" };
    const char *kind = json_text_or(event, "kind", "");
    for (size_t i = 0; i < ARRAY_COUNT(steps); i++)
        if (strcmp(kind, steps[i]) == 0) return false;
    return strcmp(kind, "migration_completed") != 0 || !is_failover(event);
}

/* The newest first: "worker w1 lost: connection closed by peer". */
static void add_news(struct picture *picture, const struct json *events)
{
    const struct json *newest[NEWS_MAX] = { NULL };
    size_t count = 0;
    for (const struct json *e = json_first(events); e != NULL; e = json_next(e))
        if (is_news(e)) newest[count++ % NEWS_MAX] = e;
    for (size_t shown = 0; shown < NEWS_MAX && shown < count; shown++) {
        const struct json *event = newest[(count - 1 - shown) % NEWS_MAX];
        OWNED(text_builder) ago = { 0 }, what = { 0 }, why = { 0 };
        const char *kind = json_text_or(event, "kind", ""), *type = json_text_or(json_get(event, "subject"), "type", "");
        append_ago(&ago, event);
        history_append_subject(&what, event);
        history_append_why(&why, event);
        bool is_move = strcmp(type, "migration") == 0, repeats_type = !is_move && text_starts_with(text_of(kind), type) && kind[strlen(type)] == '_';
        text_append_cstr(&what, repeats_type ? " " : ", ");
        for (const char *at = repeats_type ? kind + strlen(type) + 1 : kind; *at != '\0'; at++) text_append_char(&what, *at == '_' ? ' ' : *at);
        table_cell(&picture->tables[NEWS], "%s", text_builder_cstr(&ago));
        table_cell(&picture->tables[NEWS], "%s%s%s", text_builder_cstr(&what), why.length > 0 ? ": " : "", text_builder_cstr(&why));
    }
}

struct loss {
    const char *worker;
    uint64_t moved;
    int64_t last_ms;                         /* when the last of these ran again */
};

static void count_move(void *arg, const struct json *event)
{
    struct loss *loss = arg;
    bool is_from_there = is_failover(event) && strcmp(json_text_or(json_get(event, "detail"), "source_worker", ""), loss->worker) == 0;
    if (!is_from_there || strcmp(json_text_or(event, "kind", ""), "migration_completed") != 0) return;
    loss->moved++;
    loss->last_ms = time_of(event);
}

static int add_loss(struct picture *picture, struct client *client)
{
    OWNED(client_answer) answer = { 0 };
    int exit_code = client_do(client, HTTP_GET, "/events?kind=worker_lost&last=1", NULL, &answer);
    const struct json *event = json_first(json_get(answer.json, "events"));
    if (exit_code != EXIT_DONE || event == NULL || (int64_t)clock_wall_ms() - time_of(event) > LOSS_MS) return exit_code;
    struct text_builder *out = &picture->loss;
    struct loss loss = { .worker = json_text_or(json_get(event, "subject"), "id", "") };
    uint64_t since = json_u64_or(event, "index", 1) - 1, had = json_u64_or(json_get(event, "detail"), "pipelines", 0);
    exit_code = history_each(client, &since, 0, NULL, count_move, &loss);
    text_append_format(out, "%s lost ", loss.worker);
    append_ago(out, event);
    text_append_format(out, " ago: %s", json_text_or(event, "why", ""));
    if (had > 0) text_append_format(out, "; %llu of its %llu pipelines ran elsewhere", (unsigned long long)loss.moved, (unsigned long long)had);
    if (loss.moved > 0) text_append_format(out, " after %lld ms", (long long)(loss.last_ms - time_of(event)));
    text_append_char(out, '\n');
    return exit_code;
}

static void append_head(struct picture *picture, const struct json *members, const char *stale_since)
{
    struct text_builder *out = &picture->head;
    const struct rates *rates = picture->rates;
    bool is_stale = stale_since[0] != '\0';
    uint64_t tolerated = json_u64_or(members, "failures_tolerated", 0);
    text_append_format(out, "perun: %s%s%s%zu of %zu pipelines %s, lost %llu, rejected %llu", is_stale ? "no leader since " : "", stale_since,
                       is_stale ? "; as known then, " : "", picture->running, picture->pipelines, is_stale ? "ran" : "run", (unsigned long long)rates->lost,
                       (unsigned long long)rates->rejected);
    if (rates_are_known(rates)) text_append_format(out, "   in %.0f/s out %.0f/s", rates->all.in, rates->all.out);
    text_append_cstr(out, "\ncoordinators:");
    for (const struct json *m = json_first(json_get(members, "members")); m != NULL; m = json_next(m)) {
        const char *status = json_text_or(m, "status", "?");
        bool is_leader = json_bool_or(m, "is_leader", false), is_healthy = strcmp(status, "HEALTHY") == 0;
        text_append_format(out, " %llu %s", (unsigned long long)json_u64_or(m, "node_id", 0), is_leader ? "leader" : is_healthy ? "follower" : status);
    }
    text_append_format(out, ", %llu more may fail   workers: %zu ready of %zu\n", (unsigned long long)tolerated, picture->ready, picture->workers);
}

static int picture_take(struct picture *picture, struct rates *rates, struct client *client, const char *only)
{
    OWNED(client_answer) members = { 0 }, topology = { 0 }, news = { 0 };
    char newest[32];
    (void)snprintf(newest, sizeof newest, "/events?last=%u", NEWS_AMONG);
    int exit_code = rates_take(rates, client);
    if (exit_code == EXIT_DONE) exit_code = client_do(client, HTTP_GET, "/members", NULL, &members);
    if (exit_code == EXIT_DONE) exit_code = client_do(client, HTTP_GET, "/topology", NULL, &topology);
    if (exit_code == EXIT_DONE) exit_code = client_do(client, HTTP_GET, newest, NULL, &news);
    if (exit_code == EXIT_DONE) exit_code = client_each(client, "/workers", "workers", add_worker, picture);
    if (exit_code == EXIT_DONE) exit_code = client_each(client, "/migrations?active=true", "migrations", add_migration, &picture->tables[MOVING]);
    if (exit_code == EXIT_DONE) exit_code = add_loss(picture, client);
    if (exit_code != EXIT_DONE) return exit_code;
    add_pipelines(picture, topology.json, only);
    add_news(picture, json_get(news.json, "events"));
    append_head(picture, members.json, client->stale_since);
    return EXIT_DONE;
}

#define HEAD_LINES 3u
#define TABLE_LINES_MIN 3u                   /* header, one row or how many there are, and a blank line */

/* Each table gets an equal share of the lines that those above it have left. */
static void picture_write(struct picture *picture, struct text_builder *out, const char *keys, size_t lines, size_t columns)
{
    size_t head = HEAD_LINES + (picture->loss.length > 0), left = lines > head ? lines - head : 0, tables = 0;
    for (size_t i = 0; i < TABLES; i++) tables += table_rows(&picture->tables[i]) > 0;
    text_append_format(out, "%s%s%s\n", text_builder_cstr(&picture->head), text_builder_cstr(&picture->loss), keys);
    for (size_t i = 0; i < TABLES; i++) {
        picture->tables[i].hidden = (columns < NARROW_COLUMNS ? layouts[i].wide : 0) | (rates_are_known(picture->rates) ? 0 : layouts[i].rates);
        size_t wanted = table_rows(&picture->tables[i]) + 2;
        if (wanted == 2) continue;
        size_t share = left / tables--, given = wanted < share ? wanted : share;
        if (given < TABLE_LINES_MIN) given = TABLE_LINES_MIN;
        table_append_some(&picture->tables[i], out, given - 1);
        text_append_char(out, '\n');
        left -= given < left ? given : left;
    }
}

static int print_once(struct client *client)
{
    OWNED(rates) rates = { 0 };
    OWNED(picture) picture = { 0 };
    OWNED(text_builder) out = { 0 };
    picture_open(&picture, &rates);
    int exit_code = picture_take(&picture, &rates, client, "");
    size_t rows, columns = SIZE_MAX;
    if (isatty(STDOUT_FILENO)) screen_size(&rows, &columns);
    if (exit_code == EXIT_DONE) picture_write(&picture, &out, "", SIZE_MAX, columns);
    fputs(text_builder_cstr(&out), stdout);
    return exit_code;
}

/* ---- keys ---- */
#define KEY_MS 100u                        /* between two looks at the keys */
#define KEY_ESCAPE 27
#define KEY_DELETE 127

struct view {
    bool is_left, is_held, is_typing, is_moving, is_tracing;
    char chosen[2 * LIMIT_NAME_BYTES_MAX + 16];        /* "group/pipeline" */
    char only[64];                         /* pipelines with this in their name, or on this worker */
    char target[64];                       /* worker that the chosen one is to move to */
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

/* The pipeline above or below the chosen one, as the tables have them. */
static void choose(struct view *view, const struct picture *picture, bool is_below)
{
    struct text before = { 0 }, path, ignored, next = { 0 };
    bool is_behind = view->chosen[0] == '\0';
    for (size_t t = WAITING; t <= RUNNING; t += RUNNING - WAITING) {
        const struct table *table = &picture->tables[t];
        for (size_t i = table->columns; i < table->count && next.length == 0; i += table->columns) {
            (void)text_cut(text_of(table->cells[i]), ' ', &path, &ignored);
            bool is_chosen = text_is(path, view->chosen);
            if (is_chosen && !is_below) next = before.length > 0 ? before : path;
            else if (is_behind) next = path;
            is_behind = is_chosen;
            before = path;
        }
    }
    if (next.length > 0) (void)snprintf(view->chosen, sizeof view->chosen, "%.*s", TEXT_ARGS(next));
}

static void press(struct view *view, const struct picture *picture, int key)
{
    if (view->is_typing) type(view, key);
    else if (key == KEY_ESCAPE && screen_key() == '[') choose(view, picture, screen_key() == 'B');       /* an arrow */
    else if ((key == '\n' || key == '\r') && view->chosen[0] != '\0') view->is_left = view->is_tracing = true;
    else if (key == 'm' && view->chosen[0] != '\0') view->is_typing = view->is_moving = true;
    else if (key == 'q') view->is_left = true;
    else if (key == 'p') view->is_held = !view->is_held;
    else if (key == '/') *view = (struct view){ .is_typing = true };
}

static void append_keys(const struct view *view, struct text_builder *out)
{
    if (view->is_moving) text_append_format(out, "move %s to worker: %s_   (Enter: move, Esc: stay)", view->chosen, view->target);
    else if (view->is_typing) text_append_format(out, "find: %s_   (Enter: done, Esc: all)", view->only);
    else if (view->chosen[0] != '\0') text_append_format(out, "q quit  m move  Enter: trace %s", view->chosen);
    else text_append_format(out, "q quit  p %s  / find%s%s  arrows choose", view->is_held ? "go on" : "hold", view->only[0] == '\0' ? "" : ", shown: ",
                            view->only);
}

/* Returns early if a key has changed something. */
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

/* Replaces what is shown, unless nobody answers: then *reason says why. */
static void look(struct picture *shown, struct rates *rates, struct client *client, const struct view *view, struct text_builder *reason)
{
    char *said = NULL;
    size_t length = 0;
    struct picture next;
    picture_open(&next, rates);
    next.chosen = view->chosen;
    client->errors = open_memstream(&said, &length);
    bool is_taken = picture_take(&next, rates, client, view->only) == EXIT_DONE;
    fclose(client->errors);
    picture_free(is_taken ? shown : &next);
    if (is_taken) *shown = next;
    else text_append(reason, text_slice(said, length));
    free(said);
}

/* perun trace or migrate with the same coordinators and keys, in place of this command. */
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

/* Until somebody types q, or a signal ends it. Without a coordinator the last picture stays, below the reason. */
static int show(struct client *client, const struct top_options *options)
{
    OWNED(rates) rates = { 0 };
    OWNED(picture) shown = { 0 };
    struct view view = { 0 };
    picture_open(&shown, &rates);
    screen_open();
    while (!view.is_left) {
        size_t rows, columns;
        OWNED(text_builder) out = { 0 }, keys = { 0 };
        if (!view.is_held) look(&shown, &rates, client, &view, &out);
        append_keys(&view, &keys);
        screen_size(&rows, &columns);
        picture_write(&shown, &out, text_builder_cstr(&keys), out.length == 0 ? rows : rows - 1, columns);
        screen_draw(text_builder_view(&out));
        wait_for_next(client, &view, &shown, (uint64_t)(options->interval * 1000));
    }
    screen_close();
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
    if (!isatty(STDOUT_FILENO) || options->once) return print_once(client);
    return show(client, options);
}

int cmd_top(int argc, char **argv)
{
    static const struct client_command command = { .name = "top", .rows = option_rows, .rows_count = ARRAY_COUNT(option_rows),
                                                   .usage = "no argument is taken", .work = work, .is_text = true };
    return client_run(&command, &(struct top_options){ 0 }, argc, argv);
}
