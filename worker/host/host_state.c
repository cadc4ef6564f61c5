/* Derives a pipeline's run state from the reports of its channels, and decides when a channel may reconnect
 * (docs/adr/0005).
 *
 * After a connection ends, the pipeline waits until a coordinator confirms its epoch. If no coordinator with a Raft
 * leader is available, the pipeline reconnects only if a broker outage explains the disconnect. If the broker stayed
 * reachable, another worker may now own the pipeline, and reconnecting would take over that worker's session. */
#include <inttypes.h>

#include "common/base/log.h"
#include "common/base/mem.h"
#include "worker/host/host_internal.h"

static bool is_same_text(const char *a, const char *b)
{
    return a == b || (a != NULL && b != NULL && strcmp(a, b) == 0);
}
/* Also covers an instance that has just closed, because its last losses would otherwise go unreported. */
static uint64_t entry_sessions_lost(const struct entry *entry)
{
    const struct instance *instance = entry->instance != NULL ? entry->instance : entry->before;
    return instance == NULL || instance->epoch != entry->epoch ? 0 : instance_sessions_lost(instance);
}
static bool can_remember(const struct entry *entry)
{
    const struct instance *instance = entry->instance;
    return instance != NULL && instance->epoch == entry->epoch && pipeline_can_remember(instance->pipeline);
}
static void log_state(const struct entry *entry)
{
    log_event_at(entry->state == RUN_FAILED ? LOG_ERROR : LOG_INFO, EVENT_PIPELINE_STATE, "pipeline=%s%s%s id=%s epoch=%" PRIu64 " state=%s error=%s",
                 entry->group, entry->group[0] == '\0' ? "" : "/", entry->name, entry->pipeline_id, entry->epoch, run_state_name(entry->state),
                 log_quote(entry->error));
}
void entry_set_state(struct entry *entry, enum run_state state, const char *error, const char *connector, bool needs_confirm)
{
    struct host *host = entry->host;
    bool is_asking = needs_confirm && !entry->needs_confirm, is_former_running = entry->reaching != NULL && entry->instance != NULL;
    uint64_t sessions_lost = entry_sessions_lost(entry);
    entry->needs_confirm = needs_confirm;
    bool is_said = entry->state == state && is_same_text(entry->error, error);
    bool is_known = is_said && entry->sessions_lost == sessions_lost && entry->is_former_running == is_former_running;
    if (is_known && !is_asking && !entry->has_news) return;
    entry->has_news = false;
    entry->state = state;
    entry->sessions_lost = sessions_lost;
    entry->is_former_running = is_former_running;
    mem_replace(&entry->error, error);
    if (!is_said) log_state(entry);
    if (host->is_closing || host->events.on_state == NULL) return;
    struct run_report report = { .pipeline_id = entry->pipeline_id, .epoch = entry->epoch, .state = state, .error = entry->error, .connector = connector,
                                 .sessions_lost = sessions_lost, .can_remember = can_remember(entry), .has_state = entry->has_state,
                                 .state_lost = entry->state_lost,
                                 .is_former_running = is_former_running, .standby = entry->standby, .standby_lost = entry->standby_lost };
    host->events.on_state(host->events.self, &report, needs_confirm);
}
/* True if another worker may have taken the channel's session and no coordinator is available to confirm ownership. */
static bool lane_yields(const struct host *host, const struct lane *lane)
{
    return lane->is_waiting && host->link == HOST_LINK_DOWN && lane->seen != REPORT_AWAY && lane->seen != REPORT_BACK;
}
static enum run_state lane_state(const struct lane *lane)
{
    if (lane->is_connected) return RUN_RUNNING;
    if (lane->last_error == NULL) return RUN_STARTING;
    if (lane->end == CONNECTION_REFUSED) return RUN_FAILED;
    if (lane->end == CONNECTION_TAKEN_OVER && lane->is_waiting) return RUN_FENCED;
    return RUN_STARTING;
}
/* Returns the channel's error message, which is borrowed from the channel or from `scratch`. */
static const char *lane_error(const struct host *host, const struct lane *lane, struct text_builder *room)
{
    if (!lane_yields(host, lane) || lane->seen != REPORT_TAKEN) return lane->last_error;
    text_builder_clear(room);
    text_append_format(room, "%s; another worker may own the pipeline, so it waits for a coordinator with a leader", lane->last_error);
    return text_builder_cstr(room);
}
/* The worst channel determines the run state, in the order fenced, failed, starting, running. A retired channel counts
 * only until it has unsubscribed or failed. */
