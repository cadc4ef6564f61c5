/* The lifecycle of an instance on its data thread. See enum instance_phase. */
#include <inttypes.h>

#include "common/base/clock.h"
#include "common/base/log.h"
#include "worker/replication/journal.h"
#include "worker/runtime/runtime.h"

/* How long a close waits for the standby and for sinks on other connections. Unconfirmed outputs may be duplicated. */
#define SETTLE_TIMEOUT_MS 4000u
#define SETTLE_UNREACHABLE_MS 1000u /* Replaces SETTLE_TIMEOUT_MS if a connection is down and unlikely to respond. */
/* How long an instance with a successor sends queued outputs. Its sinks then close within 2 s, which must be over
 * before the coordinators start the successor after 3.5 s. */
#define SETTLE_BACKLOG_MS 500u
#define LAST_OUTPUTS_MS 10000u /* The limit for struct last_outputs. */
#define DRAIN_POLL_MS 20u
#define DRAIN_BUSY_MS 1000u /* How long a draining member waits for a source that is never quiet. */

/* ---- Draining ---- */
static bool is_busy(const struct channel *channel)
{
    bool is_abandoned = channel->is_retired && channel->data->phase >= CHANNEL_CLOSING;
    return channel_has_queued_outputs(channel) || (!is_abandoned && channel->data->settled < channel->data->published);
}
/* Queued outputs and the results of timers have no unacknowledged input that would delay the drain. */
static bool has_busy_sink(const struct instance *instance)
{
    for (uint32_t i = 0; i < instance->channels_count; i++)
        if (is_busy(instance->channels[i])) return true;
    return false;
}
/* The successors start from the state alone, so every output must be delivered and the standby must know that. */
static void freeze(struct instance *instance)
{
    if (!instance->data->is_frozen) {
        instance_finish_injection(instance);
        instance_finish_input(instance);
        timekeeping_stop(instance);
        if (instance->is_member)
            member_change(instance->member, MEMBER_FROZEN, (struct bytes){0});
        else
            replication_stop_grouping(instance->replication);
        instance->data->is_frozen = true;
        instance_batch_end(instance);
    }
    if (!has_busy_sink(instance) && instance_is_committed(instance)) instance_report_kind(instance, REPORT_DRAINED);
}
static void continue_alarm_removal(struct instance *instance)
{
    struct instance_data *data = instance->data;
    if (data->removal == REMOVAL_NONE || instance_is_closing(instance) || instance->member->is_converting) return;
    if (data->removal == REMOVAL_REQUESTED) {
        data->removal = REMOVAL_QUEUED;
        instance_finish_injection(instance);
        member_delete(instance->member, timekeeping_peek(instance));
        instance_batch_end(instance);
    }
    if (data->removal != REMOVAL_QUEUED || has_busy_sink(instance)) return;
    data->removal = REMOVAL_DELIVERED;
    instance_report_kind(instance, REPORT_ALARMS_REMOVED);
}
static void instance_check_drained(struct instance *instance)
{
    continue_alarm_removal(instance);
    if (instance->data->phase != INSTANCE_DRAINING || instance->member->cursor.is_behind) return;
    if (instance->member->is_converting) return;
    if (instance->is_member && instance_source(instance)->data->drain != DRAIN_DONE) return;
    for (uint32_t i = 0; i < instance->channels_count; i++)
        if (instance->channels[i]->data->session.previous_filters_count > 0 &&
            instance->channels[i]->data->drain != DRAIN_DONE)
            return;
    if (instance->data->must_freeze) {
        freeze(instance);
        return;
    }
    /* Process the buffered events now. They are acknowledged and would otherwise be lost. */
    instance_finish_input(instance);
    member_change(instance->member, MEMBER_FLUSHED, (struct bytes){0});
    if (instance->program->has_alarms) member_delete(instance->member, timekeeping_peek(instance));
    instance_batch_end(instance);
    if (!has_busy_sink(instance)) instance_report_kind(instance, REPORT_DRAINED);
}
static void on_drained(void *self)
{
    struct channel *channel = self;
    if (channel->data->drain == DRAIN_DONE) return;
    channel->data->drain = DRAIN_DONE;
    channel_finish_retired(channel);
    instance_check_drained(channel->instance);
}
/* The carrier stays subscribed, so a member waits only for the messages that the broker had when the drain started. */
static void on_drain_timer(uv_timer_t *timer)
{
    struct instance *instance = timer->data;
    const struct instance *carrier = instance->feed->instance;
    struct channel *source = instance_source(carrier);
    if (instance_is_closing(instance) || instance_is_closing(carrier) || source->data->phase != CHANNEL_READY) {
        instance->data->drain_started_ms = uv_now(timer->loop);
        return;
    }
    bool keeps_up = uv_now(timer->loop) >= instance->data->drain_started_ms + DRAIN_BUSY_MS &&
                    (carrier->data->health.backlog_samples & 1) == 0;
    if (!keeps_up && instance->feed->time.quiet_ms <= instance->data->drain_started_ms) {
        listening_on_ready(source);
        return;
    }
    (void)uv_timer_stop(timer);
    on_drained(instance_source(instance));
}
void instance_drain(struct instance *instance)
{
    if (instance->data->phase != INSTANCE_RUNNING) return;
    instance_enter(instance, INSTANCE_DRAINING);
    if (instance->is_member) {
        instance->data->drain_started_ms = uv_now(&instance->thread->loop);
        (void)uv_timer_start(&instance->data->listening.timer, on_drain_timer, 0, DRAIN_POLL_MS);
        return;
    }
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        struct channel *channel = instance->channels[i];
        source_session_retire_filters(&channel->data->session);
        if (channel->data->phase == CHANNEL_READY && channel->data->session.previous_filters_count > 0)
            channel_subscribe(channel);
    }
    instance_check_drained(instance);
}
void instance_drain_and_freeze(struct instance *instance)
{
    /* A promoted standby was built before the drain, which its primary may have finished. See reshard_init. */
    for (uint32_t i = 0; i < instance->channels_count; i++)
        if (!instance->channels[i]->data->has_been_up) instance->channels[i]->data->has_session = false;
    instance->data->must_freeze = true;
    instance_drain(instance);
}

