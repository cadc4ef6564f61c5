/* Builds runners on the thread pool, because compiling can take milliseconds.
 *
 * First starts (epoch 1) are rate-limited after an initial burst. Deploying a thousand pipelines then takes about a
 * second and does not starve running pipelines or other processes. Failovers, migrations and updates bypass the
 * limit. */

#include "common/base/mem.h"
#include "worker/connectors/registry.h"
#include "worker/runtime/state/copy_program.h"
#include "worker/host/host_internal.h"

#define FIRST_START_BURST 16u
#define FIRST_START_STEP 16u
#define FIRST_START_STEP_MS 20u

struct build_job {
    uv_work_t work;
    struct list node; /* Node in host->builder.queue. */
    struct host *host;
    struct pipeline_slot *slot;
    struct arena arena; /* Owns the copy of the assignment. */
    struct run_assignment spec;
    struct runner *built;
    struct dependencies *dependencies;
    struct text_builder why;
    int rc;
};
static const char *copy_cstr(struct arena *arena, const char *string)
{
    return string == NULL ? NULL : arena_strndup(arena, string, strlen(string));
}
static struct connector_def *copy_connectors(struct arena *arena, const struct connector_def *from, size_t count)
{
    struct connector_def *to = arena_zalloc(arena, (count + 1) * sizeof *to);
    for (size_t i = 0; i < count; i++) {
        struct named_text *params = arena_zalloc(arena, (from[i].params_count + 1) * sizeof *params);
        for (size_t k = 0; k < from[i].params_count; k++)
            params[k] = (struct named_text){copy_cstr(arena, from[i].params[k].name),
                                            copy_cstr(arena, from[i].params[k].value)};
        to[i] = (struct connector_def){.name = copy_cstr(arena, from[i].name),
                                       .type = copy_cstr(arena, from[i].type),
                                       .params = params,
                                       .params_count = from[i].params_count};
    }
    return to;
}
static struct run_reshard copy_reshard(struct arena *arena, struct run_reshard reshard)
{
    struct run_predecessor *predecessors = arena_zalloc(arena, (reshard.predecessors_count + 1) * sizeof *predecessors);
    const char **filters = arena_zalloc(arena, (reshard.filters_count + 1) * sizeof *filters);
    for (uint32_t i = 0; i < reshard.predecessors_count; i++) {
        struct run_predecessor *to = &predecessors[i];
        *to = reshard.predecessors[i];
        to->pipeline_id = copy_cstr(arena, to->pipeline_id);
        to->shard = copy_cstr(arena, to->shard);
        to->url = copy_cstr(arena, to->url);
        to->standby_url = copy_cstr(arena, to->standby_url);
    }
    for (uint32_t i = 0; i < reshard.filters_count; i++) filters[i] = copy_cstr(arena, reshard.filters[i]);
    reshard.predecessors = predecessors;
    reshard.filters = filters;
    return reshard;
}
static void spec_copy(struct run_assignment *to, const struct run_assignment *from, struct arena *arena)
{
    *to = *from;
    to->pipeline_id = copy_cstr(arena, from->pipeline_id);
    to->cluster_id = copy_cstr(arena, from->cluster_id);
    to->group = copy_cstr(arena, from->group == NULL ? "" : from->group);
    to->name = copy_cstr(arena, from->name);
    to->partition_key = copy_cstr(arena, from->partition_key);
    to->shard = copy_cstr(arena, from->shard);
    to->reshard = copy_reshard(arena, from->reshard);
    to->history = run_history_copy(from->history, arena);
    to->state_disk = copy_cstr(arena, from->state_disk);
    to->feed = (struct run_feed){.id = copy_cstr(arena, from->feed.id)};
    to->sessions = copy_cstr(arena, from->sessions);
    to->brokers = copy_cstr(arena, from->brokers);
    to->output_readers = copy_cstr(arena, from->output_readers);
    to->source = copy_cstr(arena, from->source);
    to->files = file_bundle_copy(from->files, arena);
    to->connectors = copy_connectors(arena, from->connectors, from->connectors_count);
    to->dead_letter = (struct run_dead_letter){copy_cstr(arena, from->dead_letter.connector),
                                               copy_cstr(arena, from->dead_letter.topic)};
}
/* If a build fails only without placeholders, this worker lacks a dependency. */
static void build_with_placeholders(struct build_job *job, struct runner_spec from)
{
    OWNED(text_builder) ignored = {0};
    struct runner *built;
    from.is_replay = true;
    if (runner_create_inheriting(&built, &from, &ignored) != 0) return;
    if (built->has_placeholders)
        job->built = built;
    else
        runner_free(built);
}
static void on_build(uv_work_t *work)
{
    struct build_job *job = container_of(work, struct build_job, work);
    struct runner_spec from = host_runner_spec(job->host, &job->spec);
    from.is_replay = job->spec.is_paused && job->spec.target.epoch != 0; /* The runner only serves a stopped copy. */
    job->rc = runner_create_inheriting(&job->built, &from, &job->why);
    if (job->rc != 0) build_with_placeholders(job, from);
    if (job->built == NULL) return;
    if (job->spec.is_paused && !from.is_replay)
        job->dependencies = dependencies_check(job->host, &job->spec, job->built);
    job->built->replication->copy.generation = job->spec.origin.generation;
    copy_program_write(&job->built->assignment, from, job->built->sessions);
    const char *state_dir = job->built->replication->state_dir;
    if (state_dir != NULL && job->spec.history_ms > 0 && job->built->has_feed && !job->built->is_member)
        history_files_enable(state_dir, job->spec.pipeline_id);
}
static void job_end(struct build_job *job)
{
    struct host *host = job->host;
    host->jobs--;
    job->slot->tasks--;
    runner_free(job->built);
    dependencies_free(job->dependencies);
    text_builder_free(&job->why);
    arena_free(&job->arena);
    free(job);
    host_finish_if_closed(host);
}
static bool is_superseded(const struct build_job *job) /* True after a later start or stop. */
{
    return job->slot->job != job;
}
/* A standby replicates although it lacks a dependency, because its copy may become the only one. A worker that receives
 * the state only in order to run the pipeline fails instead. */
