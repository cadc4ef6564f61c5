/* Handles the reports of runners, and decides when a channel may reconnect (docs/internals/broker-sessions.md).
 *
 * After a connection ends, the pipeline waits until a coordinator confirms its epoch. If no coordinator with a Raft
 * leader is available, the pipeline reconnects only if a broker outage explains the disconnect. If the broker stayed
 * reachable, another worker may now own the pipeline, and reconnecting would take over that worker's session. */
#include <inttypes.h>

#include "common/base/log.h"
#include "common/base/mem.h"
#include "worker/host/host_internal.h"

/* ---- Reconnecting ---- */
static void slot_allow_reconnect(struct pipeline_slot *slot)
{
    for (uint32_t i = 0; i < slot->runner->channels_count; i++) slot->runner->channels[i]->status.is_waiting = false;
    runner_post(slot->runner, runner_allow_reconnect);
}
/* Reconnects unless a coordinator must confirm the epoch or a session may have been taken over. Without a coordinator,
 * the broker must first be reachable for a while. After a network partition, this gives the worker time to reach the
 * coordinators again. */
static void slot_try_reconnect(struct pipeline_slot *slot)
{
    const struct host *host = slot->host;
    bool is_waiting = false, is_unreachable = false;
    for (uint32_t i = 0; i < slot->runner->channels_count; i++) {
        const struct channel *channel = slot->runner->channels[i];
        if (!channel->status.is_waiting) continue;
        if (host->link == HOST_LINK_UP || channel_may_be_taken_over(host, channel)) return;
        is_waiting = true;
        is_unreachable |= channel->status.broker_status == REPORT_UNREACHABLE;
    }
    if (is_unreachable)
        runner_post(slot->runner, runner_await_brokers);
    else if (is_waiting)
        slot_allow_reconnect(slot);
}
static bool slot_is_live(const struct pipeline_slot *slot)
{
    return slot->runner != NULL && !slot->is_runner_closing;
}
void host_confirm(struct host *host, const char *pipeline_id, uint64_t epoch)
{
    struct pipeline_slot *slot = host_slot(host, pipeline_id);
    if (slot == NULL || slot_is_stopped(slot) || slot->epoch != epoch) return;
    if (slot->phase == SLOT_PAUSED) {
        slot_resume(slot);
        return;
    }
    if (!slot_is_live(slot)) return;
    bool is_waiting = false;
    for (uint32_t i = 0; i < slot->runner->channels_count; i++)
        is_waiting |= slot->runner->channels[i]->status.is_waiting;
    if (!is_waiting) return;
    slot->needs_confirm = false;
    slot_allow_reconnect(slot);
}
struct link_task { /* Defers reports, because on_state must not run inside host_set_link. */
    struct thread_task task;
    struct host *host;
};
static void on_link_task(struct thread_task *task)
{
    struct link_task *link_task = container_of(task, struct link_task, task);
    MAP_EACH (at, &link_task->host->slots) slot_refresh_state(at->value);
    free(link_task);
}
void host_set_link(struct host *host, enum host_link link)
{
    if (host->link == link || host->is_closing) return;
    host->link = link;
    MAP_EACH (at, &host->slots) {
        struct pipeline_slot *slot = at->value;
        if (link != HOST_LINK_UP) slot->needs_confirm = false;
        if (slot_is_live(slot)) slot_try_reconnect(slot);
    }
    struct link_task *task = mem_zalloc(sizeof *task);
    task->task.run = on_link_task;
    task->host = host;
    mailbox_post(host->mailbox, &task->task.item);
}