/* ---- Closing ---- */

static void instance_log_undelivered(const struct instance *instance)
{
    uint64_t dropped = instance_inputs_dropped(instance);
    if (dropped + instance->data->outputs_undelivered > 0)
        log_event(EVENT_INFLIGHT_LOST, "pipeline=%s inputs=%" PRIu64 " outputs=%" PRIu64, log_quote(instance->label),
                  dropped, instance->data->outputs_undelivered);
}

/* A stateful pipeline passes its suspended input on with the state. */
static bool has_input_to_finish(const struct instance *instance)
{
    return instance->data->suspended.channel != NULL && !instance->is_stateful &&
           instance->data->phase == INSTANCE_SETTLING && instance->handoff.how == CONNECTION_KEEP_SESSION;
}

static void on_closing_slice(uv_timer_t *timer)
{
    struct instance *instance = timer->data;
    if (!has_input_to_finish(instance)) return;
    instance_advance(instance, instance->data->suspended.now_ms);
    instance_batch_end(instance);
    (void)uv_timer_start(timer, on_closing_slice, 1, 0);
    instance_check_settled(instance);
}

/* True if a close should wait for the queue of a channel. A successor continues a backlog, but would repeat the
 * outputs that a broker has not confirmed. */
static bool awaits_queue(const struct channel *channel)
{
    const struct instance *instance = channel->instance;
    if (!instance_has_queues(instance) || !is_busy(channel)) return false;
    if (!instance->handoff.is_handed_over) return true;
    if (channel->data->phase != CHANNEL_READY) return false;
    return !instance->data->leaves_backlog ||
           (channel->class->source != NULL && channel->data->settled < channel->data->published);
}

/* An edit waits only for the connections that it closes. The standby stays, so it need not catch up otherwise. */
static bool has_settled_for_edit(const struct instance *instance)
{
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        const struct channel *channel = instance->channels[i];
        if (channel->data->phase == CHANNEL_READY && !channel->is_fed && !channel_is_continued(channel) &&
            (awaits_queue(channel) || instance_has_unacked(instance)))
            return false;
    }
    return true;
}

/* True if a close has nothing left to wait for. The standby must acknowledge the final delivery records, or it would
 * publish those outputs again. */
