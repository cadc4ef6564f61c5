/* Loads the cluster view for `perun top` from the API and keeps it sorted. */
#include "cli/picture.h"

#include "cli/history.h"
#include "common/base/clock.h"
#include "common/base/mem.h"

#define NEWS_AMONG "200" /* Number of history events to fetch. Most are intermediate steps and are not shown. */
#define LOSS_MS 120000 /* How long a lost worker is reported at the top of the view. */
#define MOVED_MS 8000 /* How long a pipeline is shown as migrating after its migration completes. */
#define STOPS_MS 500u /* Time budget per refresh for fetching operator statistics. */

/* ---- Workers ---- */
static void add_worker(void *arg, const struct json *w)
{
    struct picture *picture = arg;
    const char *id = json_text_or(w, "id", ""), *status = json_text_or(w, "status", "");
    picture->workers = mem_realloc_array(picture->workers, picture->workers_count + 1, sizeof *picture->workers);
    picture->workers[picture->workers_count++] = (struct picture_worker){
        .id = mem_strdup(id), .status = mem_strdup(status), .since = mem_strdup(json_text_or(w, "status_since", "")),
        .is_lost = strcmp(status, "unhealthy") == 0 || strcmp(status, "dead") == 0,
        .pipelines = json_u64_or(w, "pipelines_running", 0), .pipelines_max = json_u64_or(w, "max_pipelines", 0),
        .memory_bytes = json_u64_or(w, "memory_used_bytes", 0) };
}

static int compare_workers(const void *a, const void *b)
{
    const struct picture_worker *left = a, *right = b;
    if (left->is_lost != right->is_lost) return left->is_lost ? 1 : -1;
    return left->in != right->in ? (left->in < right->in ? 1 : -1) : strcmp(left->id, right->id);
}

static bool is_recent_loss(const struct json *event) { return event != NULL && news_age_ms(json_text_or(event, "at", "")) <= LOSS_MS; }

static int add_loss(struct picture *picture, struct client *client)
{
    int exit_code = client_do(client, HTTP_GET, "/events?kind=worker_lost&last=1", NULL, &picture->last_loss);
    const struct json *event = json_first(json_get(picture->last_loss.json, "events"));
    if (exit_code != EXIT_DONE || !is_recent_loss(event)) return exit_code;
    uint64_t since = json_u64_or(event, "index", 1) - 1;
    picture->loss.event = event;
    return history_each(client, &since, 0, NULL, news_count_move, &picture->loss);
}

/* ---- Pipelines ---- */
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
    for (const struct json *group = json_first(json_get(picture->topology.json, "groups")); group != NULL; group = json_next(group)) {
        const struct json *pipelines = json_get(group, "pipelines");
        picture->pipelines = mem_realloc_array(picture->pipelines, picture->pipelines_count + json_count(pipelines) + 1, sizeof *picture->pipelines);
        for (const struct json *p = json_first(pipelines); p != NULL; p = json_next(p)) {
            struct text_builder name = { 0 };
            text_append_format(&name, "%s/%s", json_text_or(group, "group_name", ""), json_text_or(p, "name", ""));
            picture->running += strcmp(json_text_or(p, "status", ""), "Running") == 0;
            picture->pipelines[picture->pipelines_count++] = (struct picture_pipeline){ .path = text_builder_take(&name), .json = p };
        }
    }
}

/* Copies the cached top_filter from the previous view for each pipeline whose topology entry is unchanged. */
static void keep_stops(struct picture *picture, const struct picture *before)
{
    struct map known = { 0 };
    for (size_t i = 0; i < before->pipelines_count; i++)
        if (before->pipelines[i].stopped_by != NULL) (void)map_put_cstr(&known, before->pipelines[i].path, &before->pipelines[i]);
    for (size_t i = 0; i < picture->pipelines_count; i++) {
        struct picture_pipeline *pipeline = &picture->pipelines[i];
        const struct picture_pipeline *was = map_get_cstr(&known, pipeline->path);
        if (was == NULL || !json_equal(was->json, pipeline->json)) continue;
        pipeline->stopped_by = mem_strdup(was->stopped_by);
        pipeline->stopped_count = was->stopped_count;
    }
    map_free(&known);
}

bool picture_is_wanted(const struct picture_pipeline *pipeline, const char *only)
{
    return strstr(pipeline->path, only) != NULL || strcmp(json_text_or(pipeline->json, "worker_id", ""), only) == 0;
}

