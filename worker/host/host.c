/* The lifecycle of the host and its pipeline slots. A slot has at most one open instance. Its successor waits until the
 * old connections are closed, because both instances use the same MQTT client id. */

#include "common/base/clock.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "worker/host/host_internal.h"
#include "worker/host/journal.h"

/* ---- Opening ---- */
static void entry_free(struct entry *entry)
{
    entry_metrics_drop(entry);
    entry_drop_state(entry);
    instance_free(entry->before);
    entry_trace_free(entry);
    free(entry->state_lost);
    free(entry->origin_urls);
    free(entry->told_standby_url);
    free(entry->pipeline_id);
    free(entry->group);
    free(entry->name);
    free(entry->source);
    free(entry->error);
    free(entry);
}
static void host_free(struct host *host)
{
    for (uint32_t i = 0; i < host->threads_count; i++) data_thread_join(host->threads[i]);
    MAP_EACH(at, &host->entries) entry_free(at->value);
    map_free(&host->entries);
    free(host->threads);
    free(host->loads);
    free(host->views);
    free(host->worker_id);
    free(host->workdir);
    free(host->secrets_dir);
    free(host->state_dir);
    free(host);
}
static int host_start_threads(struct host *host, uint32_t count)
{
    host->threads = mem_zalloc_array(count, sizeof *host->threads);
    host->loads = mem_zalloc_array(count, sizeof *host->loads);
    for (; host->threads_count < count; host->threads_count++) {
        int rc = data_thread_start(&host->threads[host->threads_count]);
        if (rc != 0) return rc;
    }
    return 0;
}
int host_open(struct host **out, uv_loop_t *control_loop, const struct host_options *options)
{
    struct host *host = mem_zalloc(sizeof *host);
    host->control_loop = control_loop;
    host->worker_id = mem_strdup(options->worker_id == NULL ? "-" : options->worker_id);
    host->workdir = mem_strdup(options->workdir == NULL ? "." : options->workdir);
    host->secrets_dir = mem_strdup(options->secrets_dir == NULL ? "" : options->secrets_dir);
    host->state_dir = options->state_dir == NULL ? NULL : mem_strdup(options->state_dir);
    host->is_state_synced = options->is_state_synced;
    host->is_local = options->is_local;
    host->files = options->files;
    host->peers = options->peers;
    host->link = options->link;
    host->silence_ms = options->silence_ms == 0 ? 1000 : options->silence_ms;
    host->metrics = options->metrics;
    host->events = options->events;
    list_init(&host->stopped);
    int rc = host_start_threads(host, options->threads == 0 ? 1 : options->threads);
    if (rc == 0) rc = mailbox_open(&host->mailbox, control_loop, thread_task_run, host);
    if (rc != 0) {
        host_free(host);
        return rc;
    }
    host_making_open(host);
    host_savepoint_open(host);
    *out = host;
    return 0;
}

/* ---- Tasks for data threads ---- */
struct instance_task {
    struct thread_task task;
    struct instance *instance;
    void (*fn)(struct instance *instance);
};
static void on_instance_task(struct thread_task *task)
{
    struct instance_task *instance_task = container_of(task, struct instance_task, task);
    instance_task->fn(instance_task->instance);
    free(instance_task);
}
void instance_post(struct instance *instance, void (*fn)(struct instance *instance))
{
    struct instance_task *task = mem_zalloc(sizeof *task);
    task->task.run = on_instance_task;
    task->instance = instance;
    task->fn = fn;
    data_thread_post(instance->thread, &task->task);
}
static void close_keeping(struct instance *instance)
{
    instance_close(instance, CONNECTION_KEEP_SESSION);
}
static void close_handing_over(struct instance *instance)
{
    instance->is_handed_over = true;
    instance_close(instance, CONNECTION_KEEP_SESSION);
}
static void close_forgetting(struct instance *instance)
{
    instance_close(instance, CONNECTION_FORGET_SESSION);
}