static bool has_settled(const struct instance *instance)
{
    if (instance->data->successor != NULL) return has_settled_for_edit(instance);
    if (has_input_to_finish(instance) || instance_has_unacked(instance)) return false;
    for (uint32_t i = 0; instance->data->channels_open > 0 && i < instance->channels_count; i++)
        if (awaits_queue(instance->channels[i])) return false;
    return instance->data->channels_open == 0 || !instance_has_waiting_acks(instance);
}

static bool is_any_channel_down(const struct instance *instance)
{
    for (uint32_t i = 0; i < instance->channels_count; i++)
        if (!instance->channels[i]->is_retired && instance->channels[i]->data->phase != CHANNEL_READY) return true;
    return false;
}

static void on_settle_timer(uv_timer_t *timer);

static void start_settling(struct instance *instance, enum instance_phase phase)
{
    uint64_t timeout_ms = is_any_channel_down(instance) ? SETTLE_UNREACHABLE_MS : SETTLE_TIMEOUT_MS;
    instance_enter(instance, phase);
    (void)uv_timer_start(&instance->data->timer, on_settle_timer, timeout_ms, 0);
}

static void on_journal_finished(void *instance)
{
    instance_report_kind(instance, REPORT_CLOSED); /* The control loop may free the instance after this line. */
}

/* A carrier closes after its members, because they need its log until then. */
static void release_member(struct instance *instance)
{
    struct feed *feed = instance->feed;
    if (instance->data->successor == NULL) {
        member_on_closed(instance->member, timekeeping_peek(instance));
        replication_flush(&feed->replication);
    }
    instance_report_kind(instance, REPORT_CLOSED);
    if (--feed->open_members == 0 && feed->instance->data->is_close_pending)
        instance_close(feed->instance, feed->instance->handoff.how);
}

void instance_release(struct instance *instance)
{
    if (--instance->data->holds > 0) return;
    if (instance->is_member)
        release_member(instance);
    else if (instance->data->successor != NULL)
        instance_report_kind(instance, REPORT_CLOSED);
    else
        journal_finish(instance->replication, on_journal_finished, instance);
}

static void on_timer_closed(uv_handle_t *handle)
{
    instance_release(handle->data);
}

static bool has_other_copy(const struct instance *instance)
{
    const struct replication *replication = instance->replication;
    return instance->handoff.is_handed_over ||
           (instance->handoff.how != CONNECTION_DELETE_SESSION &&
            (replication->journal != NULL || primary_phase(replication) >= REPLICATION_IN_SYNC));
}

static void close_timers(struct instance *instance)
{
    health_stop(instance, on_timer_closed);
    uv_close((uv_handle_t *)&instance->data->timer, on_timer_closed);
    uv_close((uv_handle_t *)&instance->data->listening.timer, on_timer_closed);
    uv_close((uv_handle_t *)&instance->data->due, on_timer_closed);
    if (instance->is_carrier) feed_publish_counts(instance->feed);
    uv_close((uv_handle_t *)&instance->data->counts_timer, on_timer_closed);
    retained_stop(instance, on_timer_closed);
    tables_stop(instance, on_timer_closed);
}

/* The log's timer stays open for the next instance, so the edit calls instance_release in its place. */
static void end_for_edit(struct instance *instance)
{
    instance_enter(instance, INSTANCE_CLOSED);
    instance_log_undelivered(instance);
    instance_batch_end(instance);
    close_timers(instance);
    instance->data->on_ready_for_edit(instance);
}

/* The feed keeps the instance with its queues, until another one continues it or the member is removed. */
static void leave_feed(struct instance *instance)
{
    struct output_queues *queues = &instance->data->queues;
    deferred_forget(instance->member, NULL);
    for (uint32_t i = 0; i < queues->count; i++) queues->items[i].sent = queues->items[i].uncommitted = 0;
    if (instance->data->must_freeze && instance->handoff.how == CONNECTION_DELETE_SESSION &&
        instance->member->is_frozen)
        instance_write_state(instance, &instance->handoff.state);
    instance->data->holds--;
}