/* ---- Loading and updating the view ---- */
int picture_read(struct picture *picture, struct client *client)
{
    struct picture next = { 0 };
    int exit_code = client_do(client, HTTP_GET, "/members", NULL, &next.members);
    if (exit_code == EXIT_DONE) exit_code = client_do(client, HTTP_GET, "/topology", NULL, &next.topology);
    if (exit_code == EXIT_DONE) exit_code = client_do(client, HTTP_GET, "/events?last=" NEWS_AMONG, NULL, &next.events);
    if (exit_code == EXIT_DONE) exit_code = client_each(client, "/workers", "workers", add_worker, &next);
    if (exit_code == EXIT_DONE) exit_code = add_loss(&next, client);
    if (exit_code != EXIT_DONE) {
        picture_free(&next);
        return exit_code;
    }
    add_pipelines(&next);
    keep_stops(&next, picture);
    (void)snprintf(next.stale_since, sizeof next.stale_since, "%s", client->stale_since);
    picture_free(picture);
    *picture = next;
    return EXIT_DONE;
}

void picture_take_members(struct picture *picture, struct json *members)
{
    client_answer_free(&picture->members);
    picture->members = (struct client_answer){ .json = members };
}

static void find_workers(const struct picture *picture, struct map *by_id)
{
    for (size_t i = 0; i < picture->workers_count; i++) (void)map_put_cstr(by_id, picture->workers[i].id, &picture->workers[i]);
}

void picture_take_memory(struct picture *picture, const struct json *workers)
{
    OWNED(map) by_id = { 0 };
    find_workers(picture, &by_id);
    for (const struct json *w = json_first(workers); w != NULL; w = json_next(w)) {
        struct picture_worker *worker = map_get_cstr(&by_id, json_text_or(w, "id", ""));
        if (worker != NULL) worker->memory_bytes = json_u64_or(w, "memory_used_bytes", 0);
    }
}

static void add_rate(struct rate *to, struct rate rate)
{
    to->in += rate.in;
    to->out += rate.out;
    to->lost += rate.lost;
    to->rejected += rate.rejected;
    to->repeated += rate.repeated;
}

void picture_update(struct picture *picture, const struct rates *rates)
{
    OWNED(map) moved = { 0 }, workers = { 0 };
    find_moved(picture, &moved);
    find_workers(picture, &workers);
    picture->all = (struct rate){ 0 };
    for (size_t i = 0; i < picture->workers_count; i++) picture->workers[i].in = 0;
    for (struct picture_pipeline *pipeline = picture->pipelines; pipeline != NULL && pipeline < picture->pipelines + picture->pipelines_count; pipeline++) {
        const char *id = json_text_or(pipeline->json, "worker_id", "");
        struct picture_worker *worker = map_get_cstr(&workers, id);
        pipeline->state = state_of(pipeline->json, map_get_cstr(&moved, pipeline->path) != NULL);
        pipeline->rate = rates_of(rates, pipeline->path, id);
        add_rate(&picture->all, pipeline->rate);
        if (worker != NULL) worker->in += pipeline->rate.in;
    }
    if (picture->pipelines_count > 0) qsort(picture->pipelines, picture->pipelines_count, sizeof *picture->pipelines, compare_pipelines);
    if (picture->workers_count > 0) qsort(picture->workers, picture->workers_count, sizeof *picture->workers, compare_workers);
    if (!is_recent_loss(picture->loss.event)) picture->loss.event = NULL;
    picture->has_rates = rates_are_known(rates);
    picture->at_ms = clock_wall_ms();
}

/* ---- Conditions that filter out inputs ---- */
/* Returns the condition that has filtered out the most events since the pipeline started on its worker. Other operators
 * are considered only if no condition filtered anything, because they usually buffer events instead of dropping
 * them. */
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
    if (client_call(client, HTTP_GET, text_builder_cstr(&path), NULL, &answer) != EXIT_DONE || !json_is(json_get(answer.json, "operators"), JSON_ARRAY)) return;
    mem_replace(&pipeline->stopped_by, stopper_of(json_get(answer.json, "operators")));
    pipeline->stopped_count = pipeline->rate.filtered_count;
}

void picture_ask_stops(struct picture *picture, struct client *client, const struct picture_window *window)
{
    uint64_t until_ms = clock_monotonic_ms() + STOPS_MS;
    for (size_t i = 0, row = 0; i < picture->pipelines_count && window->columns >= PICTURE_NARROW_COLUMNS; i++) {
        struct picture_pipeline *pipeline = &picture->pipelines[i];
        bool is_seen = picture_is_wanted(pipeline, window->only) && row++ < window->rows;
        bool is_known = pipeline->rate.filtered_count >= pipeline->stopped_count && pipeline->rate.filtered_count < 2 * pipeline->stopped_count;
        if (is_seen && !is_known && pipeline->rate.filtered > 0 && clock_monotonic_ms() < until_ms) ask_stop(pipeline, client);
    }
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