/* ---- Reports from data threads ---- */
/* Errors are not warnings, because a coordinator warns once for all affected pipelines. */
static void log_channel(const struct runner_report *report, const char *error)
{
    log_event_at(error == NULL ? LOG_DEBUG : LOG_INFO, EVENT_CONNECTOR_STATE,
                 "pipeline=%s connector=%s connected=%s error=%s", log_quote(report->runner->label),
                 report->channel->name, error == NULL ? "true" : "false", log_quote(error));
}
static void on_channel_report(struct pipeline_slot *slot, struct runner_report *report)
{
    struct channel *channel = report->channel;
    const char *error = report->kind == REPORT_READY ? NULL : text_builder_cstr(&report->text);
    if (!is_same_text(channel->status.last_error, error)) log_channel(report, error);
    channel->status.is_connected = report->kind == REPORT_READY;
    mem_replace(&channel->status.last_error, error);
    if (slot->runner != report->runner || slot->is_runner_closing) return;
    if (report->kind == REPORT_CATCHING_UP) channel->status.is_worker_independent = true;
    if (report->kind == REPORT_DOWN) {
        channel->status.end = report->end;
        channel->status.is_worker_independent = report->is_worker_independent;
        if (connection_end_was_up(report->end)) {
            channel->status.is_waiting = true;
            channel->status.broker_status = report->end == CONNECTION_TAKEN_OVER ? REPORT_TAKEN_OVER
                                            : report->end == CONNECTION_LOST     ? REPORT_UNREACHABLE
                                                                                 : REPORT_DOWN;
        }
        slot_try_reconnect(slot);
    }
    /* The claim of a first deployment may have been waiting for this database. */
    slot->needs_report |= slot->claim == RUN_CLAIM_READY && slot->origin.epoch == 0 && channel->status.is_connected;
    slot_refresh_state(slot);
}
static void on_broker_status(struct pipeline_slot *slot, const struct runner_report *report)
{
    struct channel *channel = report->channel;
    if (slot->runner != report->runner || slot->is_runner_closing) return;
    channel->status.broker_status = report->kind;
    slot_try_reconnect(slot);
    slot_refresh_state(slot);
}
/* Reports a slow attempt, unless the channel already has a more informative error. */
static void on_channel_slow(struct pipeline_slot *slot, struct runner_report *report)
{
    struct channel *channel = report->channel;
    if (channel->status.last_error != NULL || channel->status.is_connected || slot->runner != report->runner ||
        slot->is_runner_closing)
        return;
    mem_replace(&channel->status.last_error, text_builder_cstr(&report->text));
    log_channel(report, channel->status.last_error);
    slot_refresh_state(slot);
}
static void on_drained(struct pipeline_slot *slot, const struct runner *runner)
{
    /* The successor that is being built will inherit the session. */
    bool has_successor = runner->epoch != slot->epoch;
    if (slot->runner == runner && !has_successor && !slot->is_runner_closing && !slot_is_stopped(slot))
        slot_drained(slot);
}
static void on_has_state(struct pipeline_slot *slot, const struct runner *runner)
{
    if (slot->runner != runner || runner->epoch != slot->epoch) return;
    slot->has_state = slot->needs_report = true;
    slot_refresh_state(slot);
}
static bool is_current(const struct pipeline_slot *slot, const struct runner *runner)
{
    return slot->runner == runner && runner->epoch == slot->epoch && !slot->is_runner_closing;
}
static void on_input_waiting(struct pipeline_slot *slot, const struct runner *runner)
{
    if (!is_current(slot, runner) || slot->state == RUN_RUNNING) return;
    slot->claim = RUN_CLAIM_READY;
    slot->needs_report = true;
    slot_refresh_state(slot);
}
static void on_pause_changed(struct pipeline_slot *slot, const struct runner_report *report)
{
    report->runner->status.is_paused = report->kind == REPORT_PAUSED;
    slot->needs_report = true;
    slot_refresh_state(slot);
}
static void on_volatile_inputs(struct pipeline_slot *slot)
{
    slot->has_volatile_inputs = slot->needs_report = true;
    slot_refresh_state(slot);
}
static void on_alarms_removed(struct pipeline_slot *slot, struct runner *runner)
{
    runner->status.has_removed_alarms = slot->needs_report = true;
    slot_refresh_state(slot);
}
static void on_retired_finished(struct pipeline_slot *slot, const struct runner_report *report)
{
    report->channel->status.is_finished = true;
    slot->needs_report = true;
    slot_refresh_state(slot);
}
static void on_backlogs(struct runner_report *report)
{
    backlog_list_free(&report->runner->status.backlogs);
    report->runner->status.backlogs = report->backlogs;
}
static void on_converted(struct pipeline_slot *slot, struct runner_report *report)
{
    bool was_converting = report->runner->status.is_converting;
    report->runner->status.is_converting = false;
    if (report->text.length > 0) slot_record_loss(slot, report->runner, text_builder_cstr(&report->text));
    if (was_converting) slot_refresh_state(slot);
}
static void on_closed(struct pipeline_slot *slot, struct runner *runner)
{
    if (!runner->status.is_replaced) {
        slot_save_state(slot);
        return;
    }
    runner_free(runner);
    slot->tasks--;
    slot->host->runners--;
    host_finish_if_closed(slot->host);
}
void host_on_report(struct thread_task *task)
{
    struct runner_report *report = container_of(task, struct runner_report, task);
    struct pipeline_slot *slot = report->runner->status.owner;
    switch (report->kind) {
    case REPORT_READY:
    case REPORT_CATCHING_UP:
    case REPORT_DOWN: on_channel_report(slot, report); break;
    case REPORT_TAKEN_OVER:
    case REPORT_UNREACHABLE:
    case REPORT_RECOVERED: on_broker_status(slot, report); break;
    case REPORT_SLOW: on_channel_slow(slot, report); break;
    case REPORT_DRAINED: on_drained(slot, report->runner); break;
    case REPORT_RETIRED_FINISHED: on_retired_finished(slot, report); break;
    case REPORT_TRACED_DELIVERY:
    case REPORT_TRACED: slot_on_traced(slot, report); break;
    case REPORT_HAS_STATE: on_has_state(slot, report->runner); break;
    case REPORT_VOLATILE_INPUTS: on_volatile_inputs(slot); break;
    case REPORT_LOAD_MARK:
        slot->needs_report = true;
        slot_refresh_state(slot);
        break;
    case REPORT_ALARMS_REMOVED: on_alarms_removed(slot, report->runner); break;
    case REPORT_STANDBY_IN_SYNC:
    case REPORT_STANDBY_LOST: slot_on_standby(slot, report); break;
    case REPORT_INPUT_WAITING: on_input_waiting(slot, report->runner); break;
    case REPORT_PAUSED:
    case REPORT_RESUMED: on_pause_changed(slot, report); break;
    case REPORT_CONDITION:
    case REPORT_CONDITION_CLEARED: host_on_condition(slot->host, report); break;
    case REPORT_FIELD_HISTORY: host_on_field_history(slot->host, report); break;
    case REPORT_BACKLOGS: on_backlogs(report); break;
    case REPORT_CONVERTING: report->runner->status.is_converting = true; break;
    case REPORT_STALLED:
    case REPORT_UNSTALLED:
        slot->needs_report |= report->kind == REPORT_UNSTALLED;
        report->runner->status.is_stalled = report->kind == REPORT_STALLED;
        slot_refresh_state(slot);
        break;
    case REPORT_CONVERTED: on_converted(slot, report); break;
    case REPORT_REPLACED: slot_on_replaced(slot); break;
    case REPORT_CLOSED: on_closed(slot, report->runner); break;
    }
    text_builder_free(&report->text);
    free(report);
}
