/* Loads the cluster view for `perun top` from the API and keeps it sorted. */
#include "cli/monitor/cluster_view.h"

#include "cli/client/history.h"
#include "common/base/clock.h"
#include "common/base/mem.h"

#define EVENTS_FETCHED "200" /* Number of history events to fetch. Most are intermediate steps and are not shown. */
#define LOSS_SHOWN_MS 120000 /* How long a lost worker is reported at the top of the view. */
#define MIGRATION_SHOWN_MS 8000 /* How long a pipeline is shown as migrating after its migration completes. */
#define FILTER_FETCH_BUDGET_MS 500u /* Time budget per refresh for fetching operator statistics. */

/* ---- Workers ---- */
static void add_worker(void *arg, const struct json *w)
{
    struct cluster_view *view = arg;
    const char *id = json_text_or(w, "id", ""), *status = json_text_or(w, "status", "");
    view->workers = mem_realloc_array(view->workers, view->workers_count + 1, sizeof *view->workers);
    view->workers[view->workers_count++] =
        (struct view_worker){.id = mem_strdup(id),
                             .status = mem_strdup(status),
                             .since = mem_strdup(json_text_or(w, "status_since", "")),
                             .is_lost = strcmp(status, "unhealthy") == 0 || strcmp(status, "dead") == 0,
                             .pipelines = json_u64_or(w, "pipelines_running", 0),
                             .pipelines_max = json_u64_or(w, "max_pipelines", 0),
                             .capacity_used = json_u64_or(w, "capacity_used", 0),
                             .memory_bytes = json_u64_or(w, "memory_used_bytes", 0)};
}

static int compare_workers(const void *a, const void *b)
{
    const struct view_worker *left = a, *right = b;
    if (left->is_lost != right->is_lost) return left->is_lost ? 1 : -1;
    return left->in != right->in ? (left->in < right->in ? 1 : -1) : strcmp(left->id, right->id);
}

static bool is_recent_loss(const struct json *event)
{
    return event != NULL && !history_is_stop(event) && activity_age_ms(json_text_or(event, "at", "")) <= LOSS_SHOWN_MS;
}

static int add_loss(struct cluster_view *view, struct client *client)
{
    int exit_code = client_call_checked(client, HTTP_GET, "/events?kind=worker_lost&last=1", NULL, &view->last_loss);
    const struct json *event = json_first(json_get(view->last_loss.json, "events"));
    if (exit_code != EXIT_OK || !is_recent_loss(event)) return exit_code;
    uint64_t since = json_u64_or(event, "index", 1) - 1;
    view->loss.event = event;
    return history_each(client, &since, 0, NULL, activity_count_failover, &view->loss);
}

/* ---- Pipelines ---- */
static void find_moved(const struct cluster_view *view, struct map *paths)
{
    OWNED(text_builder) path = {0};
    for (const struct json *e = json_first(json_get(view->events.json, "events")); e != NULL; e = json_next(e)) {
        if (strcmp(json_text_or(e, "kind", ""), "migration_completed") != 0 ||
            activity_age_ms(json_text_or(e, "at", "")) > MIGRATION_SHOWN_MS)
            continue;
        text_builder_clear(&path);
        text_append_format(&path, "%s/%s", json_text_or(json_get(e, "detail"), "group", ""),
                           json_text_or(json_get(e, "detail"), "pipeline", ""));
        (void)map_put_cstr(paths, text_builder_cstr(&path), paths);
    }
}

static enum view_state state_of(const struct json *pipeline, bool has_moved)
{
    const char *health = json_text_or(pipeline, "health", ""), *status = json_text_or(pipeline, "status", "");
    if (strcmp(health, "healthy") != 0) return strcmp(health, "degraded") == 0 ? VIEW_DEGRADED : VIEW_FAILED;
    if (strcmp(status, "Running") == 0) return has_moved ? VIEW_MIGRATING : VIEW_RUNNING;
    return strcmp(status, "Migrating") == 0 ? VIEW_MIGRATING : VIEW_WAITING;
}

static int compare_pipelines(const void *a, const void *b)
{
    const struct view_pipeline *left = a, *right = b;
    if (left->state != right->state) return left->state < right->state ? -1 : 1;
    return left->rate.in != right->rate.in ? (left->rate.in < right->rate.in ? 1 : -1)
                                           : strcmp(left->path, right->path);
}