static void instance_end(struct instance *instance)
{
    if (instance->data->successor != NULL) {
        end_for_edit(instance);
        return;
    }
    instance_enter(instance, INSTANCE_CLOSED);
    if (!has_other_copy(instance)) instance->data->outputs_undelivered += instance_queued_outputs(instance);
    if (instance->is_member) {
        leave_feed(instance);
    } else {
        deferred_close(instance);
        replication_close(instance->replication, on_timer_closed, instance);
    }
    instance_log_undelivered(instance);
    instance_batch_end(instance);
    close_timers(instance);
}

static bool must_close(const struct channel *channel)
{
    return channel->data->connection != NULL && !channel_is_continued(channel);
}

/* Closes the sources before the sinks, because a closing source may still deliver inputs. */
static void instance_close_step(struct instance *instance)
{
    uint32_t closing = 0;
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        struct channel *channel = instance->channels[i];
        if (!must_close(channel) || (channel->data->session.filters_count == 0 && !channel->is_retired)) continue;
        closing++;
        channel_close(channel, instance->handoff.how);
    }
    if (closing > 0) return;
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        if (!must_close(instance->channels[i])) continue;
        closing++;
        channel_close(instance->channels[i], instance->handoff.how);
    }
    if (closing > 0) return;
    if (has_settled(instance))
        instance_end(instance);
    else
        start_settling(instance, INSTANCE_FINISHING);
}

static void on_closed(void *self)
{
    struct channel *channel = self;
    channel->data->connection = NULL;
    channel_enter(channel, CHANNEL_CLOSED);
    channel_drop_acks(channel);
    channel->instance->data->channels_open--;
    if (channel->instance->data->phase == INSTANCE_CLOSING)
        instance_close_step(channel->instance);
    else if (channel->instance->data->is_close_pending)
        instance_close(channel->instance, channel->instance->handoff.how);
}

static void on_backlog_timer(uv_timer_t *timer)
{
    struct instance *instance = timer->data;
    if (instance->data->phase != INSTANCE_SETTLING) return;
    instance->data->leaves_backlog = true;
    instance_check_settled(instance);
}

/* The next program may remove alarms, and those outputs have the engine's time. */
static void update_alarm_clock(struct instance *instance)
{
    const struct instance_data *data = instance->data;
    if (!instance->program->has_alarms || instance_is_halted(instance) || data->is_frozen || data->loads.is_active ||
        data->suspended.channel != NULL)
        return;
    uint64_t now_ms = timekeeping_read(instance);
    if (!instance_is_behind(instance)) instance_advance(instance, now_ms);
}

/* Acknowledges the suspended input, because it is logged and the next instance finishes it. */
static void start_edit(struct instance *instance)
{
    struct suspended_input *input = &instance->data->suspended;
    update_alarm_clock(instance);
    if (input->needs_ack && input->channel->data->connection != NULL)
        channel_ack_when_safe(input->channel, input->message.ack, false);
    input->needs_ack = false;
    instance->data->leaves_backlog = true;
}

/* Closes the sinks that an edit does not pass on, and returns true until they are closed. The instance keeps running
 * and queues their outputs, so that an unresponsive sink does not delay the other results. */
static bool close_replaced_sinks(struct instance *instance)
{
    bool is_closing = false;
    for (uint32_t i = 0; instance->data->successor != NULL && i < instance->channels_count; i++) {
        struct channel *channel = instance->channels[i];
        const struct source_session *session = &channel->data->session;
        bool is_source = session->filters_count + session->previous_filters_count > 0 || channel->targets.query != NULL;
        if (is_source || !must_close(channel)) continue;
        is_closing = true;
        channel_close(channel, instance->handoff.how);
    }
    return is_closing;
}

/* The alarms of a frozen instance belong to other shards. Freezing this one stops inputs from raising them again. */
static void delete_alarms(struct instance *instance)
{
    if (!instance->program->has_alarms || instance->data->is_frozen) return;
    update_alarm_clock(instance);
    member_delete(instance->member, timekeeping_peek(instance));
    instance->data->is_frozen = true;
    instance->data->last_outputs =
        (struct last_outputs){uv_now(&instance->thread->loop) + LAST_OUTPUTS_MS, instance_queued_outputs(instance)};
    instance_batch_end(instance);
}

