#include "cli/picture.h"

#include "cli/history.h"
#include "common/base/clock.h"
#include "common/base/mem.h"

#define NEWS_AMONG "200"                     /* events; most are steps of something else */
#define LOSS_MS 120000                       /* so long a lost worker stands on top, */
#define MOVED_MS 8000                        /* and a pipeline that has moved */
#define STOPS_MS 500u                        /* of each picture */

/* ---- workers ---- */
static void add_worker(void *arg, const struct json *w)
{
    struct picture *picture = arg;
    const char *id = json_text_or(w, "id", ""), *status = json_text_or(w, "status", "");
    picture->workers = mem_realloc_array(picture->workers, picture->workers_count + 1, sizeof *picture->workers);
    picture->workers[picture->workers_count++] = (struct picture_worker){
        .id = mem_strdup(id), .status = mem_strdup(status), .since = mem_strdup(json_text_or(w, "status_since", "")),
        .is_lost = strcmp(status, "unhealthy") == 0 || strcmp(status, "dead") == 0, .in = rates_of(picture->rates, id).in,
        .pipelines = json_u64_or(w, "pipelines_running", 0), .pipelines_max = json_u64_or(w, "max_pipelines", 0),
        .memory_bytes = json_u64_or(w, "memory_used_bytes", 0) };
}

static int compare_workers(const void *a, const void *b)
{
    const struct picture_worker *left = a, *right = b;
    if (left->is_lost != right->is_lost) return left->is_lost ? 1 : -1;
    return left->in != right->in ? (left->in < right->in ? 1 : -1) : strcmp(left->id, right->id);
}

static int add_loss(struct picture *picture, struct client *client)
{
    int exit_code = client_do(client, HTTP_GET, "/events?kind=worker_lost&last=1", NULL, &picture->last_loss);
    const struct json *event = json_first(json_get(picture->last_loss.json, "events"));
    if (exit_code != EXIT_DONE || event == NULL || news_age_ms(json_text_or(event, "at", "")) > LOSS_MS) return exit_code;
    uint64_t since = json_u64_or(event, "index", 1) - 1;
    picture->loss.event = event;
    return history_each(client, &since, 0, NULL, news_count_move, &picture->loss);
}

/* ---- pipelines ---- */
static void find_moved(const struct picture *picture, struct map *paths)
{
    OWNED(text_builder) path = { 0 };
    for (const struct json *e = json_first(json_get(picture->events.json, "events")); e != NULL; e = json_next(e)) {
        if (strcmp(json_text_or(e, "kind", ""), "migration_completed") != 0 || news_age_ms(json_text_or(e, "at", "")) > MOVED_MS) continue;
        text_builder_clear(&path);
        text_append_format(&path, "%s/%s", json_text_or(json_get(e, "detail"), "group", ""), json_text_or(json_get(e, "detail"), "pipeline", ""));
        (void)map_put_cstr(paths, text_builder_cstr(&path), paths);
    }
}

static enum picture_state state_of(const struct json *pipeline, bool has_moved)
{
    const char *status = json_text_or(pipeline, "status", "");
    if (strcmp(status, "Running") == 0) return has_moved ? PICTURE_MOVES : PICTURE_RUNS;
    if (strcmp(status, "Failed") == 0 || strcmp(status, "Quarantined") == 0) return PICTURE_FAILED;
    return strcmp(status, "Migrating") == 0 && json_text_or(pipeline, "error", NULL) == NULL ? PICTURE_MOVES : PICTURE_WAITS;
}

static int compare_pipelines(const void *a, const void *b)
{
    const struct picture_pipeline *left = a, *right = b;
    if (left->state != right->state) return left->state < right->state ? -1 : 1;
    return left->rate.in != right->rate.in ? (left->rate.in < right->rate.in ? 1 : -1) : strcmp(left->path, right->path);
}

static void add_pipelines(struct picture *picture)
{
    struct map moved = { 0 };
    find_moved(picture, &moved);
    for (const struct json *group = json_first(json_get(picture->topology.json, "groups")); group != NULL; group = json_next(group)) {
        const struct json *pipelines = json_get(group, "pipelines");
        picture->pipelines = mem_realloc_array(picture->pipelines, picture->pipelines_count + json_count(pipelines) + 1, sizeof *picture->pipelines);
        for (const struct json *p = json_first(pipelines); p != NULL; p = json_next(p)) {
            struct text_builder name = { 0 };
            text_append_format(&name, "%s/%s", json_text_or(group, "group_name", ""), json_text_or(p, "name", ""));
            char *path = text_builder_take(&name);
            picture->running += strcmp(json_text_or(p, "status", ""), "Running") == 0;
            picture->pipelines[picture->pipelines_count++] = (struct picture_pipeline){
                .path = path, .json = p, .state = state_of(p, map_get_cstr(&moved, path) != NULL), .rate = rates_of(picture->rates, path) };
        }
    }
    if (picture->pipelines_count > 0) qsort(picture->pipelines, picture->pipelines_count, sizeof *picture->pipelines, compare_pipelines);
    map_free(&moved);
}

