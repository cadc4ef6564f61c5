/* The lifecycle of an instance on its data thread. Failed connection attempts are retried with exponential backoff and
 * jitter. After an established connection ends, the channel reconnects only when the control loop calls
 * instance_allow_reconnect. */
#include "worker/runtime/instance.h"

#include <inttypes.h>

#include "common/base/log.h"
#include "common/base/mem.h"
#include "worker/connector/outbox.h"
#include "worker/replication/standby.h"
#include "worker/replication/standby_link.h"
#include "worker/replication/journal.h"
#include "worker/replication/primary.h"
#include "worker/connectors/mqtt/probe.h"

#define CLOSE_TIMEOUT_MS 2000u
/* How long a close waits for the standby and for sinks on other connections. Unconfirmed outputs may be duplicated. */
#define SETTLE_TIMEOUT_MS 4000u
#define SETTLE_UNREACHABLE_MS 1000u /* Replaces SETTLE_TIMEOUT_MS if a connection is down and unlikely to respond. */
/* An unresponsive name server or broker is reported after this time, before the attempt times out. */
#define SLOW_MS 1000u
#define RETRY_FIRST_MS 100u
#define RETRY_MAX_MS 5000u
/* Maximum backoff of the circuit breaker's probe. Bounds the recovery time after an outage. */
#define RETRY_UNREACHABLE_MAX_MS 1000u
#define RETRY_REFUSED_FIRST_MS 1000u /* Longer, because a refusal usually requires a configuration change. */
#define RETRY_REFUSED_MAX_MS 30000u
#define PROBE_MS 1000u /* A broker that takes longer to respond counts as unreachable. */
/* Delay after a broker recovers. If a partition has just healed, the worker reaches a coordinator within this time. */
#define RECOVERY_DELAY_MS 2000u
#define SETTLED_MS 10000u /* A connection that lasts this long resets the backoff. */
#define RETIRED_SESSION_MS 3600000u /* The default of the session_expiry parameter. */

/* ---- Reports ---- */
void instance_report(struct instance *instance, struct instance_report *report)
{
    report->instance = instance;
    report->task.run = instance->on_report;
    mailbox_post(instance->control, &report->task.item);
}
void instance_report_kind(struct instance *instance, enum report_kind kind)
{
    struct instance_report *report = mem_zalloc(sizeof *report);
    report->kind = kind;
    instance_report(instance, report);
}
static void channel_report(struct channel *channel, enum report_kind kind, enum connection_end end, const char *text)
{
    struct instance_report *report = mem_zalloc(sizeof *report);
    bool was_reached = kind == REPORT_DOWN && channel->connection != NULL && channel->connection->was_reached;
    report->is_worker_independent = was_reached || end == CONNECTION_PUBLISH_REJECTED ||
                                    (end == CONNECTION_CLOSED && channel->takeover.consecutive > 0);
    report->kind = kind;
    report->channel = channel->index;
    report->end = end;
    text_append_cstr(&report->text, text);
    instance_report(channel->instance, report);
}

/* ---- Connection attempts ---- */
/* Returns false and reports the outage if the circuit breaker blocks this attempt. */
static bool channel_pass_breaker(struct channel *channel)
{
    if (breaker_try_enter(&channel->breaker)) return true;
    channel->connection->unreleased_from = 0; /* The broker may restart with an older state. */
    connect_permit_release(channel->instance->thread, &channel->permit);
    channel_report(channel, REPORT_DOWN, CONNECTION_UNREACHABLE, breaker_reason(&channel->breaker));
    return false;
}
static void channel_probe(struct channel *channel);