/* ---- Pipeline slots ---- */
struct entry *host_entry(const struct host *host, const char *pipeline_id)
{
    return map_get_cstr(&host->entries, pipeline_id);
}
static struct entry *entry_new(struct host *host, const char *pipeline_id)
{
    struct entry *entry = mem_zalloc(sizeof *entry);
    entry->host = host;
    entry->pipeline_id = mem_strdup(pipeline_id);
    entry->state = RUN_STOPPED;
    entry->is_stopped = true;
    entry->group = mem_strdup("");
    entry->name = mem_strdup("");
    list_init(&entry->taps);
    list_init(&entry->stopped);
    for (uint32_t i = 1; i < host->threads_count; i++)
        if (host->loads[i] < host->loads[entry->thread_index]) entry->thread_index = i;
    host->loads[entry->thread_index]++;
    (void)map_put_cstr(&host->entries, pipeline_id, entry);
    return entry;
}
/* Removes the slot from the list of stopped slots. That bounded list preserves the epochs of the most recently stopped
 * pipelines. */
static void entry_recall(struct entry *entry)
{
    if (list_is_empty(&entry->stopped)) return;
    list_remove(&entry->stopped);
    entry->host->stopped_count--;
}
static void host_forget_oldest(struct host *host)
{
    LIST_EACH(node, &host->stopped) {
        struct entry *entry = container_of(node, struct entry, stopped);
        if (host->stopped_count <= LIMIT_STOPPED_PIPELINES_MAX) return;
        if (entry->tasks > 0) continue;
        entry_recall(entry);
        host->loads[entry->thread_index]--;
        (void)map_remove_cstr(&host->entries, entry->pipeline_id);
        entry_free(entry);
    }
}
static void entry_remember(struct entry *entry)
{
    entry_recall(entry);
    list_append(&entry->host->stopped, &entry->stopped);
    entry->host->stopped_count++;
    mem_free_at(&entry->source);
    entry->source_bytes = 0;
    instance_free(entry->before);
    entry->before = NULL;
    host_forget_oldest(entry->host);
}
/* Warns if a required state directory is missing. If this version writes no journal, removes the old journal, which
 * would become stale. */
static void entry_look_at_disk(const struct entry *entry, const struct instance *instance)
{
    if (instance->lacks_disk) log_event(EVENT_STATE_NO_DISK, "pipeline=%s", log_quote(instance->label));
    if (instance->state_dir == NULL && entry->host->state_dir != NULL) journal_remove(entry->host->state_dir, entry->pipeline_id);
}
static void entry_open_next(struct entry *entry)
{
    entry_stop_reaching(entry);
    if (entry_asks_to_end_standby(entry)) entry_set_state(entry, RUN_STARTING, NULL, NULL, false);
    if (entry->former_standby != 0 || entry->follower != NULL || entry_awaits_state(entry)) return;
    struct instance *instance = entry->next;
    struct host *host = entry->host;
    entry_use_up_state(entry);
    entry_look_at_disk(entry, instance);
    entry->next = NULL;
    entry->instance = instance;
    entry->is_instance_closing = false;
    entry->started_wall_ms = clock_wall_ms();
    instance->thread = host->threads[entry->thread_index];
    instance->control = host->mailbox;
    instance->on_report = host_on_report;
    instance->owner = entry;
    host->instances++;
    entry_metrics_make(entry, instance);
    entry_taps_attach(entry, instance);
    entry_trace_go_on(entry);
    instance_post(instance, instance_open);
    entry_tell_standby(entry);
    if (entry->is_draining) instance_post(instance, instance_drain);
    entry_refresh_state(entry);
}
/* Called when `next` is built and the slot has no open instance. */
static void entry_next_is_ready(struct entry *entry)
{
    if (entry->is_held) entry_prepare(entry);
    else entry_open_next(entry);
}
struct entry_task { /* Defers work, because on_state must not run inside a call to a host function. */
    struct thread_task task;
    struct entry *entry;
};
static void entry_post(struct entry *entry, void (*run)(struct thread_task *task))
{
    struct entry_task *task = mem_zalloc(sizeof *task);
    task->task.run = run;
    task->entry = entry;
    entry->tasks++;
    mailbox_post(entry->host->mailbox, &task->task.item);
}
static struct entry *entry_of_task(struct thread_task *task)
{
    struct entry_task *entry_task = container_of(task, struct entry_task, task);
    struct entry *entry = entry_task->entry;
    entry->tasks--;
    free(entry_task);
    return entry;
}
void entry_go_on(struct entry *entry)
{
    if (!entry->is_held && entry->next != NULL && entry->instance == NULL) entry_open_next(entry);
}
static void on_release_task(struct thread_task *task)
{
    entry_go_on(entry_of_task(task));
}
void entry_release(struct entry *entry)
{
    entry->is_held = false;
    entry_stop_following(entry);
    if (entry->next != NULL && entry->instance == NULL) entry_post(entry, on_release_task);
}
static void entry_close_instance(struct entry *entry, bool forget_session)
{
    if (entry->instance == NULL || entry->is_instance_closing) return;
    entry->is_instance_closing = true;
    bool is_kept = !entry->host->is_closing || entry->instance->state_dir != NULL;
    bool has_heir = !forget_session && is_kept && pipeline_can_remember(entry->instance->pipeline);
    bool is_cut = entry->next != NULL && entry->next->cut.phase == RUN_CUT_NOW && entry->instance->cut.phase == RUN_CUT_AHEAD;
    instance_post(entry->instance, forget_session ? close_forgetting : !has_heir ? close_keeping : is_cut ? cut_close : close_handing_over);
}
void entry_replace_now(struct entry *entry)
{
    entry_stop_reaching(entry);
    entry_close_instance(entry, false);
}
/* Transfers the broker sessions once the successor is built and the previous instance is closed. An open instance could
 * still change its subscriptions. */