void instance_close(struct instance *instance, enum connection_close how)
{
    if (instance_is_closing(instance)) return;
    instance->handoff.how = how;
    /* Release the deferred outputs, because no successor will publish them. */
    if (how == CONNECTION_DELETE_SESSION && !instance->is_member)
        instance_set_standby(instance, &(struct standby_config){0});
    instance->data->is_close_pending =
        close_replaced_sinks(instance) || instance->member->is_converting ||
        (instance->is_carrier && instance->data->successor == NULL && instance->feed->open_members > 0);
    if (instance->data->is_close_pending) return;
    instance_finish_injection(instance);
    if (how == CONNECTION_DELETE_SESSION) delete_alarms(instance);
    if (instance->data->successor != NULL) start_edit(instance);
    if (how == CONNECTION_KEEP_SESSION) timekeeping_stop(instance);
    if (instance->is_member)
        replication_end_group(instance->replication);
    else
        replication_stop_grouping(instance->replication);
    start_settling(instance, INSTANCE_SETTLING);
    if (has_input_to_finish(instance)) (void)uv_timer_start(&instance->data->due, on_closing_slice, 1, 0);
    if (instance->handoff.is_handed_over)
        (void)uv_timer_start(&instance->data->due, on_backlog_timer, SETTLE_BACKLOG_MS, 0);
    instance_check_settled(instance);
}

/* Continues the close after everything has settled or the timeout has expired. */
static void end_settling(struct instance *instance)
{
    (void)uv_timer_stop(&instance->data->timer);
    if (instance->data->channels_open == 0) {
        instance_end(instance);
        return;
    }
    /* An unfinished input can be left to the next instance only if the source will redeliver it. */
    if (has_input_to_finish(instance) && !instance->data->suspended.message.is_durable) instance_finish_input(instance);
    instance_enter(instance, INSTANCE_CLOSING);
    instance_close_step(instance);
}

static void on_settle_timer(uv_timer_t *timer)
{
    struct instance *instance = timer->data;
    struct last_outputs *last = &instance->data->last_outputs;
    uint64_t queued = instance_queued_outputs(instance), now_ms = uv_now(timer->loop);
    if (queued >= last->queued || now_ms >= last->until_ms) {
        end_settling(instance);
        return;
    }
    uint64_t left_ms = last->until_ms - now_ms;
    last->queued = queued;
    (void)uv_timer_start(timer, on_settle_timer, left_ms < SETTLE_TIMEOUT_MS ? left_ms : SETTLE_TIMEOUT_MS, 0);
}

void instance_check_settled(struct instance *instance)
{
    if (instance->data->is_frozen) instance_check_drained(instance);
    if (instance_is_settling(instance) && has_settled(instance)) end_settling(instance);
}

/* ---- Opening ---- */

static void on_subscribed(void *self, int result, const char *reason)
{
    struct channel *channel = self;
    if (channel->data->phase != CHANNEL_SUBSCRIBING) return;
    /* A drain may have been requested while the subscription was pending. */
    bool must_unsubscribe = channel->instance->data->phase == INSTANCE_DRAINING && channel->data->drain == DRAIN_NONE;
    if (result == 0 && must_unsubscribe)
        channel_subscribe(channel);
    else
        channel_on_subscribed(channel, result, reason);
}

static void on_settled(void *self, uint32_t failed)
{
    struct channel *channel = self;
    channel_on_settled(channel, failed);
    if (instance_queues_regained_capacity(channel->instance)) instance_resume_inputs(channel->instance);
    instance_check_drained(channel->instance);
    instance_check_settled(channel->instance);
}

static void on_capacity(void *self)
{
    const struct channel *channel = self;
    if (!instance_has_queues(channel->instance)) {
        instance_resume_inputs(channel->instance);
        return;
    }
    replication_flush(channel->instance->replication);
    instance_flush(channel->instance);
}

static const struct connection_events channel_events = {
    .on_connected = channel_on_connected,
    .on_ended = channel_on_ended,
    .on_subscribed = on_subscribed,
    .on_filter_refused = channel_on_filter_refused,
    .can_take = channel_can_take,
    .on_message = channel_on_message,
    .on_lookahead = channel_on_lookahead,
    .on_batch_end = channel_on_batch_end,
    .on_acks_confirmed = channel_on_acks_confirmed,
    .on_progress = channel_on_progress,
    .on_partitions = timekeeping_on_partitions,
    .on_settled = on_settled,
    .on_positions = channel_on_positions,
    .on_refused = channel_on_refused,
    .on_downgraded = channel_on_downgraded,
    .on_problem = health_on_problem,
    .on_capacity = on_capacity,
    .on_undelivered = channel_on_undelivered,
    .on_quiet = listening_on_quiet,
    .on_drained = on_drained,
    .on_closed = on_closed,
};