static void add_pipelines(struct cluster_view *view)
{
    for (const struct json *group = json_first(json_get(view->topology.json, "groups")); group != NULL;
         group = json_next(group)) {
        const struct json *pipelines = json_get(group, "pipelines");
        view->pipelines = mem_realloc_array(view->pipelines, view->pipelines_count + json_count(pipelines) + 1,
                                            sizeof *view->pipelines);
        for (const struct json *p = json_first(pipelines); p != NULL; p = json_next(p)) {
            struct text_builder name = {0};
            text_append_format(&name, "%s/%s", json_text_or(group, "group_name", ""), json_text_or(p, "name", ""));
            view->running += strcmp(json_text_or(p, "status", ""), "Running") == 0;
            view->pipelines[view->pipelines_count++] =
                (struct view_pipeline){.path = text_builder_take(&name), .json = p};
        }
    }
}

/* Copies the cached top_filter from the previous view for each pipeline whose topology entry is unchanged. */
static void copy_top_filters(struct cluster_view *view, const struct cluster_view *previous)
{
    struct map known = {0};
    for (size_t i = 0; i < previous->pipelines_count; i++)
        if (previous->pipelines[i].top_filter != NULL)
            (void)map_put_cstr(&known, previous->pipelines[i].path, &previous->pipelines[i]);
    for (size_t i = 0; i < view->pipelines_count; i++) {
        struct view_pipeline *pipeline = &view->pipelines[i];
        const struct view_pipeline *cached = map_get_cstr(&known, pipeline->path);
        if (cached == NULL || !json_equal(cached->json, pipeline->json)) continue;
        pipeline->top_filter = mem_strdup(cached->top_filter);
        pipeline->filtered_at_fetch = cached->filtered_at_fetch;
    }
    map_free(&known);
}

bool view_pipeline_matches(const struct view_pipeline *pipeline, const char *filter)
{
    return strstr(pipeline->path, filter) != NULL || strcmp(json_text_or(pipeline->json, "worker_id", ""), filter) == 0;
}

/* ---- Loading and updating the view ---- */
int cluster_view_load(struct cluster_view *view, struct client *client)
{
    struct cluster_view next = {0};
    int exit_code = client_call_checked(client, HTTP_GET, "/members", NULL, &next.members);
    if (exit_code == EXIT_OK) exit_code = client_call_checked(client, HTTP_GET, "/topology", NULL, &next.topology);
    if (exit_code == EXIT_OK)
        exit_code = client_call_checked(client, HTTP_GET, "/events?last=" EVENTS_FETCHED, NULL, &next.events);
    if (exit_code == EXIT_OK) exit_code = client_each(client, "/workers", "workers", add_worker, &next);
    next.is_brief = client_is_brief_for(client, next.members.json);
    if (exit_code == EXIT_OK && !next.is_brief) exit_code = add_loss(&next, client);
    if (exit_code != EXIT_OK) {
        cluster_view_free(&next);
        return exit_code;
    }
    add_pipelines(&next);
    copy_top_filters(&next, view);
    (void)snprintf(next.stale_since, sizeof next.stale_since, "%s", client->stale_since);
    cluster_view_free(view);
    *view = next;
    return EXIT_OK;
}

void cluster_view_set_members(struct cluster_view *view, struct json *members)
{
    client_response_free(&view->members);
    view->members = (struct client_response){.json = members};
}

static void index_workers(const struct cluster_view *view, struct map *by_id)
{
    for (size_t i = 0; i < view->workers_count; i++) (void)map_put_cstr(by_id, view->workers[i].id, &view->workers[i]);
}

void cluster_view_set_memory(struct cluster_view *view, const struct json *workers)
{
    OWNED(map) by_id = {0};
    index_workers(view, &by_id);
    for (const struct json *w = json_first(workers); w != NULL; w = json_next(w)) {
        struct view_worker *worker = map_get_cstr(&by_id, json_text_or(w, "id", ""));
        if (worker != NULL) worker->memory_bytes = json_u64_or(w, "memory_used_bytes", 0);
    }
}

static void add_rate(struct rate *to, struct rate rate)
{
    to->in += rate.in;
    to->out += rate.out;
    to->lost += rate.lost;
    to->rejected += rate.rejected;
    to->duplicates += rate.duplicates;
}

