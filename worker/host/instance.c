/* The lifecycle of an instance on its data thread. Failed connection attempts are retried with exponential backoff and
 * jitter. After an established connection ends, the channel reconnects only when the control loop calls
 * instance_allow_reconnect. */
#include "worker/host/instance.h"

#include <inttypes.h>

#include "common/base/log.h"
#include "common/base/mem.h"
#include "worker/connector/outbox.h"
#include "worker/host/follower.h"
#include "worker/host/follower_link.h"
#include "worker/host/journal.h"
#include "worker/host/standby.h"
#include "worker/mqtt/probe.h"

#define CLOSE_TIMEOUT_MS 2000u
/* How long a close waits for the standby and for sinks on other connections. Unconfirmed outputs may be duplicated. */
#define SETTLE_TIMEOUT_MS 4000u
#define SETTLE_AWAY_MS 1000u /* Replaces SETTLE_TIMEOUT_MS if a connection is down and unlikely to respond. */
/* An unresponsive name server or broker is reported after this time, before the attempt times out. */
#define SLOW_MS 1000u
#define RETRY_FIRST_MS 100u
#define RETRY_MAX_MS 5000u
/* Maximum backoff of the circuit breaker's probe. Bounds the recovery time after an outage. */
#define RETRY_AWAY_MAX_MS 1000u
#define RETRY_REFUSED_FIRST_MS 1000u /* Longer, because a refusal usually requires a configuration change. */
#define RETRY_REFUSED_MAX_MS 30000u
#define PROBE_MS 1000u /* A broker that takes longer to respond counts as unreachable. */
/* Delay after a broker recovers. If a partition has just healed, the worker reaches a coordinator within this time. */
#define BACK_MS 2000u
#define SETTLED_MS 10000u /* A connection that lasts this long resets the backoff. */
#define FORMER_SESSION_MS 3600000u /* The default of the session_expiry parameter. */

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
static void lane_report(struct lane *lane, enum report_kind kind, enum connection_end end, const char *text)
{
    struct instance_report *report = mem_zalloc(sizeof *report);
    bool was_reached = kind == REPORT_DOWN && lane->connection != NULL && lane->connection->was_reached;
    report->is_same_anywhere = was_reached || end == CONNECTION_CUT || (end == CONNECTION_CLOSED && lane->takeover.in_a_row > 0);
    report->kind = kind;
    report->lane = lane->index;
    report->end = end;
    text_append_cstr(&report->text, text);
    instance_report(lane->instance, report);
}

/* ---- Connection attempts ---- */
/* Returns false and reports the outage if the circuit breaker blocks this attempt. */
static bool lane_may_go(struct lane *lane)
{
    if (gate_enter(&lane->gate)) return true;
    lane->connection->unreleased_from = 0; /* The broker may restart with an older state. */
    connect_turn_end(lane->instance->thread, &lane->turn);
    lane_report(lane, REPORT_DOWN, CONNECTION_UNREACHABLE, gate_reason(&lane->gate));
    return false;
}
static void lane_ask(struct lane *lane);

static void lane_connect(struct connect_turn *turn)
{
    struct lane *lane = container_of(turn, struct lane, turn);
    if (!lane_may_go(lane)) return;
    if (!lane->is_allowed) {
        lane_ask(lane);
        return;
    }
    lane->phase = LANE_CONNECTING;
    lane->slow_at_ms = uv_now(&lane->instance->thread->loop) + SLOW_MS;
    lane->class->connect(lane->connection);
    instance_arm_timer(lane->instance);
}
static void lane_check_slow(struct lane *lane, uint64_t now_ms)
{
    if (lane->slow_at_ms == 0 || lane->slow_at_ms > now_ms) return;
    /* A session's backlog can arrive before the SUBACK. One message proves that the broker is reachable, so a later
     * pause must not make the coordinator move the pipeline. The connector's answer_ms still limits the wait. */
    uint64_t attempt_started_ms = lane->slow_at_ms - SLOW_MS;
    lane->slow_at_ms = 0;
    if (lane->phase == LANE_SUBSCRIBING && lane->received_ns / 1000000u >= attempt_started_ms) return;
    if (lane->phase != LANE_CONNECTING && lane->phase != LANE_SUBSCRIBING) return;
    OWNED(text_builder) why = { 0 };
    const char *address = lane->connection->address;
    text_append_format(&why, "%s %s: no response", address == NULL ? "connector" : "broker", address == NULL ? lane->name : address);
    lane_report(lane, REPORT_SLOW, CONNECTION_UNREACHABLE, text_builder_cstr(&why));
}
static void lane_end_former(struct lane *lane, enum connection_close how);