static void channel_connect(struct connect_permit *permit)
{
    struct channel *channel = container_of(permit, struct channel, permit);
    if (!channel_pass_breaker(channel)) return;
    if (!channel->may_connect) {
        channel_probe(channel);
        return;
    }
    channel->phase = CHANNEL_CONNECTING;
    channel->slow_at_ms = uv_now(&channel->instance->thread->loop) + SLOW_MS;
    channel->class->connect(channel->connection);
    instance_arm_timer(channel->instance);
}
static void channel_check_slow(struct channel *channel, uint64_t now_ms)
{
    if (channel->slow_at_ms == 0 || channel->slow_at_ms > now_ms) return;
    /* A session's backlog can arrive before the SUBACK. One message proves that the broker is reachable, so a later
     * pause must not make the coordinator move the pipeline. The connector's response_timeout_ms still limits the wait.
     */
    uint64_t attempt_started_ms = channel->slow_at_ms - SLOW_MS;
    channel->slow_at_ms = 0;
    if (channel->phase == CHANNEL_SUBSCRIBING && channel->received_ns / 1000000u >= attempt_started_ms) return;
    if (channel->phase != CHANNEL_CONNECTING && channel->phase != CHANNEL_SUBSCRIBING) return;
    OWNED(text_builder) why = {0};
    const char *address = channel->connection->address;
    text_append_format(&why, "%s %s: no response", address == NULL ? "connector" : "broker",
                       address == NULL ? channel->name : address);
    channel_report(channel, REPORT_SLOW, CONNECTION_UNREACHABLE, text_builder_cstr(&why));
}
static void channel_close_retired(struct channel *channel, enum connection_close how);

static void channel_request_connect(struct channel *channel)
{
    channel->retry_at_ms = 0;
    connect_permit_request(channel->instance->thread, &channel->permit);
}
static void on_timer(uv_timer_t *timer)
{
    struct instance *instance = container_of(timer, struct instance, timer);
    uint64_t now_ms = uv_now(&instance->thread->loop);
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        struct channel *channel = &instance->channels[i];
        bool is_due = channel->retry_at_ms != 0 && channel->retry_at_ms <= now_ms;
        if (is_due && channel->is_retired && now_ms > channel->retired_until_ms)
            channel_close_retired(channel, CONNECTION_ABANDON);
        else if (is_due)
            channel_request_connect(channel);
        channel_check_slow(channel, now_ms);
    }
    if (instance->rescale.until_ms != 0 && instance->rescale.until_ms <= now_ms) rescale_on_timeout(instance);
    instance_arm_timer(instance);
}
void instance_arm_timer(struct instance *instance)
{
    uint64_t now_ms = uv_now(&instance->thread->loop),
             at_ms = instance->rescale.until_ms == 0 ? UINT64_MAX : instance->rescale.until_ms;
    if (instance->is_closing) return; /* The close uses the timer for its own timeout. */
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        const struct channel *channel = &instance->channels[i];
        if (channel->retry_at_ms != 0 && channel->retry_at_ms < at_ms) at_ms = channel->retry_at_ms;
        if (channel->slow_at_ms != 0 && channel->slow_at_ms < at_ms) at_ms = channel->slow_at_ms;
    }
    if (at_ms == UINT64_MAX)
        (void)uv_timer_stop(&instance->timer);
    else
        (void)uv_timer_start(&instance->timer, on_timer, timer_wait_ms(at_ms, now_ms), 0);
}
/* Schedules a retry with exponential backoff. The delay is randomized between 50% and 100%, so that pipelines do not
 * retry in lockstep. */
