/* Builds instances on the thread pool, because compiling can take milliseconds.
 *
 * First starts (epoch 1) are rate-limited after an initial burst. Deploying a thousand pipelines then takes about a
 * second and does not starve running pipelines or other processes. Failovers, migrations and updates bypass the
 * limit. */

#include "common/base/mem.h"
#include "worker/host/host_internal.h"

#define FRESH_BURST 16u
#define FRESH_STEP 16u
#define FRESH_STEP_MS 20u

struct making_job {
    uv_work_t work;
    struct list node; /* Node in host->builder.queue. */
    struct host *host;
    struct entry *entry;
    struct arena arena; /* Owns the copy of the assignment. */
    struct run_assignment spec;
    bool is_local;
    const struct vpl_files *files;
    struct instance *made;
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
            params[k] = (struct named_text){ copy_cstr(arena, from[i].params[k].name), copy_cstr(arena, from[i].params[k].value) };
        to[i] = (struct connector_def){ .name = copy_cstr(arena, from[i].name), .type = copy_cstr(arena, from[i].type),
                                         .params = params, .params_count = from[i].params_count };
    }
    return to;
}
static const struct run_former *copy_former(struct arena *arena, const struct run_former *from, size_t count)
{
    struct run_former *to = arena_zalloc(arena, (count + 1) * sizeof *to);
    for (size_t i = 0; i < count; i++)
        to[i] = (struct run_former){ .source = copy_cstr(arena, from[i].source),
                                      .connectors = copy_connectors(arena, from[i].connectors, from[i].connectors_count),
                                      .connectors_count = from[i].connectors_count,
                                      .replicas = from[i].replicas,
                                      .partition_key = copy_cstr(arena, from[i].partition_key),
                                      .has_run = from[i].has_run };
    return to;
}
static void spec_copy(struct run_assignment *to, const struct run_assignment *from, struct arena *arena)
{
    *to = *from;
    to->pipeline_id = copy_cstr(arena, from->pipeline_id);
    to->group = copy_cstr(arena, from->group == NULL ? "" : from->group);
    to->name = copy_cstr(arena, from->name);
    to->partition_key = copy_cstr(arena, from->partition_key);
    to->cut.topic = copy_cstr(arena, from->cut.topic);
    to->cut.urls = copy_cstr(arena, from->cut.urls);
    to->state_disk = copy_cstr(arena, from->state_disk);
    to->source = copy_cstr(arena, from->source);
    to->connectors = copy_connectors(arena, from->connectors, from->connectors_count);
    to->dead_letter = (struct run_dead_letter){ copy_cstr(arena, from->dead_letter.connector), copy_cstr(arena, from->dead_letter.topic) };
    to->former = copy_former(arena, from->former, from->former_count);
}
static struct instance_spec spec_for(const struct making_job *job, const struct run_assignment *spec)
{
    const struct host *host = job->host;
    return (struct instance_spec){ .spec = spec, .worker_id = host->worker_id, .workdir = host->workdir, .secrets_dir = host->secrets_dir,
                                   .state_dir = host->state_dir, .is_state_synced = host->is_state_synced, .peers = host->peers,
                                   .is_local = job->is_local, .files = job->files };
}
/* Compiles an earlier version only to find its subscriptions. A version that fails to compile never subscribed. */
static void inherit_former(struct making_job *job, const struct run_former *former)
{
    OWNED(text_builder) why = { 0 };
    struct run_assignment spec = job->spec;
    struct instance *before;
    spec.source = former->source;
    spec.connectors = former->connectors;
    spec.connectors_count = former->connectors_count;
    spec.partition_key = former->partition_key;
    spec.cut = (struct run_cut){ 0 };
    spec.has_run = former->has_run;
    spec.replicas = former->replicas > spec.replica ? former->replicas : spec.replica + 1;
    spec.dead_letter = (struct run_dead_letter){ 0 };
    struct instance_spec from = spec_for(job, &spec);
    if (instance_create(&before, &from, &why) == 0) {
        instance_inherit(job->made, before, 0);
        instance_free(before);
    }
}
static void on_make(uv_work_t *work)
{
    struct making_job *job = container_of(work, struct making_job, work);
    struct instance_spec from = spec_for(job, &job->spec);
    job->rc = instance_create(&job->made, &from, &job->why);
    for (size_t i = 0; job->rc == 0 && i < job->spec.former_count; i++) inherit_former(job, &job->spec.former[i]);
}
static void job_end(struct making_job *job)
{
    struct host *host = job->host;
    host->jobs--;
    job->entry->tasks--;
    instance_free(job->made);
    text_builder_free(&job->why);
    arena_free(&job->arena);
    free(job);
    host_finish_if_closed(host);
}
static bool is_overtaken(const struct making_job *job) /* True after a later start or stop. */
{
    return job->entry->job != job;
}
static void on_made(uv_work_t *work, int status)
{
    struct making_job *job = container_of(work, struct making_job, work);
    struct made made = { .instance = job->made, .why = text_builder_cstr(&job->why), .rc = job->rc };
    (void)status;
    if (!is_overtaken(job)) {
        job->made = NULL;
        entry_on_made(job->entry, &made);
    }
    job_end(job);
}
static void job_begin(struct making_job *job)
{
    if (is_overtaken(job)) job_end(job);
    else INVARIANT(uv_queue_work(job->host->control_loop, &job->work, on_make, on_made) == 0);
}