static void lane_try(struct lane *lane)
{
    lane->retry_at_ms = 0;
    connect_turn_request(lane->instance->thread, &lane->turn);
}
static void on_timer(uv_timer_t *timer)
{
    struct instance *instance = container_of(timer, struct instance, timer);
    uint64_t now_ms = uv_now(&instance->thread->loop);
    for (uint32_t i = 0; i < instance->lanes_count; i++) {
        struct lane *lane = &instance->lanes[i];
        bool is_due = lane->retry_at_ms != 0 && lane->retry_at_ms <= now_ms;
        if (is_due && lane->is_former && now_ms > lane->former_until_ms) lane_end_former(lane, CONNECTION_ABANDON);
        else if (is_due) lane_try(lane);
        lane_check_slow(lane, now_ms);
    }
    if (instance->cut.until_ms != 0 && instance->cut.until_ms <= now_ms) cut_on_time(instance);
    instance_arm_timer(instance);
}
void instance_arm_timer(struct instance *instance)
{
    uint64_t now_ms = uv_now(&instance->thread->loop), at_ms = instance->cut.until_ms == 0 ? UINT64_MAX : instance->cut.until_ms;
    if (instance->is_closing) return; /* The close uses the timer for its own timeout. */
    for (uint32_t i = 0; i < instance->lanes_count; i++) {
        const struct lane *lane = &instance->lanes[i];
        if (lane->retry_at_ms != 0 && lane->retry_at_ms < at_ms) at_ms = lane->retry_at_ms;
        if (lane->slow_at_ms != 0 && lane->slow_at_ms < at_ms) at_ms = lane->slow_at_ms;
    }
    if (at_ms == UINT64_MAX) (void)uv_timer_stop(&instance->timer);
    else (void)uv_timer_start(&instance->timer, on_timer, timer_wait_ms(at_ms, now_ms), 0);
}
/* Schedules a retry with exponential backoff. The delay is randomized between 50% and 100%, so that pipelines do not
 * retry in lockstep. */
static void lane_retry_later(struct lane *lane, uint32_t doublings, uint64_t first_ms, uint64_t max_ms)
{
    uint64_t pause_ms = first_ms << (doublings > 16 ? 16 : doublings);
    if (pause_ms > max_ms) pause_ms = max_ms;
    pause_ms = pause_ms / 2 + rng_below(&lane->instance->thread->rng, pause_ms / 2 + 1);
    lane->retry_at_ms = uv_now(&lane->instance->thread->loop) + pause_ms;
    instance_arm_timer(lane->instance);
}
static void lane_retry_failed(struct lane *lane, enum connection_end end)
{
    if (end == CONNECTION_REFUSED) lane_retry_later(lane, lane->failures, RETRY_REFUSED_FIRST_MS, RETRY_REFUSED_MAX_MS);
    else lane_retry_later(lane, lane->failures, RETRY_FIRST_MS, RETRY_MAX_MS);
    lane->failures++;
}
static void on_gate_open(struct gate_turn *turn)
{
    lane_try(container_of(turn, struct lane, gate));
}
static void on_gate_scout(struct gate_turn *turn, uint32_t doublings)
{
    lane_retry_later(container_of(turn, struct lane, gate), doublings, RETRY_FIRST_MS, RETRY_AWAY_MAX_MS);
}
static void on_gate_doubt(struct gate_turn *turn)
{
    const struct lane *lane = container_of(turn, struct lane, gate);
    if (lane->phase == LANE_READY && lane->class->doubt != NULL) lane->class->doubt(lane->connection);
}
static void lane_stop_asking(struct lane *lane)
{
    mqtt_probe_drop(lane->probe);
    lane->probe = NULL;
    lane->retry_at_ms = 0;
    connect_turn_end(lane->instance->thread, &lane->turn);
}
/* Reconnects immediately, or with a backoff after short-lived connections. After a session takeover, the delay is at
 * least 1 s. */