static void channel_retry_later(struct channel *channel, uint32_t doublings, uint64_t first_ms, uint64_t max_ms)
{
    uint64_t pause_ms = first_ms << (doublings > 16 ? 16 : doublings);
    if (pause_ms > max_ms) pause_ms = max_ms;
    pause_ms = pause_ms / 2 + rng_below(&channel->instance->thread->rng, pause_ms / 2 + 1);
    channel->retry_at_ms = uv_now(&channel->instance->thread->loop) + pause_ms;
    instance_arm_timer(channel->instance);
}
static void channel_retry_failed(struct channel *channel, enum connection_end end)
{
    if (end == CONNECTION_REFUSED)
        channel_retry_later(channel, channel->failures, RETRY_REFUSED_FIRST_MS, RETRY_REFUSED_MAX_MS);
    else
        channel_retry_later(channel, channel->failures, RETRY_FIRST_MS, RETRY_MAX_MS);
    channel->failures++;
}
static void on_breaker_allowed(struct breaker_member *member)
{
    channel_request_connect(container_of(member, struct channel, breaker));
}
static void on_breaker_probe(struct breaker_member *member, uint32_t doublings)
{
    channel_retry_later(container_of(member, struct channel, breaker), doublings, RETRY_FIRST_MS,
                        RETRY_UNREACHABLE_MAX_MS);
}
static void on_breaker_check_liveness(struct breaker_member *member)
{
    const struct channel *channel = container_of(member, struct channel, breaker);
    if (channel->phase == CHANNEL_READY && channel->class->check_liveness != NULL)
        channel->class->check_liveness(channel->connection);
}
static void channel_stop_probe(struct channel *channel)
{
    mqtt_probe_drop(channel->probe);
    channel->probe = NULL;
    channel->retry_at_ms = 0;
    connect_permit_release(channel->instance->thread, &channel->permit);
}
/* Reconnects immediately, or with a backoff after short-lived connections. After a session takeover, the delay is at
 * least 1 s. */
static void channel_reconnect(struct channel *channel)
{
    uint64_t now_ms = uv_now(&channel->instance->thread->loop), pause_ms = takeover_pause_ms(&channel->takeover);
    channel_stop_probe(channel);
    channel->may_connect = true;
    channel->failures = 0;
    if (now_ms - channel->takeover.up_ms >= SETTLED_MS) channel->short_connections = 0;
    if (pause_ms > 0) {
        channel->retry_at_ms = now_ms + pause_ms + rng_below(&channel->instance->thread->rng, pause_ms / 5 + 1);
        instance_arm_timer(channel->instance);
    } else if (channel->short_connections > 0) {
        channel_retry_later(channel, channel->short_connections - 1, RETRY_FIRST_MS, RETRY_MAX_MS);
    } else {
        channel_request_connect(channel);
    }
    channel->short_connections++;
}
void instance_allow_reconnect(struct instance *instance)
{
    if (instance->is_closing) return;
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        struct channel *channel = &instance->channels[i];
        if (!channel->may_connect && channel->phase == CHANNEL_DOWN && channel->connection != NULL)
            channel_reconnect(channel);
    }
}

/* ---- Session takeovers ---- */
static struct takeover_others channel_others(const struct channel *channel)
{
    return (struct takeover_others){.up = breaker_others_up(&channel->breaker),
                                    .losses = breaker_others_lost(&channel->breaker)};
}
static void channel_log_takeover(struct channel *channel)
{
    uint64_t times = atomic_fetch_add_explicit(&channel->takeovers, 1, memory_order_relaxed) + 1;
    log_event(EVENT_SESSION_TAKEN_OVER, "pipeline=%s connector=%s client_id=%s times=%" PRIu64,
              log_quote(channel->instance->label), channel->name, log_quote(channel->client_id), times);
}

/* ---- Connection callbacks ---- */
static void channel_open(struct channel *channel);

/* Opens the retired channels once all current channels are ready. Until then, a rollback may need the old sessions. The
 * order also leaves no gap between the old and new subscriptions. */