static void on_caught_up(struct instance *instance)
{
    for (uint32_t i = 0; i < instance->channels_count; i++) channel_report_if_finished(instance->channels[i]);
    instance_check_drained(instance);
}

static void open_timer(struct instance *instance, uv_timer_t *timer)
{
    (void)uv_timer_init(&instance->thread->loop, timer);
    timer->data = instance;
    instance->data->holds++;
}

static void load_tables(struct instance *instance)
{
    if (instance->member->is_converting) return;
    tables_start(instance, instance->handoff.is_state_outdated ? TABLES_LOADABLE : TABLES_UNLOADED);
}

static void start_logging(struct instance *instance)
{
    instance_start_series(instance);
    if (instance->is_member) return;
    replication_claim_state(instance->replication);
    if (instance->replication->is_journal_stalled) instance_report_kind(instance, REPORT_STALLED);
    journal_open(instance->replication);
}

static void start(struct instance *instance)
{
    struct instance_data *data = instance->data;
    instance_enter(instance, INSTANCE_RUNNING);
    open_timer(instance, &data->timer);
    open_timer(instance, &data->due);
    open_timer(instance, &data->counts_timer);
    open_timer(instance, &data->health.timer);
    open_timer(instance, &data->listening.timer);
    open_timer(instance, &data->loads.timer);
    open_timer(instance, &data->retained.timer);
    if (instance->is_member) {
        instance->feed->open_members++;
    } else {
        instance->replication->series = instance->series;
        replication_open(instance->replication);
    }
    data->holds++;
    data->is_paused = instance->handoff.is_paused;
    data->due_ms = UINT64_MAX;
    data->slice.first_step = instance_steps(instance);
    data->channel_events = &channel_events;
    data->on_caught_up = on_caught_up;
    data->on_fetched = fed_channels_update;
    load_tables(instance);
    start_logging(instance);
    health_inherit_discards(instance);
    if (instance->is_carrier) feed_set_members(instance->feed, text_of(instance->handoff.members), clock_wall_ms());
}

void instance_set_members(struct instance *carrier, struct text ids)
{
    if (instance_is_closing(carrier)) return;
    feed_set_members(carrier->feed, ids, timekeeping_peek(carrier));
    instance_batch_end(carrier);
}

/* The broker's access rules may have changed since the member's last attempt. */
static void retry_refused_filters(const struct instance *instance)
{
    const struct instance *carrier = instance->feed->instance;
    struct channel *source = instance_source(carrier);
    if (!instance_is_closing(carrier) && source->data->phase == CHANNEL_READY && fed_channel_is_refused(instance))
        channel_subscribe(source);
}

static void start_feeding(struct instance *instance)
{
    if (instance->is_member) retry_refused_filters(instance);
    retained_start(instance, !instance->handoff.has_started);
    if (!instance->is_member) return;
    instance->data->is_start_committed = !replication_is_deferring(instance->replication);
    if (!instance->data->is_start_committed) defer_start(instance_source(instance));
    fed_channels_update(instance);
}

static void open_channels(struct instance *instance)
{
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        struct channel *channel = instance->channels[i];
        if (channel->is_fed || channel->data->connection != NULL || channel->data->phase != CHANNEL_DOWN) continue;
        if (!channel->is_retired)
            channel_open(channel);
        else if (channel->is_sink && !channel_is_retired_source(channel))
            channel_open_retired_sink(channel);
    }
}

void instance_open(struct instance *instance)
{
    start(instance);
    defer_queued_outputs(instance); /* A replay or a standby may have applied records that are not synced. */
    open_channels(instance);
    timekeeping_start(instance);
    instance_batch_end(instance); /* Publish the counters of the restored state. */
    health_start(instance);
}

void instance_start_member(struct instance *instance, bool is_new)
{
    start(instance);
    open_channels(instance);
    if (is_new) timekeeping_start(instance);
    start_feeding(instance);
    instance_batch_end(instance);
    health_start(instance);
}