void entry_refresh_state(struct entry *entry)
{
    static const int ranks[] = { [RUN_RUNNING] = 0, [RUN_STARTING] = 1, [RUN_FAILED] = 2, [RUN_FENCED] = 3 };
    const struct instance *instance = entry->instance;
    enum run_state state = RUN_RUNNING;
    const char *error = NULL, *connector = NULL;
    bool is_waiting = false;
    OWNED(text_builder) why = { 0 };
    if (entry->reaching != NULL) {
        entry_say_waiting(entry);
        return;
    }
    if (instance == NULL || entry->is_instance_closing || entry->is_stopped || instance->epoch != entry->epoch) return;
    if (instance->is_stale) {
        entry_set_state(entry, RUN_STALE, NULL, NULL, false);
        return;
    }
    for (uint32_t i = 0; i < instance->lanes_count; i++) {
        const struct lane *lane = &instance->lanes[i];
        enum run_state of_lane = lane_state(lane);
        is_waiting |= lane->is_waiting;
        if (ranks[of_lane] <= ranks[state] || (lane->is_former && lane->last_error != NULL)) continue;
        state = of_lane;
        error = lane_error(entry->host, lane, &why);
        connector = lane->last_error == NULL || lane->is_same_anywhere ? NULL : lane->name;
    }
    entry_set_state(entry, state, error, connector, is_waiting && entry->host->link == HOST_LINK_UP);
}

/* ---- Reconnecting ---- */
static void entry_allow(struct entry *entry)
{
    for (uint32_t i = 0; i < entry->instance->lanes_count; i++) entry->instance->lanes[i].is_waiting = false;
    instance_post(entry->instance, instance_allow);
}
/* Reconnects unless a coordinator must confirm the epoch or a session may have been taken over. Without a coordinator,
 * the broker must first be reachable for a while. After a network partition, this gives the worker time to reach the
 * coordinators again. */
static void entry_return(struct entry *entry)
{
    const struct host *host = entry->host;
    bool is_waiting = false, is_away = false;
    for (uint32_t i = 0; i < entry->instance->lanes_count; i++) {
        const struct lane *lane = &entry->instance->lanes[i];
        if (!lane->is_waiting) continue;
        if (host->link == HOST_LINK_UP || lane_yields(host, lane)) return;
        is_waiting = true;
        is_away |= host->link == HOST_LINK_DOWN && lane->seen == REPORT_AWAY;
    }
    if (is_away) instance_post(entry->instance, instance_return);
    else if (is_waiting) entry_allow(entry);
}
static bool entry_is_live(const struct entry *entry)
{
    return entry->instance != NULL && !entry->is_instance_closing;
}
void host_confirm(struct host *host, const char *pipeline_id, uint64_t epoch)
{
    struct entry *entry = host_entry(host, pipeline_id);
    if (entry == NULL || entry->is_stopped || entry->epoch != epoch) return;
    if (entry->is_held) {
        entry_release(entry);
        return;
    }
    if (!entry_is_live(entry)) return;
    bool is_waiting = false;
    for (uint32_t i = 0; i < entry->instance->lanes_count; i++) is_waiting |= entry->instance->lanes[i].is_waiting;
    if (!is_waiting) return;
    entry->needs_confirm = false;
    entry_allow(entry);
}
struct link_task { /* Defers reports, because on_state must not run inside host_set_link. */
    struct thread_task task;
    struct host *host;
};
static void on_link_task(struct thread_task *task)
{
    struct link_task *link_task = container_of(task, struct link_task, task);
    MAP_EACH(at, &link_task->host->entries) entry_refresh_state(at->value);
    free(link_task);
}
void host_set_link(struct host *host, enum host_link link)
{
    if (host->link == link || host->is_closing) return;
    host->link = link;
    MAP_EACH(at, &host->entries) {
        struct entry *entry = at->value;
        if (link != HOST_LINK_UP) entry->needs_confirm = false;
        if (entry_is_live(entry)) entry_return(entry);
    }
    struct link_task *task = mem_zalloc(sizeof *task);
    task->task.run = on_link_task;
    task->host = host;
    mailbox_post(host->mailbox, &task->task.item);
}