/* ---- Rate limiting ---- */
static void queue_step(struct host *host)
{
    struct host_making *making = &host->making;
    while (making->fresh_left > 0 && !list_is_empty(&making->queue)) {
        struct making_job *job = container_of(making->queue.next, struct making_job, node);
        list_remove(&job->node);
        making->fresh_left--;
        job_begin(job);
    }
}
static void on_pace(uv_timer_t *timer)
{
    struct host *host = container_of(timer, struct host, making.pace);
    bool is_over = list_is_empty(&host->making.queue);
    host->making.fresh_left = is_over ? FRESH_BURST : FRESH_STEP;
    if (is_over) (void)uv_timer_stop(timer);
    else queue_step(host);
}
static bool is_paced(const struct host *host, const struct run_assignment *spec)
{
    return spec->epoch == 1 && host->link != HOST_LINK_STANDALONE;
}
void entry_make(struct entry *entry, const struct run_assignment *spec)
{
    struct host *host = entry->host;
    struct making_job *job = mem_zalloc(sizeof *job);
    list_init(&job->node);
    job->host = host;
    job->entry = entry;
    job->is_local = host->is_local;
    job->files = host->files;
    spec_copy(&job->spec, spec, &job->arena);
    entry->job = job;
    entry->tasks++;
    host->jobs++;
    if (!is_paced(host, spec)) {
        job_begin(job);
        return;
    }
    list_append(&host->making.queue, &job->node);
    queue_step(host);
    if (!uv_is_active((uv_handle_t *)&host->making.pace)) (void)uv_timer_start(&host->making.pace, on_pace, FRESH_STEP_MS, FRESH_STEP_MS);
}

/* ---- Warm-up ---- */
static void on_warm_up(uv_work_t *work)
{
    static const struct named_text params[] = { { "host", "localhost" } };
    static const struct connector_def connector = { .name = "mq", .type = "mqtt", .params = params, .params_count = ARRAY_COUNT(params) };
    static const struct run_assignment filter = { .pipeline_id = "-", .group = "", .name = "-", .epoch = 1, .connectors = &connector, .connectors_count = 1,
                                                  .source = "stream S = E.from(mq, topic: \"in\").where(x > 0.0).to(mq, topic: \"out\")" };
    OWNED(text_builder) why = { 0 };
    struct instance *made;
    (void)work;
    INVARIANT(instance_create(&made, &(struct instance_spec){ .spec = &filter, .worker_id = "-", .workdir = ".", .secrets_dir = "" }, &why) == 0);
    instance_free(made);
}
static void on_warm(uv_work_t *work, int status)
{
    struct host *host = container_of(work, struct host, making.warm_up);
    (void)status;
    host->jobs--;
    host_finish_if_closed(host);
}
void host_warm_up(struct host *host)
{
    host->jobs++;
    INVARIANT(uv_queue_work(host->control_loop, &host->making.warm_up, on_warm_up, on_warm) == 0);
}

/* ---- Lifecycle ---- */
void host_making_open(struct host *host)
{
    list_init(&host->making.queue);
    host->making.fresh_left = FRESH_BURST;
    (void)uv_timer_init(host->control_loop, &host->making.pace);
}
void host_making_drop(struct host *host)
{
    LIST_EACH(node, &host->making.queue) {
        list_remove(node);
        job_end(container_of(node, struct making_job, node));
    }
}
static void on_pace_closed(uv_handle_t *handle)
{
    struct host *host = container_of((uv_timer_t *)(void *)handle, struct host, making.pace);
    host->making.on_closed(host);
}
void host_making_close(struct host *host, void (*on_closed)(struct host *host))
{
    host->making.on_closed = on_closed;
    uv_close((uv_handle_t *)&host->making.pace, on_pace_closed);
}