static void lane_go_on(struct lane *lane)
{
    uint64_t now_ms = uv_now(&lane->instance->thread->loop), pause_ms = takeover_pause_ms(&lane->takeover);
    lane_stop_asking(lane);
    lane->is_allowed = true;
    lane->failures = 0;
    if (now_ms - lane->takeover.up_ms >= SETTLED_MS) lane->short_lives = 0;
    if (pause_ms > 0) {
        lane->retry_at_ms = now_ms + pause_ms + rng_below(&lane->instance->thread->rng, pause_ms / 5 + 1);
        instance_arm_timer(lane->instance);
    } else if (lane->short_lives > 0) {
        lane_retry_later(lane, lane->short_lives - 1, RETRY_FIRST_MS, RETRY_MAX_MS);
    } else {
        lane_try(lane);
    }
    lane->short_lives++;
}
void instance_allow(struct instance *instance)
{
    if (instance->is_closing) return;
    for (uint32_t i = 0; i < instance->lanes_count; i++) {
        struct lane *lane = &instance->lanes[i];
        if (!lane->is_allowed && lane->phase == LANE_DOWN && lane->connection != NULL) lane_go_on(lane);
    }
}

/* ---- Session takeovers ---- */
static struct takeover_others lane_others(const struct lane *lane)
{
    return (struct takeover_others){ .up = gate_others_up(&lane->gate), .losses = gate_others_lost(&lane->gate) };
}
static void lane_say_stolen(struct lane *lane)
{
    uint64_t times = atomic_fetch_add_explicit(&lane->takeovers, 1, memory_order_relaxed) + 1;
    log_event(EVENT_SESSION_STOLEN, "pipeline=%s connector=%s client_id=%s times=%" PRIu64, log_quote(lane->instance->label), lane->name,
              log_quote(lane->client_id), times);
}

/* ---- Connection callbacks ---- */
static void lane_open(struct lane *lane);

/* Opens the retired channels once all current channels are ready. Until then, a rollback may need the old sessions. The
 * order also leaves no gap between the old and new subscriptions. */
static void instance_open_former(struct instance *instance)
{
    for (uint32_t i = 0; i < instance->lanes_count; i++)
        if (!instance->lanes[i].is_former && instance->lanes[i].phase != LANE_READY) return;
    for (uint32_t i = 0; i < instance->lanes_count; i++) {
        struct lane *lane = &instance->lanes[i];
        if (lane->is_former && lane->connection == NULL && lane->phase == LANE_DOWN) lane_open(lane);
    }
}
static void lane_ready(struct lane *lane)
{
    lane->phase = LANE_READY;
    lane->failures = 0;
    lane->slow_at_ms = 0;
    lane->has_session = lane->is_kept;
    connect_turn_end(lane->instance->thread, &lane->turn);
    lane_report(lane, REPORT_READY, CONNECTION_LOST, "");
    if (lane->is_leaving && !lane->is_drained) lane->class->drain(lane->connection);
    instance_open_former(lane->instance);
}
/* Subscribes to the current filters and unsubscribes from those of earlier versions. */
static void lane_subscribe(struct lane *lane)
{
    lane->is_leaving = (lane->is_former || lane->instance->is_draining) && lane->former_filters_count > 0;
    if (lane->filters_count + lane->former_filters_count == 0) {
        lane_ready(lane);
        return;
    }
    lane->phase = LANE_SUBSCRIBING;
    lane->class->subscribe(lane->connection, &(struct connection_filters){ .subscription = lane->instance->shared_among,
                                                                           .items = lane->filters, .count = lane->filters_count,
                                                                           .former = lane->former_filters,
                                                                           .former_count = lane->former_filters_count });
}
/* Logs a missing broker session. The session may have expired, been lost in a broker restart, or remained at a previous
 * address. */