static void instance_open_retired(struct instance *instance)
{
    for (uint32_t i = 0; i < instance->channels_count; i++)
        if (!instance->channels[i].is_retired && instance->channels[i].phase != CHANNEL_READY) return;
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        struct channel *channel = &instance->channels[i];
        if (channel->is_retired && channel->connection == NULL && channel->phase == CHANNEL_DOWN) channel_open(channel);
    }
}
static void channel_ready(struct channel *channel)
{
    channel->phase = CHANNEL_READY;
    channel->failures = 0;
    channel->slow_at_ms = 0;
    channel->has_session = channel->is_persistent;
    connect_permit_release(channel->instance->thread, &channel->permit);
    channel_report(channel, REPORT_READY, CONNECTION_LOST, "");
    if (channel->is_unsubscribing && !channel->is_drained) channel->class->drain(channel->connection);
    instance_open_retired(channel->instance);
}
/* Subscribes to the current filters and unsubscribes from those of earlier versions. */
static void channel_subscribe(struct channel *channel)
{
    channel->is_unsubscribing =
        (channel->is_retired || channel->instance->is_draining) && channel->previous_filters_count > 0;
    if (channel->filters_count + channel->previous_filters_count == 0) {
        channel_ready(channel);
        return;
    }
    channel->phase = CHANNEL_SUBSCRIBING;
    channel->class->subscribe(channel->connection,
                              &(struct connection_filters){.subscription = channel->instance->partition_replicas,
                                                           .items = channel->filters,
                                                           .count = channel->filters_count,
                                                           .previous = channel->previous_filters,
                                                           .previous_count = channel->previous_filters_count});
}
/* Logs a missing broker session. The session may have expired, been lost in a broker restart, or remained at a previous
 * address. */
static void channel_check_session(struct channel *channel, bool has_session)
{
    if (channel->may_abandon_session && !has_session)
        log_event(
            EVENT_SESSION_ABANDONED, "pipeline=%s connector=%s client_id=%s fix=%s",
            log_quote(channel->instance->label), channel->name, log_quote(channel->client_id),
            log_quote("to avoid losing messages, read from both brokers for a while before removing the old one"));
    channel->may_abandon_session = false;
    if (has_session || !channel->has_session) return;
    channel->has_session = false;
    uint64_t times = atomic_fetch_add_explicit(&channel->sessions_lost, 1, memory_order_relaxed) + 1;
    log_event(EVENT_SESSION_LOST, "pipeline=%s connector=%s client_id=%s times=%" PRIu64 " fix=%s",
              log_quote(channel->instance->label), channel->name, log_quote(channel->client_id), times,
              log_quote("enable session persistence at the broker, and set a session expiry longer than any outage"));
}
static void channel_check_qos(struct channel *channel)
{
    uint8_t requested = 0, granted = channel->connection->qos_max;
    for (uint32_t i = 0; i < channel->filters_count; i++)
        if (channel->filters[i].qos > requested) requested = channel->filters[i].qos;
    if (requested <= granted || channel->has_logged_qos) return;
    channel->has_logged_qos = true;
    log_event(EVENT_INPUT_DOWNGRADED, "pipeline=%s connector=%s requested=%u granted=%u",
              log_quote(channel->instance->label), channel->name, requested, granted);
}
void channel_unmute(const struct channel *channel)
{
    if (channel->connection == NULL || !channel->connection->is_muted) return;
    channel->connection->is_muted = false;
    channel->class->resume(channel->connection);
}
static void on_ended(void *self, enum connection_end end, const char *reason);