bool picture_is_wanted(const struct picture_pipeline *pipeline, const char *only)
{
    return strstr(pipeline->path, only) != NULL || strcmp(json_text_or(pipeline->json, "worker_id", ""), only) == 0;
}

int picture_take(struct picture *picture, struct rates *rates, struct client *client)
{
    picture->rates = rates;
    int exit_code = rates_take(rates, client);
    if (exit_code == EXIT_DONE) exit_code = client_do(client, HTTP_GET, "/members", NULL, &picture->members);
    if (exit_code == EXIT_DONE) exit_code = client_do(client, HTTP_GET, "/topology", NULL, &picture->topology);
    if (exit_code == EXIT_DONE) exit_code = client_do(client, HTTP_GET, "/events?last=" NEWS_AMONG, NULL, &picture->events);
    if (exit_code == EXIT_DONE) exit_code = client_each(client, "/workers", "workers", add_worker, picture);
    if (exit_code == EXIT_DONE) exit_code = add_loss(picture, client);
    if (exit_code != EXIT_DONE) return exit_code;
    if (picture->workers_count > 0) qsort(picture->workers, picture->workers_count, sizeof *picture->workers, compare_workers);
    add_pipelines(picture);
    (void)snprintf(picture->stale_since, sizeof picture->stale_since, "%s", client->stale_since);
    picture->at_ms = clock_wall_ms();
    return EXIT_DONE;
}

/* ---- what stops their inputs ---- */
/* Since it began on its worker. Any other operator only if no condition stops anything: most of them keep events, and stop none. */
static const char *stopper_of(const struct json *operators)
{
    const struct json *most = NULL;
    uint64_t most_count = 0;
    for (const struct json *o = json_first(operators); o != NULL; o = json_next(o)) {
        uint64_t in = json_u64_or(o, "events_in", 0), out = json_u64_or(o, "events_out", 0);
        bool is_condition = json_get(o, "condition") != NULL, has_condition = json_get(most, "condition") != NULL;
        if (in <= out || (is_condition == has_condition ? in - out <= most_count : has_condition)) continue;
        most = o;
        most_count = in - out;
    }
    const char *name = json_text_or(most, "operator", "from");
    return json_text_or(most, "condition", strcmp(name, "from") == 0 ? "not taken" : name);
}

static void ask_stop(struct picture_pipeline *pipeline, struct client *client)
{
    OWNED(text_builder) path = { 0 };
    OWNED(client_answer) answer = { 0 };
    char *group = mem_strndup(pipeline->path, strcspn(pipeline->path, "/"));
    client_append_pipeline(&path, group, json_text_or(pipeline->json, "name", ""));
    free(group);
    if (client_call(client, HTTP_GET, text_builder_cstr(&path), NULL, &answer) == EXIT_DONE && json_is(json_get(answer.json, "operators"), JSON_ARRAY))
        mem_replace(&pipeline->stopped_by, stopper_of(json_get(answer.json, "operators")));
}

void picture_ask_stops(struct picture *picture, const struct picture *before, struct client *client, const struct picture_window *window)
{
    struct map known = { 0 };
    uint64_t until_ms = clock_monotonic_ms() + STOPS_MS;
    for (size_t i = 0; before != NULL && i < before->pipelines_count; i++)
        if (before->pipelines[i].stopped_by != NULL) (void)map_put_cstr(&known, before->pipelines[i].path, before->pipelines[i].stopped_by);
    for (size_t i = 0, row = 0; i < picture->pipelines_count && window->columns >= PICTURE_NARROW_COLUMNS; i++) {
        struct picture_pipeline *pipeline = &picture->pipelines[i];
        mem_replace(&pipeline->stopped_by, map_get_cstr(&known, pipeline->path));
        bool is_seen = picture_is_wanted(pipeline, window->only) && row++ < window->rows;
        if (is_seen && pipeline->rate.filtered > 0 && clock_monotonic_ms() < until_ms) ask_stop(pipeline, client);
    }
    map_free(&known);
}

void picture_free(struct picture *picture)
{
    for (size_t i = 0; i < picture->pipelines_count; i++) {
        free(picture->pipelines[i].path);
        free(picture->pipelines[i].stopped_by);
    }
    for (size_t i = 0; i < picture->workers_count; i++) {
        free(picture->workers[i].id);
        free(picture->workers[i].status);
        free(picture->workers[i].since);
    }
    free(picture->pipelines);
    free(picture->workers);
    client_answer_free(&picture->members);
    client_answer_free(&picture->topology);
    client_answer_free(&picture->events);
    client_answer_free(&picture->last_loss);
}