static void lane_check_session(struct lane *lane, bool has_session)
{
    if (lane->may_leave_session && !has_session)
        log_event(EVENT_SESSION_LEFT, "pipeline=%s connector=%s client_id=%s remedy=%s", log_quote(lane->instance->label), lane->name,
                  log_quote(lane->client_id), log_quote("to avoid losing messages, read from both brokers for a while before removing the old one"));
    lane->may_leave_session = false;
    if (has_session || !lane->has_session) return;
    lane->has_session = false;
    uint64_t times = atomic_fetch_add_explicit(&lane->sessions_lost, 1, memory_order_relaxed) + 1;
    log_event(EVENT_SESSION_LOST, "pipeline=%s connector=%s client_id=%s times=%" PRIu64 " remedy=%s", log_quote(lane->instance->label), lane->name,
              log_quote(lane->client_id), times, log_quote("enable session persistence at the broker, and set a session expiry longer than any outage"));
}
static void lane_check_qos(struct lane *lane)
{
    uint8_t asked = 0, granted = lane->connection->qos_max;
    for (uint32_t i = 0; i < lane->filters_count; i++)
        if (lane->filters[i].qos > asked) asked = lane->filters[i].qos;
    if (asked <= granted || lane->has_told_qos) return;
    lane->has_told_qos = true;
    log_event(EVENT_INPUT_REDUCED, "pipeline=%s connector=%s asked=%u granted=%u", log_quote(lane->instance->label), lane->name, asked, granted);
}
void lane_unmute(const struct lane *lane)
{
    if (lane->connection == NULL || !lane->connection->is_muted) return;
    lane->connection->is_muted = false;
    lane->class->resume(lane->connection);
}
static void on_ended(void *self, enum connection_end end, const char *reason);

static void on_connected(void *self, bool has_session)
{
    struct lane *lane = self;
    if (lane->phase != LANE_CONNECTING) return;
    lane_check_session(lane, has_session);
    recent_on_connected(&lane->recent);
    standby_ask_first(lane);
    if (!fence_on_connected(lane)) {
        lane->class->disconnect(lane->connection);
        on_ended(self, CONNECTION_BUSY, "MQTT 5 is required to verify that the standby's state is current");
        return;
    }
    struct takeover_others others = lane_others(lane);
    if (takeover_on_up(&lane->takeover, &others, uv_now(&lane->instance->thread->loop))) lane_say_stolen(lane);
    gate_answered(&lane->gate, true);
    if (lane->has_been_up) atomic_fetch_add_explicit(&lane->reconnects, 1, memory_order_relaxed);
    lane->has_been_up = true;
    lane_subscribe(lane);
}
/* Handles the end of an established connection and checks for a session takeover. */
static void lane_was_up(struct lane *lane, enum connection_end end, const char *reason)
{
    struct takeover_others others = lane_others(lane);
    OWNED(text_builder) cause = { 0 };
    lane->is_allowed = false;
    lane_tell_unreleased(lane);
    text_append_cstr(&cause, reason);
    if (end == CONNECTION_TAKEN_OVER) {
        lane_say_stolen(lane);
    } else if (end != CONNECTION_CLOSED) {
        takeover_on_explained(&lane->takeover);
        /* Keep the backoff short. The offending output blocks the others until it is discarded after a few
         * reconnects. */
        if (end == CONNECTION_CUT && lane->short_lives > 1) lane->short_lives = 1;
    } else if (takeover_on_closed(&lane->takeover, &others, uv_now(&lane->instance->thread->loop))) {
        text_append_format(&cause, "; another client uses the client id %s", lane->client_id);
        lane_say_stolen(lane);
    }
    lane->is_returning = false;
    lane_report(lane, REPORT_DOWN, end, text_builder_cstr(&cause));
    if (end == CONNECTION_CLOSED || end == CONNECTION_GONE || end == CONNECTION_CUT) lane_ask(lane);
}
static void lane_failed(struct lane *lane, enum connection_end end, const char *reason)
{
    lane_report(lane, REPORT_DOWN, end, reason);
    if (end != CONNECTION_UNREACHABLE) {
        gate_answered(&lane->gate, false);
    } else {
        takeover_on_explained(&lane->takeover); /* A broker outage explains the previous disconnect. */
        lane->short_lives = 0;
        if (gate_unanswered(&lane->gate, reason)) return;
    }
    lane_retry_failed(lane, end);
}
static void lane_on_returning(struct lane *lane, const char *why_not)
{
    if (why_not != NULL) {
        lane->back_ms = 0;
        lane_failed(lane, CONNECTION_UNREACHABLE, why_not);
        return;
    }
    gate_answered(&lane->gate, false);
    if (lane->back_ms == 0) {
        lane->back_ms = uv_now(&lane->instance->thread->loop);
        lane->retry_at_ms = lane->back_ms + BACK_MS;
        instance_arm_timer(lane->instance);
    } else {
        lane_report(lane, REPORT_BACK, CONNECTION_LOST, "");
    }
}
/* Handles the result of a broker probe. An unreachable broker explains the disconnect. A reachable broker suggests that
 * another client took over the session. */
