/* Derives a pipeline's run state from the status of its channels, and reports changes. */
#include <inttypes.h>

#include "common/base/log.h"
#include "common/base/mem.h"
#include "common/catalog/session_list.h"
#include "worker/host/host_internal.h"

/* Also covers a runner that has just closed, because its last losses would otherwise go unreported. */
static uint64_t slot_sessions_lost(const struct pipeline_slot *slot)
{
    const struct runner *runner = slot->runner != NULL ? slot->runner : slot->previous;
    return runner == NULL || runner->epoch != slot->epoch ? 0 : runner_sessions_lost(runner);
}
static bool has_current_runner(const struct pipeline_slot *slot)
{
    return slot->runner != NULL && slot->runner->epoch == slot->epoch;
}
static bool has_feed(const struct pipeline_slot *slot)
{
    if (slot_is_serving(slot)) return slot->next != NULL && slot->next->has_feed;
    return has_current_runner(slot) && slot->runner->has_feed;
}
bool slot_is_sink_down(const struct pipeline_slot *slot)
{
    return slot->state == RUN_STARTING && has_current_runner(slot) && slot->runner->status.is_sink_down;
}
/* A new pipeline is stored without a check. It takes no input until each database has accepted its tables or proved
 * unreachable, because a corrected program could not store rows that were queued for a mistyped table. */
static bool awaits_tables(const struct pipeline_slot *slot)
{
    if (slot->origin.epoch != 0 || !has_current_runner(slot)) return false;
    for (uint32_t i = 0; i < slot->runner->channels_count; i++) {
        const struct channel *channel = slot->runner->channels[i];
        bool is_unreachable = channel->status.last_error != NULL && channel->status.end == CONNECTION_UNREACHABLE;
        if (channel->targets.tables_count > 0 && !channel->is_retired && !channel->status.is_connected &&
            !is_unreachable)
            return true;
    }
    return false;
}
static enum run_claim reported_claim(const struct pipeline_slot *slot)
{
    if (has_current_runner(slot) && slot->runner->status.is_stalled) return RUN_CLAIM_UNSTORED;
    if (slot_is_sink_down(slot)) return RUN_CLAIM_PROCESSING;
    return slot->claim == RUN_CLAIM_READY && awaits_tables(slot) ? RUN_CLAIM_NONE : slot->claim;
}
/* The result is borrowed from a runner or from `scratch`. */
static const char *session_record(const struct pipeline_slot *slot, struct text_builder *scratch)
{
    if (slot->next != NULL && slot->record == RECORD_REPORTED) return slot->next->sessions;
    if (!has_current_runner(slot)) return NULL;
    uint64_t mark = 0;
    for (uint32_t i = 0; i < slot->runner->channels_count; i++) mark |= slot->runner->channels[i]->shared.load_mark;
    return session_record_with_load_mark(slot->runner->sessions, mark, scratch);
}
static bool has_retired_sessions(const struct runner *runner)
{
    for (uint32_t i = 0; runner != NULL && i < runner->channels_count; i++)
        if (runner->channels[i]->is_retired && !runner->channels[i]->status.is_finished) return true;
    return false;
}
static void log_state(const struct pipeline_slot *slot)
{
    OWNED(text_builder) label = {0}, fields = {0};
    text_append_format(&label, "%s%s%.*s", slot->group, slot->group[0] == '\0' ? "" : "/",
                       TEXT_ARGS(run_shown_name(slot->name)));
    if (slot->state == RUN_RUNNING) log_once_reset(EVENT_PIPELINE_FAILED, text_builder_cstr(&label));
    text_append_format(&fields, "pipeline=%s id=%s epoch=%" PRIu64 " state=%s error=%s",
                       log_quote(text_builder_cstr(&label)), slot->pipeline_id, slot->epoch,
                       run_state_name(slot->state), log_quote(slot->error));
    if (slot->state == RUN_FAILED)
        log_once(EVENT_PIPELINE_FAILED, "%s", fields.data);
    else /* The members of a carrier log their own states. */
        log_event_at(slot->members != NULL ? LOG_DEBUG : LOG_INFO, EVENT_PIPELINE_STATE, "%s", fields.data);
}
void slot_set_state(struct pipeline_slot *slot, enum run_state state, const char *error, const char *connector,
                    bool needs_confirm)
{
    struct host *host = slot->host;
    bool is_new_request = needs_confirm && !slot->needs_confirm;
    uint64_t sessions_lost = slot_sessions_lost(slot);
    slot->needs_confirm = needs_confirm;
    bool is_logged = slot->state == state && is_same_text(slot->error, error);
    bool is_reported = is_logged && slot->sessions_lost == sessions_lost;
    if (is_reported && !is_new_request && !slot->needs_report) return;
    slot->needs_report = false;
    slot->state = state;
    slot->sessions_lost = sessions_lost;
    mem_replace(&slot->error, error);
    if (!is_logged) log_state(slot);
    if (host->is_closing || host->events.on_state == NULL) return;
    uint64_t standby = slot->previous_standby == 0 || slot->keeps_previous_standby ? slot->standby : 0;
    OWNED(text_builder) brokers = {0}, record = {0};
    if (has_current_runner(slot)) runner_list_brokers(slot->runner, &brokers);
    struct run_report report = {.pipeline_id = slot->pipeline_id,
                                .epoch = slot->epoch,
                                .state = state,
                                .error = slot->error,
                                .connector = connector,
                                .sessions = session_record(slot, &record),
                                .sessions_lost = sessions_lost,
                                .brokers = brokers.data,
                                .has_feed = has_feed(slot) || slot->claim == RUN_CLAIM_READY,
                                .claim = reported_claim(slot),
                                .has_state = slot->has_state,
                                .declares_state = slot->declares_state,
                                .state_lost = slot->state_lost,
                                .is_paused = slot->runner != NULL && slot->runner->status.is_paused,
                                .has_retired_sessions = has_retired_sessions(slot->runner),
                                .has_volatile_inputs = slot->has_volatile_inputs,
                                .has_removed_alarms =
                                    has_current_runner(slot) && slot->runner->status.has_removed_alarms,
                                .standby = slot->target.is_in_sync ? slot->target.epoch : standby,
                                .standby_lost = slot->target.is_lost ? slot->target.epoch : slot->standby_lost};
    host->events.on_state(host->events.self, &report, needs_confirm);
}
/* True if another worker may have taken the channel's session and no coordinator is available to confirm ownership. */
bool channel_may_be_taken_over(const struct host *host, const struct channel *channel)
{
    return channel->status.is_waiting && host->link == HOST_LINK_DOWN &&
           channel->status.broker_status != REPORT_UNREACHABLE && channel->status.broker_status != REPORT_RECOVERED;
}
static enum run_state channel_state(const struct host *host, const struct channel *channel)
{
    if (channel->status.is_connected) return RUN_RUNNING;
    if (channel->status.last_error == NULL) return RUN_STARTING;
    /* The coordinators restart a failed pipeline on another worker. */
    if (channel->status.end == CONNECTION_REFUSED && !channel->status.is_worker_independent) return RUN_FAILED;
    /* A restart would discard the reconnect backoff, so a reachable coordinator is asked to confirm ownership. */
    bool can_confirm = host->link == HOST_LINK_UP && channel->class->log == NULL;
    if (channel->status.end == CONNECTION_TAKEN_OVER && channel->status.is_waiting && !can_confirm) return RUN_FENCED;
    return RUN_STARTING;
}
/* Returns the channel's error message, which is borrowed from the channel or from `scratch`. */
static const char *channel_error(const struct host *host, const struct channel *channel, struct text_builder *scratch)
{
    if (!channel_may_be_taken_over(host, channel) || channel->status.broker_status != REPORT_TAKEN_OVER)
        return channel->status.last_error;
    text_builder_clear(scratch);
    text_append_format(scratch, "%s; another worker may own the pipeline, so it waits for a coordinator with a leader",
                       channel->status.last_error);
    return text_builder_cstr(scratch);
}
static bool are_sources_connected(const struct runner *runner)
{
    for (uint32_t i = 0; i < runner->channels_count; i++) {
        const struct channel *channel = runner->channels[i];
        if (channel->has_inputs && !channel->is_retired && !channel->status.is_connected) return false;
    }
    return true;
}
/* The worst channel determines the run state, in the order fenced, failed, starting, running. A retired channel counts
 * only until it has unsubscribed or failed. */