void instance_continue(struct instance *instance)
{
    start(instance);
    timekeeping_continue(instance);
    start_feeding(instance);
    instance_batch_end(instance);
    health_start(instance);
    for (uint32_t i = 0; i < instance->channels_count; i++)
        if (instance->channels[i]->data->connection != NULL) channel_continue(instance->channels[i]);
    instance_resume_inputs(instance);
}

void instance_connect(struct instance *instance)
{
    if (instance_is_closing(instance)) return;
    open_channels(instance);
    instance_open_retired(instance);
    instance_batch_end(instance);
}

void instance_on_converted(struct instance *instance)
{
    if (instance->data->is_close_pending) instance_close(instance, instance->handoff.how);
    if (instance_is_closing(instance)) return;
    load_tables(instance);
    (void)timekeeping_read(instance);
    instance_batch_end(instance);
    instance_resume_inputs(instance);
    instance_check_drained(instance);
}

/* ---- Discarding a queue ---- */

/* Returns how many of the oldest outputs a discard must leave. A removed sink is abandoned with all of them. */
static uint64_t outputs_in_flight(struct channel *channel)
{
    if (channel == NULL) return 0;
    const struct output_queue *queue = channel_queue(channel);
    bool is_removed =
        channel->is_retired && (!channel_is_retired_source(channel) || channel->data->phase != CHANNEL_READY);
    if (is_removed) {
        channel_close_retired(channel, CONNECTION_ABANDON);
        return 0;
    }
    return channel->class->sink->commit != NULL && queue->sent < SEND_WINDOW ? SEND_WINDOW : queue->sent;
}

static void discard_queue(struct instance *instance, struct output_queue *queue, struct host_discard *sum)
{
    if (queue == NULL || queue->records.count == 0) return;
    struct channel *channel = output_queue_channel(instance, queue);
    sum->discarded += output_queue_discard(instance, queue, outputs_in_flight(channel));
    if (channel != NULL) channel_report_if_finished(channel);
    sum->remaining += queue->records.count;
    instance_batch_end(instance);
    if (instance_queues_regained_capacity(instance)) instance_resume_inputs(instance);
    instance_check_drained(instance);
}

int instance_discard_queue(struct instance *instance, struct text connector, struct host_discard *out)
{
    struct instance *carrier = instance->feed->instance;
    struct output_queue *queue = output_queue_find(instance, connector);
    /* All members show the queues of their carrier. */
    struct output_queue *earlier =
        queue == NULL ? output_queue_find(carrier, connector) : output_queue_earlier(instance, connector);
    if (instance_is_closing(instance) || (earlier != NULL && instance_is_closing(carrier))) return ERR_BUSY;
    if (queue == NULL && earlier == NULL) return ERR_NOT_FOUND;
    *out = (struct host_discard){0};
    discard_queue(carrier, earlier, out);
    discard_queue(instance, queue, out);
    return 0;
}

/* ---- Pausing ----
 *
 * A paused instance is behind, so the input backlog receives its inputs. Without one, the engine treats the pause
 * as downtime, so that it does not count as silence of the devices. */

void instance_pause(struct instance *instance)
{
    if (instance_is_closing(instance)) return;
    if (instance_can_queue_inputs(instance) && !instance->data->is_frozen) {
        if (instance->data->suspended.needs_ack) instance_finish_input(instance);
        (void)timekeeping_read(instance);
        timekeeping_queue_clock(instance);
    } else {
        timekeeping_stop(instance);
    }
    instance->data->is_paused = true;
    instance_batch_end(instance);
    instance_report_kind(instance, REPORT_PAUSED);
}

void instance_remove_alarms(struct instance *instance)
{
    if (instance_is_closing(instance) || instance->data->removal != REMOVAL_NONE) return;
    update_alarm_clock(instance);
    if (!instance->data->is_paused) instance_pause(instance);
    instance->data->removal = REMOVAL_REQUESTED;
    continue_alarm_removal(instance);
}

void instance_resume(struct instance *instance)
{
    if (instance_is_closing(instance)) return;
    instance->data->is_paused = false;
    if (!instance->member->cursor.is_behind && !instance->is_member) timekeeping_start(instance);
    instance_batch_end(instance);
    instance_resume_inputs(instance);
    instance_report_kind(instance, REPORT_RESUMED);
}