static void on_answered(void *self, const char *why_not)
{
    struct lane *lane = self;
    lane_stop_asking(lane);
    if (lane->is_returning) {
        lane_on_returning(lane, why_not);
        return;
    }
    if (why_not != NULL) {
        takeover_on_explained(&lane->takeover);
        lane->short_lives = 0;
    }
    lane_report(lane, why_not == NULL ? REPORT_TAKEN : REPORT_AWAY, CONNECTION_LOST, "");
}
bool lane_broker(struct mqtt_options *out, const struct lane *lane)
{
    OWNED(text_builder) why = { 0 };
    return strcmp(lane->class->type, "mqtt") == 0 && mqtt_options_read(out, &lane->params, &why) == 0;
}
static void lane_ask(struct lane *lane)
{
    struct mqtt_probe_target target = { .client_id = lane->client_id, .patience_ms = PROBE_MS };
    if (lane_broker(&target.broker, lane)) {
        lane->probe = mqtt_probe_open(&lane->instance->thread->loop, &target, on_answered, lane);
    } else {
        lane_stop_asking(lane);
        /* A channel without a broker has no session that could be taken over. */
        lane_report(lane, REPORT_BACK, CONNECTION_LOST, "");
    }
}
void instance_return(struct instance *instance)
{
    if (instance->is_closing) return;
    for (uint32_t i = 0; i < instance->lanes_count; i++) {
        struct lane *lane = &instance->lanes[i];
        if (lane->is_allowed || lane->is_returning || lane->phase != LANE_DOWN || lane->connection == NULL) continue;
        lane->is_returning = true;
        lane->back_ms = 0;
        lane_try(lane);
    }
}
static void on_ended(void *self, enum connection_end end, const char *reason)
{
    struct lane *lane = self;
    connect_turn_end(lane->instance->thread, &lane->turn);
    lane->phase = LANE_DOWN;
    lane->slow_at_ms = 0;
    lane_forget_acks(lane);
    fence_on_ended(lane);
    gate_lost(&lane->gate);
    if (connection_end_was_up(end)) lane_was_up(lane, end, reason);
    else lane_failed(lane, end, reason);
    if (end == CONNECTION_LOST || end == CONNECTION_GONE) gate_silent(&lane->gate);
}
static void on_subscribed(void *self, int result, const char *reason)
{
    struct lane *lane = self;
    if (lane->phase != LANE_SUBSCRIBING) return;
    /* A drain may have been requested while the subscription was pending. */
    bool has_to_leave = lane->instance->is_draining && !lane->is_leaving;
    if (result == 0 ? has_to_leave : cut_on_refused(lane)) {
        lane_subscribe(lane);
        return;
    }
    if (result == 0) {
        lane_check_qos(lane);
        lane_ready(lane);
        return;
    }
    lane->class->disconnect(lane->connection);
    on_ended(self, CONNECTION_REFUSED, reason);
}
/* ---- Draining ---- */
static void instance_check_drained(struct instance *instance)
{
    if (!instance->is_draining) return;
    for (uint32_t i = 0; i < instance->lanes_count; i++)
        if (instance->lanes[i].former_filters_count > 0 && !instance->lanes[i].is_drained) return;
    /* Process the buffered events now. They are acknowledged and would otherwise be lost. */
    pipeline_run_waiting(instance->pipeline);
    instance_batch_end(instance);
    instance_report_kind(instance, REPORT_DRAINED);
}
static void on_drained(void *self)
{
    struct lane *lane = self;
    if (lane->is_drained) return;
    lane->is_drained = true;
    if (lane->is_former) lane_end_former(lane, CONNECTION_FORGET_SESSION);
    instance_check_drained(lane->instance);
}
void instance_drain(struct instance *instance)
{
    if (instance->is_closing || instance->is_draining) return;
    instance->is_draining = true;
    for (uint32_t i = 0; i < instance->lanes_count; i++) {
        struct lane *lane = &instance->lanes[i];
        lane_leave(lane);
        if (lane->phase == LANE_READY && lane->former_filters_count > 0) lane_subscribe(lane);
    }
    instance_check_drained(instance);
}
static void on_closed(void *self);