static void on_connected(void *self, bool has_session)
{
    struct channel *channel = self;
    if (channel->phase != CHANNEL_CONNECTING) return;
    channel_check_session(channel, has_session);
    dedup_window_on_connected(&channel->dedup);
    primary_on_connected(channel);
    if (!fence_on_connected(channel)) {
        channel->class->disconnect(channel->connection);
        on_ended(self, CONNECTION_BUSY, "MQTT 5 is required to verify that the standby's state is current");
        return;
    }
    struct takeover_others others = channel_others(channel);
    if (takeover_on_up(&channel->takeover, &others, uv_now(&channel->instance->thread->loop)))
        channel_log_takeover(channel);
    breaker_on_response(&channel->breaker, true);
    if (channel->has_been_up) atomic_fetch_add_explicit(&channel->reconnects, 1, memory_order_relaxed);
    channel->has_been_up = true;
    channel_subscribe(channel);
}
/* Handles the end of an established connection and checks for a session takeover. */
static void channel_on_disconnect(struct channel *channel, enum connection_end end, const char *reason)
{
    struct takeover_others others = channel_others(channel);
    OWNED(text_builder) cause = {0};
    channel->may_connect = false;
    channel_replicate_unreleased(channel);
    text_append_cstr(&cause, reason);
    if (end == CONNECTION_TAKEN_OVER) {
        channel_log_takeover(channel);
    } else if (end != CONNECTION_CLOSED) {
        takeover_on_explained(&channel->takeover);
        /* Keep the backoff short. The offending output blocks the others until it is discarded after a few
         * reconnects. */
        if (end == CONNECTION_PUBLISH_REJECTED && channel->short_connections > 1) channel->short_connections = 1;
    } else if (takeover_on_closed(&channel->takeover, &others, uv_now(&channel->instance->thread->loop))) {
        text_append_format(&cause, "; another client uses the client id %s", channel->client_id);
        channel_log_takeover(channel);
    }
    channel->is_awaiting_broker = false;
    channel_report(channel, REPORT_DOWN, end, text_builder_cstr(&cause));
    if (end == CONNECTION_CLOSED || end == CONNECTION_GONE || end == CONNECTION_PUBLISH_REJECTED)
        channel_probe(channel);
}
static void channel_failed(struct channel *channel, enum connection_end end, const char *reason)
{
    channel_report(channel, REPORT_DOWN, end, reason);
    if (end != CONNECTION_UNREACHABLE) {
        breaker_on_response(&channel->breaker, false);
    } else {
        takeover_on_explained(&channel->takeover); /* A broker outage explains the previous disconnect. */
        channel->short_connections = 0;
        if (breaker_on_unreachable(&channel->breaker, reason)) return;
    }
    channel_retry_failed(channel, end);
}
static void channel_on_recovery_probe(struct channel *channel, const char *error)
{
    if (error != NULL) {
        channel->recovered_ms = 0;
        channel_failed(channel, CONNECTION_UNREACHABLE, error);
        return;
    }
    breaker_on_response(&channel->breaker, false);
    if (channel->recovered_ms == 0) {
        channel->recovered_ms = uv_now(&channel->instance->thread->loop);
        channel->retry_at_ms = channel->recovered_ms + RECOVERY_DELAY_MS;
        instance_arm_timer(channel->instance);
    } else {
        channel_report(channel, REPORT_RECOVERED, CONNECTION_LOST, "");
    }
}
/* Handles the result of a broker probe. An unreachable broker explains the disconnect. A reachable broker suggests that
 * another client took over the session. */