static struct build_result take_result(struct build_job *job)
{
    bool is_paused = job->slot->phase == SLOT_PAUSED, lacks_dependency = job->rc != 0 && job->built != NULL;
    if (job->rc != 0 && !(lacks_dependency && is_paused && !job->slot->may_lack_journal))
        return (struct build_result){
            .why = text_builder_cstr(&job->why), .rc = job->rc, .lacks_dependency = lacks_dependency};
    /* A session record must not contain placeholders. */
    struct build_result result = {.runner = job->built,
                                  .is_recorded = job->spec.cluster_id == NULL || lacks_dependency ||
                                                 runner_is_recorded(job->built, &job->spec)};
    job->built = NULL;
    if (is_paused) {
        result.dependencies = job->dependencies;
        job->dependencies = NULL;
    }
    return result;
}
static void on_built(uv_work_t *work, int status)
{
    struct build_job *job = container_of(work, struct build_job, work);
    (void)status;
    if (!is_superseded(job)) {
        struct build_result built = take_result(job);
        slot_on_built(job->slot, &built);
    }
    job_end(job);
}
static void job_begin(struct build_job *job)
{
    if (is_superseded(job))
        job_end(job);
    else
        INVARIANT(uv_queue_work(job->host->control_loop, &job->work, on_build, on_built) == 0);
}

/* ---- Rate limiting ---- */
static void queue_step(struct host *host)
{
    struct host_builder *builder = &host->builder;
    while (builder->first_starts_left > 0 && !list_is_empty(&builder->queue)) {
        struct build_job *job = container_of(builder->queue.next, struct build_job, node);
        list_remove(&job->node);
        builder->first_starts_left--;
        job_begin(job);
    }
}
static void on_pace(uv_timer_t *timer)
{
    struct host *host = container_of(timer, struct host, builder.pace);
    bool is_over = list_is_empty(&host->builder.queue);
    host->builder.first_starts_left = is_over ? FIRST_START_BURST : FIRST_START_STEP;
    if (is_over)
        (void)uv_timer_stop(timer);
    else
        queue_step(host);
}
void slot_build(struct pipeline_slot *slot, const struct run_assignment *spec)
{
    struct host *host = slot->host;
    struct build_job *job = mem_zalloc(sizeof *job);
    list_init(&job->node);
    job->host = host;
    job->slot = slot;
    spec_copy(&job->spec, spec, &job->arena);
    slot->job = job;
    slot->tasks++;
    host->jobs++;
    if (spec->epoch != 1) {
        job_begin(job);
        return;
    }
    list_append(&host->builder.queue, &job->node);
    queue_step(host);
    if (!uv_is_active((uv_handle_t *)&host->builder.pace))
        (void)uv_timer_start(&host->builder.pace, on_pace, FIRST_START_STEP_MS, FIRST_START_STEP_MS);
}

/* ---- Warm-up ---- */
static void on_warm_up(uv_work_t *work)
{
    static const struct named_text params[] = {{"host", "localhost"}};
    const struct connector_def connector = {
        .name = "mq", .type = connector_class_default()->type, .params = params, .params_count = ARRAY_COUNT(params)};
    const struct run_assignment filter = {
        .pipeline_id = "-",
        .group = "",
        .name = "-",
        .epoch = 1,
        .connectors = &connector,
        .connectors_count = 1,
        .source = "stream S = E.from(mq, topic: \"in\").where(x > 0.0).to(mq, topic: \"out\")"};
    OWNED(text_builder) why = {0};
    struct runner *built;
    (void)work;
    INVARIANT(
        runner_create(&built, &(struct runner_spec){.spec = &filter, .worker_id = "-", .secrets_dir = ""}, &why) == 0);
    runner_free(built);
}
static void on_warm(uv_work_t *work, int status)
{
    struct host *host = container_of(work, struct host, builder.warm_up);
    (void)status;
    host->jobs--;
    host_finish_if_closed(host);
}
void host_warm_up(struct host *host)
{
    host->jobs++;
    INVARIANT(uv_queue_work(host->control_loop, &host->builder.warm_up, on_warm_up, on_warm) == 0);
}

/* ---- Lifecycle ---- */
void host_builder_open(struct host *host)
{
    list_init(&host->builder.queue);
    host->builder.first_starts_left = FIRST_START_BURST;
    (void)uv_timer_init(host->control_loop, &host->builder.pace);
}
void host_builder_cancel(struct host *host)
{
    LIST_EACH (node, &host->builder.queue) {
        list_remove(node);
        job_end(container_of(node, struct build_job, node));
    }
}
static void on_pace_closed(uv_handle_t *handle)
{
    struct host *host = container_of((uv_timer_t *)(void *)handle, struct host, builder.pace);
    host->builder.on_closed(host);
}
void host_builder_close(struct host *host, void (*on_closed)(struct host *host))
{
    host->builder.on_closed = on_closed;
    uv_close((uv_handle_t *)&host->builder.pace, on_pace_closed);
}
