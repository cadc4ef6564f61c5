/* Standbys, on the control loop (docs/adr/0013). Of what runs here: which worker follows it, as the coordinators say, and what its data thread says
 * of that. Of what may come to run here: the tunnel by which it is told the inputs. The engine that takes them is on its data thread already, so
 * taking over is opening it. */
#include <inttypes.h>

#include "common/base/log.h"
#include "common/base/mem.h"
#include "worker/host/follower.h"
#include "worker/host/follower_link.h"
#include "worker/host/host_internal.h"
#include "worker/host/journal.h"
#include "worker/host/standby.h"

/* ---- who follows what runs here ------------------------------------------------------------------------------------------- */
struct standby_task {
    struct thread_task task;
    struct instance *instance;
    struct standby_order order;
    char *url;                           /* of that */
};
static void on_standby_task(struct thread_task *task)
{
    struct standby_task *told = container_of(task, struct standby_task, task);
    instance_set_standby(told->instance, &told->order);
    free(told->url);
    free(told);
}
/* What an update is to replace goes on alone, unless its standby has stayed. Or another worker has run it since. */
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
/* One of an earlier epoch has stayed with what ran before this update: all that is known of it still holds. */
void entry_take_standby(struct entry *entry, const struct run_standby *standby)
{
    if (standby->epoch != 0 && standby->epoch < entry->epoch) entry->former_standby = standby->epoch;
    else note_standby(entry, standby);
}
/* It could be given the pipeline behind the back of the update. */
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
    if (standby->epoch != 0 && standby->epoch == entry->standby_lost) return;      /* the pipeline went on without it, and they have not noted that yet */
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

/* ---- what is followed here ------------------------------------------------------------------------------------------------- */
/* `next` is lent to its data thread, from the first tunnel until it is back. */
struct follower {
    struct thread_task stop;             /* there, then back */
    struct entry *entry;
    struct instance *instance;
    struct follower_link *link;
    uint32_t openings;                   /* tunnels on their way out of the control loop */
    bool is_stopping, is_back;
    bool was_released;                   /* when it was stopped: for the data thread */
    bool is_dropped;                     /* the instance is not wanted any more; else it takes over */
};
struct tunnel_task {
    struct thread_task task;
    struct follower_link *link;
    struct http_tunnel tunnel;
    const struct instance *instance;
    const char *state_dir;               /* of the worker; NULL: it has none */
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
        instance_post(f->instance, instance_free);       /* its journal is of that thread */
        if (entry->is_stopped) entry_retire_journal(entry);      /* it may have begun one since the stop */
    } else {
        const char *lack = following_lack(f->instance);
        entry->follower = NULL;
        f->instance->is_state_settled = true;
        if (lack != NULL) entry_say_state_lost(entry, lack);
        entry_go_on(entry);
    }
    follower_free_when_done(f);
}
static void on_link_closed(void *arg)                    /* data thread */
{
    struct follower *f = arg;
    f->stop.run = on_back;
    mailbox_post(f->instance->control, &f->stop.item);
}
static void on_stop(struct thread_task *task)            /* data thread */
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

static void on_tunnel_task(struct thread_task *task)     /* data thread */
{
    struct tunnel_task *given = container_of(task, struct tunnel_task, task);
    /* It writes no journal in the place of that of the standby before it, which has had its last turn on this thread. */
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