void cluster_view_update(struct cluster_view *view, const struct rates *rates)
{
    OWNED(map) moved = {0}, workers = {0};
    find_moved(view, &moved);
    index_workers(view, &workers);
    view->total = (struct rate){0};
    for (size_t i = 0; i < view->workers_count; i++) view->workers[i].in = 0;
    for (struct view_pipeline *pipeline = view->pipelines;
         pipeline != NULL && pipeline < view->pipelines + view->pipelines_count; pipeline++) {
        const char *id = json_text_or(pipeline->json, "worker_id", "");
        struct view_worker *worker = map_get_cstr(&workers, id);
        pipeline->state = state_of(pipeline->json, map_get_cstr(&moved, pipeline->path) != NULL);
        pipeline->rate = rates_get(rates, pipeline->path, id);
        add_rate(&view->total, pipeline->rate);
        if (worker != NULL) worker->in += pipeline->rate.in;
    }
    if (view->pipelines_count > 0)
        qsort(view->pipelines, view->pipelines_count, sizeof *view->pipelines, compare_pipelines);
    if (view->workers_count > 0) qsort(view->workers, view->workers_count, sizeof *view->workers, compare_workers);
    if (!is_recent_loss(view->loss.event)) view->loss.event = NULL;
    view->has_rates = rates_are_known(rates);
    view->updated_ms = clock_wall_ms();
}

/* ---- Conditions that filter out inputs ---- */
/* Returns the condition that has filtered out the most events since the pipeline started on its worker. Other operators
 * are considered only if no condition filtered anything, because they usually buffer events instead of dropping
 * them. */
static const char *find_top_filter(const struct json *operators)
{
    const struct json *top = NULL;
    uint64_t top_count = 0;
    for (const struct json *o = json_first(operators); o != NULL; o = json_next(o)) {
        uint64_t in = json_u64_or(o, "events_in", 0), out = json_u64_or(o, "events_out", 0);
        bool is_condition = json_get(o, "condition") != NULL, has_condition = json_get(top, "condition") != NULL;
        if (in <= out || (is_condition == has_condition ? in - out <= top_count : has_condition)) continue;
        top = o;
        top_count = in - out;
    }
    const char *name = json_text_or(top, "operator", "from");
    return json_text_or(top, "condition", strcmp(name, "from") == 0 ? "unmatched" : name);
}

static void fetch_top_filter(struct view_pipeline *pipeline, struct client *client)
{
    OWNED(text_builder) path = {0};
    OWNED(client_response) response = {0};
    char *group = mem_strndup(pipeline->path, strcspn(pipeline->path, "/"));
    client_append_pipeline(&path, group, json_text_or(pipeline->json, "name", ""));
    free(group);
    if (client_call(client, HTTP_GET, text_builder_cstr(&path), NULL, &response) != EXIT_OK ||
        !json_is(json_get(response.json, "operators"), JSON_ARRAY))
        return;
    mem_replace(&pipeline->top_filter, find_top_filter(json_get(response.json, "operators")));
    pipeline->filtered_at_fetch = pipeline->rate.filtered_count;
}

void cluster_view_fetch_top_filters(struct cluster_view *view, struct client *client, const struct view_window *window)
{
    uint64_t until_ms = clock_monotonic_ms() + FILTER_FETCH_BUDGET_MS;
    for (size_t i = 0, row = 0; i < view->pipelines_count && window->columns >= VIEW_NARROW_COLUMNS; i++) {
        struct view_pipeline *pipeline = &view->pipelines[i];
        bool is_visible = view_pipeline_matches(pipeline, window->filter) && row++ < window->rows;
        bool is_cached = pipeline->rate.filtered_count >= pipeline->filtered_at_fetch &&
                         pipeline->rate.filtered_count < 2 * pipeline->filtered_at_fetch;
        if (is_visible && !is_cached && pipeline->rate.filtered > 0 && clock_monotonic_ms() < until_ms)
            fetch_top_filter(pipeline, client);
    }
}

void cluster_view_free(struct cluster_view *view)
{
    for (size_t i = 0; i < view->pipelines_count; i++) {
        free(view->pipelines[i].path);
        free(view->pipelines[i].top_filter);
    }
    for (size_t i = 0; i < view->workers_count; i++) {
        free(view->workers[i].id);
        free(view->workers[i].status);
        free(view->workers[i].since);
    }
    free(view->pipelines);
    free(view->workers);
    client_response_free(&view->members);
    client_response_free(&view->topology);
    client_response_free(&view->events);
    client_response_free(&view->last_loss);
}