/* ---- Reports from data threads ---- */
/* Errors are warnings only in local runs. In a cluster, a coordinator warns once for all affected pipelines. */
static void log_lane(const struct host *host, const struct lane *lane, const char *error)
{
    log_event_at(error == NULL ? LOG_DEBUG : host->is_local ? LOG_WARN : LOG_INFO, EVENT_CONNECTOR_STATE,
                 "pipeline=%s connector=%s connected=%s error=%s", log_quote(lane->instance->label), lane->name,
                 error == NULL ? "true" : "false", log_quote(error));
}
static void on_lane_report(struct entry *entry, struct instance_report *report)
{
    struct lane *lane = &report->instance->lanes[report->lane];
    const char *error = report->kind == REPORT_READY ? NULL : text_builder_cstr(&report->text);
    if (!is_same_text(lane->last_error, error)) log_lane(entry->host, lane, error);
    lane->is_connected = report->kind == REPORT_READY;
    mem_replace(&lane->last_error, error);
    if (entry->instance != report->instance || entry->is_instance_closing) return;
    if (report->kind == REPORT_DOWN) {
        lane->end = report->end;
        lane->is_same_anywhere = report->is_same_anywhere;
        if (connection_end_was_up(report->end)) {
            lane->is_waiting = true;
            lane->seen = report->end == CONNECTION_TAKEN_OVER ? REPORT_TAKEN : report->end == CONNECTION_LOST ? REPORT_AWAY : REPORT_DOWN;
        }
        entry_return(entry);
    }
    entry_refresh_state(entry);
}
static void on_broker_seen(struct entry *entry, const struct instance_report *report)
{
    struct lane *lane = &report->instance->lanes[report->lane];
    if (entry->instance != report->instance || entry->is_instance_closing) return;
    lane->seen = report->kind;
    entry_return(entry);
    entry_refresh_state(entry);
}
/* Reports a slow attempt, unless the channel already has a more informative error. */
static void on_lane_slow(struct entry *entry, struct instance_report *report)
{
    struct lane *lane = &report->instance->lanes[report->lane];
    if (lane->last_error != NULL || lane->is_connected || entry->instance != report->instance || entry->is_instance_closing) return;
    mem_replace(&lane->last_error, text_builder_cstr(&report->text));
    log_lane(entry->host, lane, lane->last_error);
    entry_refresh_state(entry);
}
static void on_drained(struct entry *entry, const struct instance *instance)
{
    /* The successor that is being built will inherit the session. */
    bool has_successor = instance->epoch != entry->epoch;
    if (entry->instance == instance && !has_successor && !entry->is_instance_closing && !entry->is_stopped) entry_drained(entry);
}
static void on_remembers(struct entry *entry, const struct instance *instance)
{
    if (entry->instance != instance || instance->epoch != entry->epoch) return;
    entry->has_state = entry->has_news = true;
    entry_refresh_state(entry);
}
static void on_stale(struct entry *entry, struct instance *instance)
{
    instance->is_stale = true;
    entry_refresh_state(entry);
}
void host_on_report(struct thread_task *task)
{
    struct instance_report *report = container_of(task, struct instance_report, task);
    struct entry *entry = report->instance->owner;
    switch (report->kind) {
    case REPORT_READY:
    case REPORT_DOWN: on_lane_report(entry, report); break;
    case REPORT_TAKEN:
    case REPORT_AWAY:
    case REPORT_BACK: on_broker_seen(entry, report); break;
    case REPORT_SLOW: on_lane_slow(entry, report); break;
    case REPORT_DRAINED: on_drained(entry, report->instance); break;
    case REPORT_OUTPUT: entry_on_output(entry, report); break;
    case REPORT_TRACED: entry_on_traced(entry, report); break;
    case REPORT_REMEMBERS: on_remembers(entry, report->instance); break;
    case REPORT_STANDBY:
    case REPORT_STANDBY_LOST:
    case REPORT_STANDBY_MISSED: entry_on_standby(entry, report); break;
    case REPORT_STALE: on_stale(entry, report->instance); break;
    case REPORT_CLOSED: entry_keep_state(entry); break;
    }
    text_builder_free(&report->text);
    free(report);
}