static void on_probe_result(void *self, const char *error)
{
    struct channel *channel = self;
    channel_stop_probe(channel);
    if (channel->is_awaiting_broker) {
        channel_on_recovery_probe(channel, error);
        return;
    }
    if (error != NULL) {
        takeover_on_explained(&channel->takeover);
        channel->short_connections = 0;
    }
    channel_report(channel, error == NULL ? REPORT_TAKEN_OVER : REPORT_UNREACHABLE, CONNECTION_LOST, "");
}
bool channel_broker(struct mqtt_options *out, const struct channel *channel)
{
    OWNED(text_builder) why = {0};
    return strcmp(channel->class->type, "mqtt") == 0 && mqtt_options_read(out, &channel->params, &why) == 0;
}
static void channel_probe(struct channel *channel)
{
    struct mqtt_probe_target target = {.client_id = channel->client_id, .timeout_ms = PROBE_MS};
    if (channel_broker(&target.broker, channel)) {
        channel->probe = mqtt_probe_open(&channel->instance->thread->loop, &target, on_probe_result, channel);
    } else {
        channel_stop_probe(channel);
        /* A channel without a broker has no session that could be taken over. */
        channel_report(channel, REPORT_RECOVERED, CONNECTION_LOST, "");
    }
}
void instance_await_brokers(struct instance *instance)
{
    if (instance->is_closing) return;
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        struct channel *channel = &instance->channels[i];
        if (channel->may_connect || channel->is_awaiting_broker || channel->phase != CHANNEL_DOWN ||
            channel->connection == NULL)
            continue;
        channel->is_awaiting_broker = true;
        channel->recovered_ms = 0;
        channel_request_connect(channel);
    }
}
static void on_ended(void *self, enum connection_end end, const char *reason)
{
    struct channel *channel = self;
    connect_permit_release(channel->instance->thread, &channel->permit);
    channel->phase = CHANNEL_DOWN;
    channel->slow_at_ms = 0;
    channel_drop_acks(channel);
    fence_on_ended(channel);
    breaker_on_disconnect(&channel->breaker);
    if (connection_end_was_up(end))
        channel_on_disconnect(channel, end, reason);
    else
        channel_failed(channel, end, reason);
    if (end == CONNECTION_LOST || end == CONNECTION_GONE) breaker_on_timeout(&channel->breaker);
}
static void on_subscribed(void *self, int result, const char *reason)
{
    struct channel *channel = self;
    if (channel->phase != CHANNEL_SUBSCRIBING) return;
    /* A drain may have been requested while the subscription was pending. */
    bool must_unsubscribe = channel->instance->is_draining && !channel->is_unsubscribing;
    if (result == 0 ? must_unsubscribe : rescale_on_refused(channel)) {
        channel_subscribe(channel);
        return;
    }
    if (result == 0) {
        channel_check_qos(channel);
        channel_ready(channel);
        return;
    }
    channel->class->disconnect(channel->connection);
    on_ended(self, CONNECTION_REFUSED, reason);
}
/* ---- Draining ---- */
static void instance_check_drained(struct instance *instance)
{
    if (!instance->is_draining) return;
    for (uint32_t i = 0; i < instance->channels_count; i++)
        if (instance->channels[i].previous_filters_count > 0 && !instance->channels[i].is_drained) return;
    /* Process the buffered events now. They are acknowledged and would otherwise be lost. */
    pipeline_drain_reorder_buffer(instance->pipeline);
    instance_batch_end(instance);
    instance_report_kind(instance, REPORT_DRAINED);
}
static void on_drained(void *self)
{
    struct channel *channel = self;
    if (channel->is_drained) return;
    channel->is_drained = true;
    if (channel->is_retired) channel_close_retired(channel, CONNECTION_DELETE_SESSION);
    instance_check_drained(channel->instance);
}
void instance_drain(struct instance *instance)
{
    if (instance->is_closing || instance->is_draining) return;
    instance->is_draining = true;
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        struct channel *channel = &instance->channels[i];
        channel_retire_filters(channel);
        if (channel->phase == CHANNEL_READY && channel->previous_filters_count > 0) channel_subscribe(channel);
    }
    instance_check_drained(instance);
}
static void on_closed(void *self);

static const struct connection_events channel_events = {
    .on_connected = on_connected,
    .on_ended = on_ended,
    .on_subscribed = on_subscribed,
    .can_take = channel_can_take,
    .on_message = channel_on_message,
    .on_lookahead = channel_on_lookahead,
    .on_batch_end = channel_on_batch_end,
    .on_acks_confirmed = channel_on_acks_confirmed,
    .on_settled = channel_on_settled,
    .on_refused = channel_on_refused,
    .on_downgraded = channel_on_downgraded,
    .on_capacity = channel_on_capacity,
    .on_undelivered = channel_on_undelivered,
    .on_marked = fence_on_marked,
    .on_drained = on_drained,
    .on_closed = on_closed,
};