static const struct connection_events lane_events = {
    .on_connected = on_connected,
    .on_ended = on_ended,
    .on_subscribed = on_subscribed,
    .can_take = lane_can_take,
    .on_message = lane_on_message,
    .on_coming = lane_on_coming,
    .on_batch_end = lane_on_batch_end,
    .on_inputs_known = lane_on_inputs_known,
    .on_settled = lane_on_settled,
    .on_refused = lane_on_refused,
    .on_reduced = lane_on_reduced,
    .on_room = lane_on_room,
    .on_left = lane_on_left,
    .on_marked = fence_on_marked,
    .on_drained = on_drained,
    .on_closed = on_closed,
};

/* ---- Opening and closing ---- */
static int lane_make_connection(struct lane *lane, struct text_builder *why)
{
    struct instance *instance = lane->instance;
    struct connection_options options = { .thread = instance->thread, .params = &lane->params, .client_id = lane->client_id,
                                          .workdir = instance->workdir, .has_dead_letters = lane->outputs_dead_letter != NULL,
                                          .has_memory = instance->has_memory, .has_several_sinks = instance->has_several_sinks,
                                          .qos_2_sinks = lane->qos_2_sinks, .stats = &lane->stats, .events = &lane_events, .self = lane };
    int rc = lane->class->open(&lane->connection, &options, why);
    instance->lanes_open += rc == 0;
    return rc;
}
static void lane_open(struct lane *lane)
{
    struct instance *instance = lane->instance;
    lane->former_until_ms = uv_now(&instance->thread->loop) + FORMER_SESSION_MS;
    OWNED(text_builder) why = { 0 };
    text_append_format(&why, "connector %s: ", lane->name);
    lane->turn.on_turn = lane_connect;
    if (lane_make_connection(lane, &why) == 0) {
        lane->connection->unreleased_from = following_unreleased_from(instance, lane->index);
        lane->gate = (struct gate_turn){ .on_open = on_gate_open, .on_scout = on_gate_scout, .on_doubt = on_gate_doubt };
        gate_join(&instance->thread->gates, &lane->gate, lane->connection->address);
        lane_try(lane);
    } else {
        lane->phase = LANE_CLOSED; /* Do not retry, because only a new assignment can fix the parameters. */
        lane_report(lane, REPORT_DOWN, CONNECTION_REFUSED, text_builder_cstr(&why));
    }
}
void instance_open(struct instance *instance)
{
    (void)uv_timer_init(&instance->thread->loop, &instance->timer);
    (void)uv_timer_init(&instance->thread->loop, &instance->due);
    instance->due_ms = UINT64_MAX;
    for (uint32_t i = 0; i < instance->lanes_count; i++)
        if (!instance->lanes[i].is_former) lane_open(&instance->lanes[i]);
    instance_publish_owed(instance);
    if (instance->following != NULL) instance_stop_following(instance);
    for (uint32_t i = 0; i < instance->lanes_count; i++) {
        const struct lane *lane = &instance->lanes[i];
        uint64_t first = lane->connection == NULL || lane->connection->outbox == NULL ? 0 : outbox_first_number(lane->connection->outbox);
        lane_release(lane, first > 0 ? first - 1 : lane->made);
    }
    pipeline_join_shares(instance->pipeline);
    journal_open(instance);
    fence_open(instance);
    instance_batch_end(instance); /* Publish the counters of the restored state. */
}
static void on_timer_closed(uv_handle_t *handle)
{
    struct instance *instance = container_of((uv_timer_t *)handle, struct instance, timer);
    instance_report_kind(instance, REPORT_CLOSED); /* The control loop may free the instance after this line. */
}
static void on_due_closed(uv_handle_t *handle)
{
    struct instance *instance = container_of((uv_timer_t *)handle, struct instance, due);
    uv_close((uv_handle_t *)&instance->timer, on_timer_closed);
}
static void lane_close(struct lane *lane, enum connection_close how)
{
    if (lane->connection == NULL || lane->phase == LANE_CLOSING) return;
    lane_stop_asking(lane);
    gate_leave(&lane->gate);
    lane->phase = LANE_CLOSING;
    /* If the channel is not allowed to reconnect, another worker may own the session. */
    bool may_send = lane->is_allowed || !lane->has_been_up;
    lane->class->close(lane->connection, may_send ? how : CONNECTION_ABANDON, CLOSE_TIMEOUT_MS);
}
static void lane_end_former(struct lane *lane, enum connection_close how)
{
    lane->is_drained = true;
    lane_close(lane, how);
}
static void instance_say_left(const struct instance *instance)
{
    uint64_t dropped = instance_inputs_dropped(instance);
    if (dropped + instance->outputs_left > 0)
        log_event(EVENT_LEFT_UNDONE, "pipeline=%s inputs=%" PRIu64 " outputs=%" PRIu64, log_quote(instance->label), dropped, instance->outputs_left);
}
/* True if a close has nothing left to wait for. The standby must acknowledge the final delivery records, or it would
 * publish those outputs again. */
