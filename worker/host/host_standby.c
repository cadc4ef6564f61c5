/* The control loop's part of replication (docs/adr/0013). For a primary, it passes the assigned standby to the data
 * thread and reports the replication status. For a standby, it accepts the replication tunnel. A standby's engine is
 * already on its data thread, so a takeover only has to open the instance. */
#include <inttypes.h>

#include "common/base/log.h"
#include "common/base/mem.h"
#include "worker/host/follower.h"
#include "worker/host/follower_link.h"
#include "worker/host/host_internal.h"
#include "worker/host/journal.h"
#include "worker/host/standby.h"

/* ---- Primaries on this worker ---- */
struct standby_task {
    struct thread_task task;
    struct instance *instance;
    struct standby_order order;
    char *url; /* Owns the URL that `config` points to. */
};
static void on_standby_task(struct thread_task *task)
{
    struct standby_task *told = container_of(task, struct standby_task, task);
    instance_set_standby(told->instance, &told->order);
    free(told->url);
    free(told);
}
/* True if an instance that awaits replacement by an update should run without a standby. This does not apply if it
 * still has its standby, or if another worker has run the pipeline since. */
static bool goes_on_alone(const struct entry *entry)
{
    return entry->instance->epoch != entry->epoch && entry->instance->epoch == entry->origin.epoch &&
           (entry->former_standby == 0 || entry->told_standby == 0);
}
void entry_tell_standby(struct entry *entry)
{
    if (entry->instance == NULL || entry->is_instance_closing) return;
    bool is_alone = goes_on_alone(entry);
    if (!is_alone && entry->instance->epoch != entry->epoch) return;
    struct standby_task *task = mem_zalloc(sizeof *task);
    *task = (struct standby_task){ .task.run = on_standby_task, .instance = entry->instance,
                                   .url = is_alone || entry->told_standby_url == NULL ? NULL : mem_strdup(entry->told_standby_url) };
    task->order = (struct standby_order){ .standby = { is_alone ? 0 : entry->told_standby, task->url, entry->may_fence },
                                          .silence_ms = entry->host->silence_ms, .is_unasked = entry->told_standby == 0 && entry->standby_lost != 0 };
    data_thread_post(entry->instance->thread, &task->task);
}
static void note_standby(struct entry *entry, const struct run_standby *standby)
{
    entry->told_standby = standby->epoch;
    mem_replace(&entry->told_standby_url, standby->url);
    entry->may_fence = standby->may_fence;
    entry->standby = entry->standby_lost = entry->former_standby = 0;
}
/* A standby with an older epoch still belongs to the instance from before this update, so its recorded status stays
 * valid. */
void entry_take_standby(struct entry *entry, const struct run_standby *standby)
{
    if (standby->epoch != 0 && standby->epoch < entry->epoch) entry->former_standby = standby->epoch;
    else note_standby(entry, standby);
}
/* The old standby must be removed first, or it could take over with state from before the update. */
bool entry_asks_to_end_standby(struct entry *entry)
{
    if (entry->former_standby == 0) return false;
    entry->standby = 0;
    entry->standby_lost = entry->former_standby;
    entry->has_news = true;
    return true;
}
void host_set_standby(struct host *host, const char *pipeline_id, uint64_t epoch, const struct run_standby *standby)
{
    struct entry *entry = host_entry(host, pipeline_id);
    if (entry == NULL || entry->epoch != epoch || entry->is_stopped) return;
    bool ends_former = entry->former_standby != 0 && standby->epoch != entry->former_standby;
    if (!ends_former && (entry->told_standby == standby->epoch || entry->former_standby != 0)) return;
    /* The coordinators have not yet recorded the loss of this standby. */
    if (standby->epoch != 0 && standby->epoch == entry->standby_lost) return;
    note_standby(entry, standby);
    entry_tell_standby(entry);
    if (ends_former) entry_look_reached(entry);
}
void entry_on_standby(struct entry *entry, const struct instance_report *report)
{
    if (entry->instance != report->instance || entry->told_standby != report->number) return;
    if (report->kind == REPORT_STANDBY_MISSED) {
        if (entry->host->link == HOST_LINK_UP) return;
        log_event(EVENT_STANDBY_MISSED, "pipeline=%s standby_epoch=%" PRIu64, log_quote(report->instance->label), report->number);
        entry->told_standby = 0;
        entry_tell_standby(entry);
        return;
    }
    entry->standby = report->kind == REPORT_STANDBY ? report->number : 0;
    entry->standby_lost = report->kind == REPORT_STANDBY_LOST ? report->number : 0;
    entry->has_news = true;
    entry_refresh_state(entry);
}