static void entry_inherit(struct entry *entry)
{
    if (entry->before == NULL || entry->next == NULL) return;
    instance_inherit(entry->next, entry->before, entry->sessions_told);
    instance_free(entry->before);
    entry->before = NULL;
}
static void entry_has_stopped(struct entry *entry)
{
    entry_taps_end(entry, "the pipeline stopped");
    entry_retire_journal(entry);
    entry_set_state(entry, entry->is_drained ? RUN_DRAINED : RUN_STOPPED, NULL, NULL, false);
    entry_remember(entry);
}
void entry_on_instance_closed(struct entry *entry)
{
    struct host *host = entry->host;
    struct host_counts counts;
    instance_counts(entry->instance, &counts);
    host_counts_add(&host->ended, &counts);
    entry_trace_end(entry, &counts);
    entry_metrics_drop(entry);
    entry->before = entry->instance;
    entry->instance = NULL;
    entry->is_instance_closing = false;
    host->instances--;
    entry_inherit(entry);
    if (entry->next != NULL) {
        entry_next_is_ready(entry);
    } else if (entry->is_stopped) {
        entry_has_stopped(entry);
    }
    host_finish_if_closed(host);
}

void entry_on_made(struct entry *entry, const struct made *made)
{
    entry->job = NULL;
    entry->next = made->instance;
    entry_inherit(entry);
    if (entry->instance != NULL) entry_replace(entry);
    else if (entry->next != NULL) entry_next_is_ready(entry);
    if (made->rc != 0) entry_set_state(entry, RUN_FAILED, made->why, NULL, false);
}