/* ---- Opening and closing ---- */
static int channel_make_connection(struct channel *channel, struct text_builder *why)
{
    struct instance *instance = channel->instance;
    struct connection_options options = {.thread = instance->thread,
                                         .params = &channel->params,
                                         .client_id = channel->client_id,
                                         .workdir = instance->workdir,
                                         .has_dead_letters = channel->outputs_dead_letter != NULL,
                                         .is_stateful = instance->is_stateful,
                                         .has_several_sinks = instance->has_several_sinks,
                                         .qos_2_sinks = channel->qos_2_sinks,
                                         .stats = &channel->stats,
                                         .events = &channel_events,
                                         .self = channel};
    int rc = channel->class->open(&channel->connection, &options, why);
    instance->channels_open += rc == 0;
    return rc;
}
static void channel_open(struct channel *channel)
{
    struct instance *instance = channel->instance;
    channel->retired_until_ms = uv_now(&instance->thread->loop) + RETIRED_SESSION_MS;
    OWNED(text_builder) why = {0};
    text_append_format(&why, "connector %s: ", channel->name);
    channel->permit.on_granted = channel_connect;
    if (channel_make_connection(channel, &why) == 0) {
        channel->connection->unreleased_from = standby_unreleased_from(instance, channel->index);
        channel->breaker = (struct breaker_member){.on_allowed = on_breaker_allowed,
                                                   .on_probe = on_breaker_probe,
                                                   .on_check_liveness = on_breaker_check_liveness};
        breaker_join(&instance->thread->breakers, &channel->breaker, channel->connection->address);
        channel_request_connect(channel);
    } else {
        channel->phase = CHANNEL_CLOSED; /* Do not retry, because only a new assignment can fix the parameters. */
        channel_report(channel, REPORT_DOWN, CONNECTION_REFUSED, text_builder_cstr(&why));
    }
}
void instance_open(struct instance *instance)
{
    (void)uv_timer_init(&instance->thread->loop, &instance->timer);
    (void)uv_timer_init(&instance->thread->loop, &instance->due);
    instance->due_ms = UINT64_MAX;
    for (uint32_t i = 0; i < instance->channels_count; i++)
        if (!instance->channels[i].is_retired) channel_open(&instance->channels[i]);
    instance_publish_pending_outputs(instance);
    if (instance->standby != NULL) standby_promote(instance);
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        const struct channel *channel = &instance->channels[i];
        uint64_t first = channel->connection == NULL || channel->connection->outbox == NULL
                             ? 0
                             : outbox_first_number(channel->connection->outbox);
        channel_release(channel, first > 0 ? first - 1 : channel->last_output_number);
    }
    pipeline_finish_import(instance->pipeline);
    if (!fence_needs_check(&instance->fence)) instance_claim_state(instance);
    journal_open(instance);
    fence_open(instance);
    instance_batch_end(instance); /* Publish the counters of the restored state. */
}
static void on_journal_finished(void *instance)
{
    instance_report_kind(instance, REPORT_CLOSED); /* The control loop may free the instance after this line. */
}
static void on_timer_closed(uv_handle_t *handle)
{
    struct instance *instance = container_of((uv_timer_t *)handle, struct instance, timer);
    journal_finish(instance, on_journal_finished, instance);
}
static void on_due_closed(uv_handle_t *handle)
{
    struct instance *instance = container_of((uv_timer_t *)handle, struct instance, due);
    uv_close((uv_handle_t *)&instance->timer, on_timer_closed);
}
static void channel_close(struct channel *channel, enum connection_close how)
{
    if (channel->connection == NULL || channel->phase == CHANNEL_CLOSING) return;
    channel_stop_probe(channel);
    breaker_leave(&channel->breaker);
    channel->phase = CHANNEL_CLOSING;
    /* If the channel is not allowed to reconnect, another worker may own the session. */
    bool may_send = channel->may_connect || !channel->has_been_up;
    channel->class->close(channel->connection, may_send ? how : CONNECTION_ABANDON, CLOSE_TIMEOUT_MS);
}
static void channel_close_retired(struct channel *channel, enum connection_close how)
{
    channel->is_drained = true;
    channel_close(channel, how);
}
static void instance_log_undelivered(const struct instance *instance)
{
    uint64_t dropped = instance_inputs_dropped(instance);
    if (dropped + instance->outputs_undelivered > 0)
        log_event(EVENT_INFLIGHT_LOST, "pipeline=%s inputs=%" PRIu64 " outputs=%" PRIu64, log_quote(instance->label),
                  dropped, instance->outputs_undelivered);
}
/* True if a close has nothing left to wait for. The standby must acknowledge the final delivery records, or it would
 * publish those outputs again. */