/* ---- Standbys on this worker ---- */
/* Lends slot->next to its data thread, from the first tunnel until the stop task returns. */
struct follower {
    struct thread_task stop; /* Posted to the data thread, then back to the control loop. */
    struct entry *entry;
    struct instance *instance;
    struct follower_link *link;
    uint32_t openings; /* Number of tunnels still being detached from the HTTP server. */
    bool is_stopping, is_back;
    bool was_released; /* The stop is for a takeover. Read by the data thread. */
    bool is_dropped; /* The instance will be freed instead of taking over. */
};
struct tunnel_task {
    struct thread_task task;
    struct follower_link *link;
    struct http_tunnel tunnel;
    const struct instance *instance;
    const char *state_dir; /* The worker's state directory, or NULL. */
};
static void follower_free_when_done(struct follower *f)
{
    struct host *host = f->entry->host;
    if (!f->is_back || f->openings > 0) return;
    f->entry->tasks--;
    host->jobs--;
    free(f);
    host_finish_if_closed(host);
}
static void on_back(struct thread_task *task)
{
    struct follower *f = container_of(task, struct follower, stop);
    struct entry *entry = f->entry;
    f->is_back = true;
    if (f->is_dropped) {
        instance_post(f->instance, instance_free); /* The journal must be closed on the data thread. */
        /* The standby may have created a journal since the stop. */
        if (entry->is_stopped) entry_retire_journal(entry);
    } else {
        const char *lack = following_lack(f->instance);
        entry->follower = NULL;
        f->instance->is_state_settled = true;
        if (lack != NULL) entry_say_state_lost(entry, lack);
        entry_go_on(entry);
    }
    follower_free_when_done(f);
}
static void on_link_closed(void *arg) /* Runs on the data thread. */
{
    struct follower *f = arg;
    f->stop.run = on_back;
    mailbox_post(f->instance->control, &f->stop.item);
}
static void on_stop(struct thread_task *task) /* Runs on the data thread. */
{
    struct follower *f = container_of(task, struct follower, stop);
    follower_link_close(f->link, f->was_released, on_link_closed, f);
}
void entry_stop_following(struct entry *entry)
{
    struct follower *f = entry->follower;
    if (f == NULL || f->is_stopping) return;
    f->is_stopping = true;
    f->was_released = !f->is_dropped;
    f->stop.run = on_stop;
    data_thread_post(f->instance->thread, &f->stop);
}
void entry_drop_next(struct entry *entry)
{
    struct instance *next = entry->next;
    if (entry->follower != NULL) entry->follower->is_dropped = true;
    else if (next != NULL && next->thread != NULL) instance_post(next, instance_free);
    else instance_free(next);
    entry_stop_following(entry);
    entry->follower = NULL;
    entry->next = NULL;
}

static void on_tunnel_task(struct thread_task *task) /* Runs on the data thread. */
{
    struct tunnel_task *given = container_of(task, struct tunnel_task, task);
    /* If this standby writes no journal, remove the previous standby's journal. That standby ran on this thread and has
     * finished writing. */
    if (given->instance->state_dir == NULL && given->state_dir != NULL) journal_remove(given->state_dir, given->instance->pipeline_id);
    follower_link_accept(given->link, given->tunnel);
    free(given);
}
static void on_tunnel(void *self, struct http_tunnel tunnel)
{
    struct follower *f = self;
    f->openings--;
    if (f->is_stopping) {
        http_tunnel_close(tunnel);
        follower_free_when_done(f);
        return;
    }
    struct tunnel_task *task = mem_zalloc(sizeof *task);
    *task = (struct tunnel_task){ .task.run = on_tunnel_task, .link = f->link, .tunnel = tunnel, .instance = f->instance,
                                  .state_dir = f->entry->host->state_dir };
    data_thread_post(f->instance->thread, &task->task);
}
static struct follower *follower_new(struct entry *entry)
{
    struct follower *f = mem_zalloc(sizeof *f);
    *f = (struct follower){ .entry = entry, .instance = entry->next, .link = follower_link_new(entry->next) };
    f->instance->thread = entry->host->threads[entry->thread_index];
    f->instance->control = entry->host->mailbox;
    entry->tasks++;
    entry->host->jobs++;
    return f;
}
int host_follow(struct host *host, const char *pipeline_id, uint64_t epoch, struct http_request *request)
{
    struct entry *entry = host_entry(host, pipeline_id);
    if (entry == NULL || entry->epoch != epoch || !entry->is_standby) return ERR_NOT_FOUND;
    if (host->is_closing || !entry->is_held || entry->next == NULL || entry->state != RUN_PREPARED) return ERR_BUSY;
    if (entry->follower == NULL) entry->follower = follower_new(entry);
    entry->follower->openings++;
    http_tunnel_open(request, on_tunnel, entry->follower);
    return 0;
}