/* ---- Starting and stopping ---- */
static void entry_take_spec(struct entry *entry, const struct run_assignment *spec)
{
    const struct instance *last = entry->instance != NULL ? entry->instance : entry->before;
    if (last != NULL && last->epoch == entry->epoch) entry->sessions_told = entry->sessions_lost;
    entry_recall(entry);
    mem_replace(&entry->group, spec->group == NULL ? "" : spec->group);
    mem_replace(&entry->name, spec->name);
    free(entry->source);
    entry->source = mem_strdup(spec->source);
    entry->source_bytes = strlen(spec->source);
    entry->replica = spec->replica;
    entry->replicas = spec->replicas == 0 ? 1 : spec->replicas;
    entry->epoch = spec->epoch;
    entry->is_stopped = false;
    entry->is_held = spec->is_held;
    entry->is_standby = spec->is_standby;
    entry_take_standby(entry, &spec->standby);
    entry->must_reach = spec->must_reach;
    entry->is_draining = spec->is_draining;
    entry->is_drained = false;
    entry->sessions_lost = 0;
    entry->has_state = entry->has_news = entry->is_former_running = false;
    mem_free_at(&entry->state_lost);
    entry_set_origin(entry, &spec->origin);
    entry_overtake_reading(entry);
    entry->state = RUN_STARTING;
    entry->started_wall_ms = clock_wall_ms();
    mem_replace(&entry->error, NULL);
    entry_stop_reaching(entry);
    entry_drop_next(entry); /* Discard a successor that was superseded before it opened. */
}
int host_start(struct host *host, const struct run_assignment *spec)
{
    if (host->is_closing) return ERR_CLOSED;
    if (strlen(spec->source) > LIMIT_VPL_SOURCE_BYTES_MAX) return ERR_TOO_BIG;
    struct entry *entry = host_entry(host, spec->pipeline_id);
    if (entry == NULL) entry = entry_new(host, spec->pipeline_id);
    if (spec->epoch < entry->epoch || (spec->epoch == entry->epoch && entry->is_stopped && entry->epoch > 0)) return ERR_STALE;
    if (spec->epoch == entry->epoch && !entry->is_stopped) {
        if (spec->is_held) return 0;
        entry_set_origin(entry, &spec->origin);
        host_confirm(host, spec->pipeline_id, spec->epoch);
        return 0;
    }
    entry_take_spec(entry, spec);
    entry_tell_standby(entry);
    entry_make(entry, spec);
    return 0;
}
static void on_stopped_task(struct thread_task *task)
{
    struct entry *entry = entry_of_task(task);
    if (entry->is_stopped && entry->instance == NULL) entry_has_stopped(entry);
}
static void entry_stop(struct entry *entry, bool forget_session)
{
    entry->is_stopped = true;
    entry->is_undeployed = forget_session;
    entry->job = NULL; /* The result of the pending build will be discarded. */
    entry_overtake_reading(entry);
    entry_stop_reaching(entry);
    entry_drop_next(entry);
    entry_close_instance(entry, forget_session);
    if (entry->instance == NULL) entry_post(entry, on_stopped_task);
}
bool host_stop(struct host *host, const char *pipeline_id, uint64_t epoch, bool forget_session)
{
    struct entry *entry = host_entry(host, pipeline_id);
    if (entry == NULL) { /* Record the epoch in order to reject a delayed start. */
        entry = entry_new(host, pipeline_id);
        entry->epoch = epoch;
        entry_remember(entry);
        return false;
    }
    if (entry->epoch > epoch) return false;
    entry->epoch = epoch;
    /* If the instance is still closing, the caller must wait for the RUN_STOPPED report. */
    if (entry->is_stopped) return entry->instance != NULL;
    entry_stop(entry, forget_session);
    return true;
}
void entry_drained(struct entry *entry)
{
    entry->is_drained = true;
    entry_stop(entry, true);
}
void host_drain(struct host *host, const char *pipeline_id, uint64_t epoch)
{
    struct entry *entry = host_entry(host, pipeline_id);
    if (entry == NULL || entry->is_stopped || entry->epoch != epoch || entry->is_draining) return;
    entry->is_draining = true;
    bool is_of_epoch = entry->instance != NULL && entry->instance->epoch == epoch && !entry->is_instance_closing;
    if (is_of_epoch) instance_post(entry->instance, instance_drain);
}
void host_forget_epochs(struct host *host)
{
    MAP_EACH(at, &host->entries) {
        struct entry *entry = at->value;
        if (!entry->is_stopped) continue;
        entry->epoch = 0;
        if (entry->reading == NULL) entry_drop_state(entry);
    }
}

/* ---- Closing ---- */
static void on_savepoint_closed(struct host *host)
{
    void (*done)(void *arg) = host->on_closed;
    void *done_arg = host->on_closed_arg;
    host_free(host);
    if (done != NULL) done(done_arg);
}
static void on_making_closed(struct host *host)
{
    host_savepoint_close(host, on_savepoint_closed);
}
static void on_mailbox_closed(void *arg)
{
    host_making_close(arg, on_making_closed);
}
void host_finish_if_closed(struct host *host)
{
    if (!host->is_closing || host->jobs > 0 || host->instances > 0 || host->mailbox == NULL) return;
    struct mailbox *mailbox = host->mailbox;
    host->mailbox = NULL;
    mailbox_close(mailbox, on_mailbox_closed, host);
}
void host_close(struct host *host, void (*done)(void *arg), void *arg)
{
    host->is_closing = true;
    host->on_closed = done;
    host->on_closed_arg = arg;
    MAP_EACH(at, &host->entries) {
        struct entry *entry = at->value;
        if (!entry->is_stopped) entry_stop(entry, false);
    }
    host_making_drop(host);
    host_finish_if_closed(host);
}