static bool has_settled(const struct instance *instance)
{
    return !primary_has_unacked(instance) && (instance->channels_open == 0 || !instance_has_waiting_acks(instance));
}
static void on_settle_timer(uv_timer_t *timer);
static bool start_settling(struct instance *instance)
{
    instance->is_settling = !has_settled(instance);
    uint64_t timeout_ms = instance_is_other_channel_down(instance, NULL) ? SETTLE_UNREACHABLE_MS : SETTLE_TIMEOUT_MS;
    if (instance->is_settling) (void)uv_timer_start(&instance->timer, on_settle_timer, timeout_ms, 0);
    return instance->is_settling;
}
static void instance_end(struct instance *instance)
{
    primary_close(instance);
    standby_link_drop_lingering(instance);
    instance_log_undelivered(instance);
    instance_batch_end(instance);
    uv_close((uv_handle_t *)&instance->due, on_due_closed);
}
/* Closes the sources before the sinks, because a closing source may still deliver inputs. */
static void instance_close_step(struct instance *instance)
{
    uint32_t sources_open = 0;
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        const struct channel *channel = &instance->channels[i];
        if (channel->connection == NULL || (channel->filters_count == 0 && !channel->is_retired)) continue;
        sources_open++;
        channel_close(&instance->channels[i], instance->how);
    }
    for (uint32_t i = 0; sources_open == 0 && i < instance->channels_count; i++)
        channel_close(&instance->channels[i], instance->how);
    if (instance->channels_open == 0 && !start_settling(instance)) instance_end(instance);
}
static void on_closed(void *self)
{
    struct channel *channel = self;
    channel->connection = NULL;
    channel->phase = CHANNEL_CLOSED;
    channel_drop_acks(channel);
    channel->instance->channels_open--;
    if (channel->instance->is_closing && !channel->instance->is_settling) instance_close_step(channel->instance);
}
void instance_close(struct instance *instance, enum connection_close how)
{
    if (instance->is_closing) return;
    if (instance->fence.is_stale) instance->is_handed_over = false;
    /* Release the deferred outputs, because no successor will publish them. */
    if (!instance->is_handed_over) instance_set_standby(instance, &(struct standby_config){0});
    instance->is_closing = true;
    instance->how = fence_needs_check(&instance->fence) && how == CONNECTION_KEEP_SESSION ? CONNECTION_ABANDON : how;
    if (instance->primary != NULL) primary_flush(instance);
    (void)uv_timer_stop(&instance->timer);
    if (!start_settling(instance)) instance_close_step(instance);
}
/* Continues the close after everything has settled or the timeout has expired. */
static void on_settled(struct instance *instance)
{
    instance->is_settling = false;
    (void)uv_timer_stop(&instance->timer);
    if (instance->channels_open == 0) {
        instance_end(instance);
        return;
    }
    if (instance->is_handed_over) instance_release_all_acks(instance);
    instance_close_step(instance);
}
static void on_settle_timer(uv_timer_t *timer)
{
    on_settled(container_of(timer, struct instance, timer));
}
void instance_check_settled(struct instance *instance)
{
    if (instance->is_settling && has_settled(instance)) on_settled(instance);
}