void slot_refresh_state(struct pipeline_slot *slot)
{
    static const int ranks[] = {[RUN_RUNNING] = 0, [RUN_STARTING] = 1, [RUN_FAILED] = 2, [RUN_FENCED] = 3};
    const struct runner *runner = slot->runner;
    enum run_state state = RUN_RUNNING;
    const char *error = NULL, *connector = NULL;
    bool is_waiting = false;
    OWNED(text_builder) why = {0};
    if (slot->preflight != NULL) {
        slot_report_waiting(slot);
        return;
    }
    if (runner == NULL || slot->is_runner_closing || slot_is_stopped(slot) || runner->epoch != slot->epoch) return;
    if (slot->restore.phase == RESTORE_DECLINED) return;
    if (runner->status.is_gated && !awaits_tables(slot)) {
        slot->runner->status.is_gated = false;
        runner_post(slot->runner, runner_open_gate);
    }
    if (runner->status.is_converting) state = RUN_STARTING;
    /* RUN_FAILED causes a failover. Without an in-sync standby, the only complete copy must stay on this worker. */
    if (runner->status.is_stalled && slot->standby != 0) {
        state = RUN_FAILED;
        error = "the journal cannot be written";
    }
    for (uint32_t i = 0; i < runner->channels_count; i++) {
        const struct channel *channel = runner->channels[i];
        enum run_state candidate = channel_state(slot->host, channel);
        is_waiting |= channel->status.is_waiting;
        /* The coordinators refuse to drop a topic during a catch-up, so another channel's error must not hide it. */
        bool is_catching_up = text_ends_with(text_of(channel->status.last_error), CONDITION_CATCHING_UP);
        bool is_worse = ranks[candidate] > ranks[state] || (candidate == state && is_catching_up);
        if (!is_worse || (channel->is_retired && channel->status.last_error != NULL)) continue;
        state = candidate;
        error = channel_error(slot->host, channel, &why);
        connector = channel->status.last_error == NULL || channel->status.is_worker_independent ? NULL : channel->name;
    }
    bool is_sink_down = state == RUN_STARTING && error != NULL && has_feed(slot) && are_sources_connected(runner) &&
                        !awaits_tables(slot);
    slot->needs_report |= is_sink_down != slot->runner->status.is_sink_down;
    slot->runner->status.is_sink_down = is_sink_down;
    slot_set_state(slot, state, error, connector, is_waiting && slot->host->link == HOST_LINK_UP);
}