static bool has_settled(const struct instance *instance)
{
    return !standby_is_behind(instance) && (instance->lanes_open == 0 || !instance_has_waiting_acks(instance));
}
static void on_settle_timer(uv_timer_t *timer);
static bool settles(struct instance *instance)
{
    instance->is_settling = !has_settled(instance);
    uint64_t timeout_ms = instance_is_another_away(instance, NULL) ? SETTLE_AWAY_MS : SETTLE_TIMEOUT_MS;
    if (instance->is_settling) (void)uv_timer_start(&instance->timer, on_settle_timer, timeout_ms, 0);
    return instance->is_settling;
}
static void instance_end(struct instance *instance)
{
    standby_close(instance);
    follower_link_drop_deaf(instance);
    instance_say_left(instance);
    instance_batch_end(instance);
    journal_close(instance);
    uv_close((uv_handle_t *)&instance->due, on_due_closed);
}
/* Closes the sources before the sinks, because a closing source may still deliver inputs. */
static void instance_close_step(struct instance *instance)
{
    uint32_t sources_open = 0;
    for (uint32_t i = 0; i < instance->lanes_count; i++) {
        const struct lane *lane = &instance->lanes[i];
        if (lane->connection == NULL || (lane->filters_count == 0 && !lane->is_former)) continue;
        sources_open++;
        lane_close(&instance->lanes[i], instance->how);
    }
    for (uint32_t i = 0; sources_open == 0 && i < instance->lanes_count; i++) lane_close(&instance->lanes[i], instance->how);
    if (instance->lanes_open == 0 && !settles(instance)) instance_end(instance);
}
static void on_closed(void *self)
{
    struct lane *lane = self;
    lane->connection = NULL;
    lane->phase = LANE_CLOSED;
    lane_forget_acks(lane);
    lane->instance->lanes_open--;
    if (lane->instance->is_closing && !lane->instance->is_settling) instance_close_step(lane->instance);
}
void instance_close(struct instance *instance, enum connection_close how)
{
    if (instance->is_closing) return;
    if (instance->fence.is_stale) instance->is_handed_over = false;
    /* Release the deferred outputs, because no successor will publish them. */
    if (!instance->is_handed_over) instance_set_standby(instance, &(struct standby_order){ 0 });
    instance->is_closing = true;
    instance->how = fence_is_unread(&instance->fence) && how == CONNECTION_KEEP_SESSION ? CONNECTION_ABANDON : how;
    if (instance->standby != NULL) standby_flush(instance);
    (void)uv_timer_stop(&instance->timer);
    if (!settles(instance)) instance_close_step(instance);
}
/* Continues the close after everything has settled or the timeout has expired. */
static void on_settled(struct instance *instance)
{
    instance->is_settling = false;
    (void)uv_timer_stop(&instance->timer);
    if (instance->lanes_open == 0) {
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
void instance_look_settled(struct instance *instance)
{
    if (instance->is_settling && has_settled(instance)) on_settled(instance);
}
