/* Replicates a primary's inputs to its standby and defers their effects until the standby acknowledges them. */
#include "worker/replication/primary.h"

#include <inttypes.h>

#include "common/base/clock.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "common/base/url.h"
#include "common/net/http_head.h"
#include "worker/connector/tcp_link.h"
#include "worker/replication/standby.h"
#include "worker/replication/fork_snapshot.h"

#define RETRY_FIRST_MS 20u /* Short, because a newly assigned standby only needs time to compile. */
#define RETRY_MAX_MS 2000u
#define HANDSHAKE_MS 2000u
#define LAST_CHECK_MS 50u
#define SNAPSHOT_TIMEOUT_MS 30000u /* Timeout while the standby loads the snapshot. */
#define LOST_CHECK_MS 5000u /* Interval between attempts to continue without a lost standby. */
#define CAUGHT_UP_RECORDS 256u /* A standby that lags by fewer records is considered caught up. */
#define LARGE_SNAPSHOTS_MAX 2u /* Concurrent transfers per thread. Each needs a second copy of the state in memory. */
#define CHUNK_BYTES (256u << 10) /* Large snapshots are sent in chunks, so that other pipelines can run in between. */
#define BATCH_MS 5u /* Maximum delay for records that no output depends on. */
#define BATCH_ACKS 8u /* Flush when this many input acknowledgements are deferred. A typical broker window is 20. */
/* How long acknowledgement batching is disabled after a batch timed out. The broker may be waiting for the
 * acknowledgements. */
#define BATCH_PAUSE_MS 1000u
#define LAG_BYTES_MAX (64u << 20) /* With more lag than this, a new snapshot is cheaper. */

enum replication_phase {
    REPLICATION_NONE,
    REPLICATION_WAITING, /* Waiting to reconnect. */
    REPLICATION_CONNECTING,
    REPLICATION_COPYING, /* The standby is loading the snapshot and the records after it. */
    REPLICATION_JOINING, /* Outputs are deferred, but the standby is not yet eligible for takeover. */
    REPLICATION_IN_SYNC, /* The standby was reported as in sync and may take over at any time. */
    REPLICATION_LOST, /* The standby may have taken over. Outputs stay deferred until the standby is removed or fenced.
                       */
};
struct primary {
    struct instance *instance;
    uint64_t epoch;
    char *url;
    uint32_t silence_ms; /* Timeout for the standby's acknowledgements. */
    enum replication_phase phase;
    struct tcp_link *link;
    struct tls_context *tls;
    uv_timer_t timer;
    uv_timer_t write_timer; /* Triggers the write of a batch or of the next snapshot chunk. */
    bool is_urgent; /* The current batch delays more than input acknowledgements. */
    uint32_t batched_acks;
    uint64_t batch_from_ms; /* Loop time from which acknowledgements may be batched again. */
    uint32_t failures; /* Consecutive connection failures. */
    struct bytes_buffer in; /* A partial handshake response or acknowledgement. */
    size_t scanned;
    uint64_t sent, acked; /* Number of records sent to the standby and applied by it. */
    uint64_t joined_at; /* Value of `sent` when deferring started. */
    bool may_fence, is_fencing;
    /* Value of `sent` after the INPUT_FENCE record that makes the standby check for a fence, or 0 if that record was
     * not sent. */
    uint64_t fence_announced_at;
    uint64_t acked_at_check; /* Value of `acked` when the timeout started. */
    /* Record count and send time of the current latency sample. `timed` is 0 if there is no sample. */
    uint64_t timed, timed_ns;
    uint64_t hash; /* The last output hash that was sent. */
    size_t snapshot_bytes;
    struct fork_snapshot *snapshot; /* The forked snapshot in progress, or NULL. */
    struct bytes_buffer state, backlog; /* The large snapshot being sent, and the records queued since it was taken. */
    size_t state_offset;
    bool has_permit; /* This transfer is counted in data_thread.large_snapshots. */
    struct bytes_buffer deferred; /* Queue of struct deferred, each followed by its topic and payload. */
    size_t deferred_from;
    uint32_t deferred_count;
    bool was_full, is_refusal_logged;
};
enum deferred_kind {
    DEFERRED_OUTPUT,
    DEFERRED_RELEASE,
    DEFERRED_ACK,
    DEFERRED_DUPLICATE_ACK,
    DEFERRED_RESPONSE,
    DEFERRED_CONNECTION
};
struct deferred {
    uint64_t after; /* The action runs when the standby has acknowledged this many records. */
    uint64_t cause; /* Value of instance.cause when the action was deferred. */
    uint64_t ack; /* The acknowledgement token, the output number or channel.connections, depending on `kind`. */
    struct thread_task *response;
    uint32_t channel, topic_bytes, payload_bytes;
    uint8_t kind, qos;
    bool retain;
};
#define DEFERRED_BYTES_MAX (4u << 20)
#define DEFERRED_COUNT_MAX 20000u

static void connect_to_standby(struct primary *p);
static void on_lost_timer(uv_timer_t *timer);

/* ---- Deferred actions ---- */
bool primary_is_deferring(const struct instance *instance)
{
    return instance->primary != NULL && instance->primary->phase >= REPLICATION_JOINING;
}
bool primary_has_unacked(const struct instance *instance)
{
    const struct primary *p = instance->primary;
    return p != NULL && (p->phase == REPLICATION_JOINING || p->phase == REPLICATION_IN_SYNC) && p->acked < p->sent;
}
bool primary_has_capacity(const struct instance *instance)
{
    struct primary *p = instance->primary;
    bool is_full =
        p->deferred.length - p->deferred_from >= DEFERRED_BYTES_MAX || p->deferred_count >= DEFERRED_COUNT_MAX;
    p->was_full |= is_full;
    return !is_full;
}
static void defer(struct primary *p, struct deferred deferred, const struct connection_publication *publication)
{
    deferred.after = p->sent;
    deferred.cause = p->instance->cause;
    bytes_buffer_append(&p->deferred, &deferred, sizeof deferred);
    bytes_buffer_append(&p->deferred, publication->topic.data, deferred.topic_bytes);
    bytes_buffer_append(&p->deferred, publication->payload.data, deferred.payload_bytes);
    p->deferred_count++;
    p->batched_acks += deferred.kind == DEFERRED_ACK;
    p->is_urgent |= deferred.kind == DEFERRED_RELEASE ? p->instance->channels[deferred.channel].qos_2_sinks > 0
                                                      : deferred.kind != DEFERRED_ACK;
}
void primary_defer_output(const struct channel *channel, const struct connection_publication *publication)
{
    defer(channel->instance->primary,
          (struct deferred){.kind = DEFERRED_OUTPUT,
                            .channel = channel->index,
                            .topic_bytes = (uint32_t)publication->topic.length,
                            .payload_bytes = (uint32_t)publication->payload.length,
                            .ack = publication->number,
                            .qos = publication->qos,
                            .retain = publication->retain},
          publication);
}
void primary_defer_release(const struct channel *channel, uint64_t number)
{
    defer(channel->instance->primary,
          (struct deferred){.kind = DEFERRED_RELEASE, .channel = channel->index, .ack = number},
          &(struct connection_publication){0});
}
void primary_defer_ack(struct channel *channel, uint64_t ack, bool is_duplicate)
{
    const struct primary *p = channel->instance->primary;
    /* A duplicate is not replicated, so no further acknowledgement would arrive from an idle standby. */
    if (is_duplicate && p->acked == p->sent && p->phase != REPLICATION_LOST) {
        channel_acknowledge_duplicate(channel, ack);
        return;
    }
    defer(channel->instance->primary,
          (struct deferred){
              .kind = is_duplicate ? DEFERRED_DUPLICATE_ACK : DEFERRED_ACK, .channel = channel->index, .ack = ack},
          &(struct connection_publication){0});
}
void primary_defer_response(struct instance *instance, struct thread_task *response)
{
    defer(instance->primary, (struct deferred){.kind = DEFERRED_RESPONSE, .response = response},
          &(struct connection_publication){0});
    primary_flush(instance);
}
void primary_on_connected(struct channel *channel)
{
    bool must_ping = primary_is_deferring(channel->instance);
    channel->connection->is_muted =
        (must_ping || fence_needs_check(&channel->instance->fence)) && channel->class->resume != NULL;
    channel->connections++;
    if (!channel->connection->is_muted || !must_ping) return;
    struct primary *p = channel->instance->primary;
    if (p->phase == REPLICATION_LOST) (void)uv_timer_start(&p->timer, on_lost_timer, LOST_CHECK_MS, LOST_CHECK_MS);
    primary_replicate(channel->instance, &(struct input_record){.kind = INPUT_PING});
    defer(p, (struct deferred){.kind = DEFERRED_CONNECTION, .channel = channel->index, .ack = channel->connections},
          &(struct connection_publication){0});
    primary_flush(channel->instance);
}
static void unmute(const struct channel *channel, uint64_t connections)
{
    if (channel->connections == connections && !fence_needs_check(&channel->instance->fence)) channel_unmute(channel);
}
static bool deferred_at(const struct primary *p, size_t at, struct deferred *deferred,
                        struct connection_publication *out, size_t *bytes)
{
    struct bytes rest = bytes_of(p->deferred.data + at, p->deferred.length - at), topic, payload;
    if (!bytes_take(&rest, deferred, sizeof *deferred) || !bytes_cut(&rest, deferred->topic_bytes, &topic) ||
        !bytes_cut(&rest, deferred->payload_bytes, &payload))
        return false;
    *out = (struct connection_publication){text_slice((const char *)topic.data, topic.length), payload, deferred->qos,
                                           deferred->retain, deferred->ack};
    *bytes = sizeof *deferred + topic.length + payload.length;
    return true;
}
static bool next_deferred(const struct primary *p, struct deferred *deferred, struct connection_publication *out,
                          size_t *bytes)
{
    return deferred_at(p, p->deferred_from, deferred, out, bytes);
}
void primary_each_deferred(const struct channel *channel,
                           void (*fn)(void *arg, const struct connection_publication *publication), void *arg)
{
    const struct primary *p = channel->instance->primary;
    struct deferred deferred;
    struct connection_publication publication;
    size_t bytes;
    for (size_t at = p->deferred_from; deferred_at(p, at, &deferred, &publication, &bytes); at += bytes)
        if (deferred.kind == DEFERRED_OUTPUT && deferred.channel == channel->index) fn(arg, &publication);
}
static void run_deferred(struct instance *instance, const struct deferred *deferred,
                         const struct connection_publication *publication)
{
    struct channel *channel = &instance->channels[deferred->channel];
    uint64_t cause = instance->cause;
    instance->cause = deferred->cause;
    switch ((enum deferred_kind)deferred->kind) {
    case DEFERRED_OUTPUT: channel_publish(channel, publication); break;
    case DEFERRED_RELEASE: channel_release(channel, deferred->ack); break;
    case DEFERRED_ACK: channel_acknowledge(channel, deferred->ack); break;
    case DEFERRED_DUPLICATE_ACK: channel_acknowledge_duplicate(channel, deferred->ack); break;
    case DEFERRED_RESPONSE: mailbox_post(instance->control, &deferred->response->item); break;
    case DEFERRED_CONNECTION: unmute(channel, deferred->ack); break;
    }
    instance->cause = cause;
}
/* Runs the deferred actions that depend only on the first `acked` records. */
static void release_deferred(struct primary *p, uint64_t acked)
{
    struct instance *instance = p->instance;
    struct deferred deferred;
    struct connection_publication publication;
    size_t bytes;
    bool is_too_late = instance->is_closing && instance->channels_open == 0; /* No channel is left to send on. */
    if (p->deferred_count == 0 || is_too_late) return;
    while (next_deferred(p, &deferred, &publication, &bytes) && deferred.after <= acked) {
        run_deferred(instance, &deferred, &publication);
        p->deferred_from += bytes;
        p->deferred_count--;
    }
    if (p->deferred_from * 2 > p->deferred.length) {
        bytes_buffer_consume(&p->deferred, p->deferred_from);
        p->deferred_from = 0;
    }
    instance_flush(instance);
    if (!p->was_full || !primary_has_capacity(instance)) return;
    p->was_full = false;
    channel_on_capacity(&instance->channels[0]);
}

/* ---- Sending records ---- */
static bool is_replicating(const struct primary *p)
{
    return p->phase >= REPLICATION_COPYING && p->phase <= REPLICATION_IN_SYNC;
}
static bool is_snapshot_pending(const struct primary *p)
{
    return p->snapshot != NULL || p->state.length > 0;
}
void primary_replicate(struct instance *instance, const struct input_record *record)
{
    struct primary *p = instance->primary;
    p->sent++; /* Count the record even if the standby is lost, so that its effects stay deferred. */
    if (!is_replicating(p)) return;
    struct bytes_buffer *out = is_snapshot_pending(p) ? &p->backlog : tcp_link_out(p->link);
    size_t before = out->length;
    input_record_write(out, record);
    if (instance->series.log_bytes != NULL) metric_add(instance->series.log_bytes, out->length - before);
}
void primary_replicate_hash(struct instance *instance)
{
    struct primary *p = instance->primary;
    if (p->hash == instance->outputs_hash || !is_replicating(p)) return;
    p->hash = instance->outputs_hash;
    primary_replicate(instance, &(struct input_record){.kind = INPUT_HASH, .number = p->hash});
}

/* ---- Closing the link ---- */
static void drop_snapshot(struct primary *p)
{
    fork_snapshot_cancel(p->snapshot);
    p->snapshot = NULL;
    p->state_offset = 0;
    p->instance->thread->large_snapshots -= p->has_permit;
    p->has_permit = false;
    snapshot_free_async(&p->instance->thread->loop, &p->state);
    bytes_buffer_free(&p->backlog);
}
static void drop_link(struct primary *p)
{
    drop_snapshot(p);
    tcp_link_drop(p->link);
    p->link = NULL;
    p->in.length = 0;
    p->scanned = p->timed = 0;
    (void)uv_timer_stop(&p->write_timer);
    (void)uv_timer_stop(&p->timer);
}
static void report_to_control(struct primary *p, enum report_kind kind)
{
    struct instance_report *report = mem_zalloc(sizeof *report);
    report->kind = kind;
    report->number = p->epoch;
    instance_report(p->instance, report);
}
/* ---- Losing and fencing the standby ---- */
void primary_on_fence_clear(struct instance *instance)
{
    struct primary *p = instance->primary;
    if (p->phase != REPLICATION_IN_SYNC || p->fence_announced_at != 0) return;
    primary_replicate(instance, &(struct input_record){.kind = INPUT_FENCE, .number = fence_initial_unchecked()});
    p->fence_announced_at = p->sent;
    p->is_urgent = true;
    primary_flush(instance);
}
static void prepare_fence(struct primary *p)
{
    if (!p->may_fence || p->phase != REPLICATION_IN_SYNC) return;
    if (p->instance->fence.is_clear)
        primary_on_fence_clear(p->instance);
    else
        fence_clear(p->instance);
}
static bool set_fence(struct primary *p)
{
    p->is_fencing = p->phase == REPLICATION_LOST && p->fence_announced_at != 0 && p->acked >= p->fence_announced_at &&
                    fence_set(p->instance);
    return p->is_fencing;
}
void primary_on_fenced(struct instance *instance)
{
    struct primary *p = instance->primary;
    if (!p->is_fencing || instance->is_closing) return;
    log_event(EVENT_STANDBY_FENCED, "pipeline=%s standby_epoch=%" PRIu64, log_quote(instance->label), p->epoch);
    (void)uv_timer_stop(&p->timer);
    p->is_fencing = false;
    p->phase = REPLICATION_NONE;
    release_deferred(p, UINT64_MAX);
}
/* Continues without the standby only if all sources are still connected. A standby that had taken over would have taken
 * their sessions. */
static void on_lost_timer(uv_timer_t *timer)
{
    struct primary *p = container_of(timer, struct primary, timer);
    for (uint32_t i = 0; i < p->instance->channels_count; i++)
        if (p->instance->channels[i].filters_count > 0 && p->instance->channels[i].phase != CHANNEL_READY) return;
    if (!set_fence(p)) report_to_control(p, REPORT_STANDBY_STILL_LOST);
}
static void on_retry_timer(uv_timer_t *timer)
{
    connect_to_standby(container_of(timer, struct primary, timer));
}
static void log_standby_event(const struct primary *p, enum event event, const char *why)
{
    log_event(event, "pipeline=%s standby_epoch=%" PRIu64 " cause=%s", log_quote(p->instance->label), p->epoch,
              log_quote(why));
}
static void fail_link(struct primary *p, const char *why)
{
    bool was_in_sync = p->phase == REPLICATION_IN_SYNC;
    if (p->phase >= REPLICATION_COPYING || p->failures == 8)
        log_standby_event(p, was_in_sync ? EVENT_STANDBY_LOST : EVENT_STANDBY_WAITING, why);
    drop_link(p);
    if (was_in_sync) {
        p->phase = REPLICATION_LOST;
        report_to_control(p, REPORT_STANDBY_LOST);
        (void)uv_timer_start(&p->timer, on_lost_timer, LOST_CHECK_MS, LOST_CHECK_MS);
        instance_check_settled(p->instance);
        return;
    }
    p->phase = REPLICATION_WAITING;
    release_deferred(p, UINT64_MAX);
    uint32_t doublings = p->failures > 7 ? 7 : p->failures;
    uint64_t pause_ms = RETRY_FIRST_MS << doublings;
    p->failures++;
    (void)uv_timer_start(&p->timer, on_retry_timer, pause_ms > RETRY_MAX_MS ? RETRY_MAX_MS : pause_ms, 0);
    instance_check_settled(p->instance);
}
/* This timer runs only while an acknowledgement is outstanding. */
static void on_silence_timer(uv_timer_t *timer);
static void arm_timeout(struct primary *p)
{
    if (p->acked == p->sent || uv_is_active((uv_handle_t *)&p->timer)) return;
    p->acked_at_check = p->acked;
    (void)uv_timer_start(&p->timer, on_silence_timer,
                         p->phase == REPLICATION_COPYING ? SNAPSHOT_TIMEOUT_MS : p->silence_ms, 0);
}
static void on_last_check(uv_timer_t *timer)
{
    struct primary *p = container_of(timer, struct primary, timer);
    if (p->acked == p->acked_at_check)
        fail_link(p, "no response");
    else
        arm_timeout(p);
}
/* Allows one more read before timing out. After a process stall, timers run before pending data is read. */
static void on_silence_timer(uv_timer_t *timer)
{
    struct primary *p = container_of(timer, struct primary, timer);
    if (p->acked == p->acked_at_check)
        (void)uv_timer_start(timer, on_last_check, LAST_CHECK_MS, 0);
    else
        arm_timeout(p);
}

/* ---- Acknowledgements from the standby ---- */
static void advance_phase(struct primary *p)
{
    if (p->phase == REPLICATION_COPYING && p->acked > 0 && p->sent - p->acked < CAUGHT_UP_RECORDS) {
        p->phase = REPLICATION_JOINING;
        p->joined_at = p->sent;
        (void)uv_timer_stop(&p->timer);
        arm_timeout(p);
    }
    if (p->phase != REPLICATION_JOINING || p->acked < p->joined_at) return;
    p->phase = REPLICATION_IN_SYNC;
    p->failures = 0;
    report_to_control(p, REPORT_STANDBY_IN_SYNC);
    for (uint32_t i = 0; i < p->instance->channels_count; i++) channel_replicate_unreleased(&p->instance->channels[i]);
}
static void on_diverged(struct primary *p, const char *why)
{
    if (p->instance->series.diverged != NULL) metric_add(p->instance->series.diverged, 1);
    log_standby_event(p, EVENT_STANDBY_DIVERGED, why);
    fail_link(p, why);
}
static void read_acks(struct primary *p, struct bytes bytes)
{
    bytes_buffer_append(&p->in, bytes.data, bytes.length);
    size_t whole = p->in.length / sizeof p->acked * sizeof p->acked;
    if (whole == 0) return;
    uint64_t acked;
    memcpy(&acked, p->in.data + whole - sizeof acked, sizeof acked);
    bytes_buffer_consume(&p->in, whole);
    if (acked > p->sent || acked < p->acked) {
        on_diverged(p, acked == INPUT_DIVERGED ? "the standby's outputs differ from the primary's"
                                               : "the standby sent an invalid acknowledgement");
        return;
    }
    p->acked = acked;
    if (p->timed != 0 && acked >= p->timed) {
        metric_observe(p->instance->series.ack_seconds, (double)(clock_monotonic_ns() - p->timed_ns) / 1e9);
        p->timed = 0;
    }
    release_deferred(p, p->acked);
    advance_phase(p);
    prepare_fence(p);
    instance_check_settled(p->instance);
}

/* ---- Connecting and sending the snapshot ---- */
static void write_out(struct primary *p)
{
    if (p->instance->series.ack_seconds != NULL && p->timed == 0 && p->phase == REPLICATION_IN_SYNC &&
        p->acked < p->sent) {
        p->timed = p->sent;
        p->timed_ns = clock_monotonic_ns();
    }
    p->is_urgent = false;
    p->batched_acks = 0;
    (void)uv_timer_stop(&p->write_timer);
    tcp_link_flush(p->link);
    arm_timeout(p);
}
static void send_chunk(struct primary *p);
static void on_chunk_timer(uv_timer_t *timer)
{
    send_chunk(container_of(timer, struct primary, write_timer));
}
/* Sends one chunk per loop iteration. If the socket buffer is full, on_drained sends the next chunk. */
static void send_chunk(struct primary *p)
{
    size_t left = p->state.length - p->state_offset, chunk = left < CHUNK_BYTES ? left : CHUNK_BYTES;
    bytes_buffer_append(tcp_link_out(p->link), p->state.data + p->state_offset, chunk);
    p->state_offset += chunk;
    if (chunk == left) {
        bytes_buffer_append(tcp_link_out(p->link), p->backlog.data, p->backlog.length);
        drop_snapshot(p);
    }
    write_out(p);
    if (chunk < left && tcp_link_unsent_bytes(p->link) == 0)
        (void)uv_timer_start(&p->write_timer, on_chunk_timer, 1, 0);
}
static void send_inline_snapshot(struct primary *p)
{
    drop_snapshot(p);
    p->sent = 1;
    p->hash = p->instance->outputs_hash = 0;
    instance_write_snapshot(p->instance, tcp_link_out(p->link));
    p->snapshot_bytes = tcp_link_unsent_bytes(p->link);
    primary_flush(p->instance);
}
static void on_snapshot_done(void *self, struct bytes_buffer *bytes)
{
    struct primary *p = self;
    p->snapshot = NULL;
    if (bytes == NULL) {
        send_inline_snapshot(p);
        return;
    }
    p->state = *bytes;
    *bytes = (struct bytes_buffer){0};
    send_chunk(p);
}
static void start_snapshot(struct primary *p)
{
    p->phase = REPLICATION_COPYING;
    p->sent = 1;
    p->acked = p->hash = p->instance->outputs_hash = 0;
    p->snapshot_bytes = 0;
    p->snapshot = fork_snapshot_begin(p->instance, &(struct fork_snapshot_events){.self = p, .done = on_snapshot_done});
    if (p->snapshot == NULL) send_inline_snapshot(p);
}
static void on_drained(void *self)
{
    struct primary *p = self;
    if (p->state.length > 0) send_chunk(p);
}
static void read_handshake(struct primary *p, struct bytes bytes)
{
    struct http_head head;
    size_t length;
    bytes_buffer_append(&p->in, bytes.data, bytes.length);
    if (!http_head_try_read_response(&p->in, &p->scanned, &head, &length)) return;
    if (head.status == 101) {
        p->in.length = 0;
        (void)uv_timer_stop(&p->timer);
        start_snapshot(p);
        return;
    }
    if (head.status == 426 && !p->is_refusal_logged)
        log_standby_event(p, EVENT_STANDBY_REFUSED, "the workers run incompatible versions");
    p->is_refusal_logged = head.status == 426;
    char why[64];
    (void)snprintf(why, sizeof why, "the standby returned HTTP status %u", head.status);
    fail_link(p, why);
}
static void on_open(void *self)
{
    struct primary *p = self;
    struct url url;
    OWNED(text_builder) request = {0};
    INVARIANT(url_parse(&url, p->url, URL_HTTP, NULL) == 0);
    text_append_format(&request,
                       "GET %s HTTP/1.1\r\nhost: %s\r\nupgrade: " HOST_REPLICATION_PROTOCOL
                       "\r\nconnection: Upgrade\r\n\r\n",
                       url.target, url.authority);
    bytes_buffer_append(tcp_link_out(p->link), request.data, request.length);
    tcp_link_flush(p->link);
}
static void on_bytes(void *self, struct bytes bytes)
{
    struct primary *p = self;
    if (p->phase == REPLICATION_CONNECTING)
        read_handshake(p, bytes);
    else
        read_acks(p, bytes);
}
/* A standby that closed the socket has usually crashed, so it is fenced immediately. A silent standby may be on the
 * coordinators' side of a partition, so it is given time to take over. */
static void on_end(void *self, const char *reason)
{
    struct primary *p = self;
    bool has_hung_up = tcp_link_was_closed(p->link);
    fail_link(p, reason);
    if (has_hung_up) (void)set_fence(p);
}
static const struct tcp_link_events link_events = {
    .on_open = on_open, .on_bytes = on_bytes, .on_end = on_end, .on_drained = on_drained};

static void on_handshake_timer(uv_timer_t *timer)
{
    fail_link(container_of(timer, struct primary, timer), "no response");
}
/* True while a retired session is draining. Replication must wait, because the standby has no matching channel. */
static bool has_retired_sessions(const struct instance *instance)
{
    for (uint32_t i = 0; i < instance->channels_count; i++)
        if (instance->channels[i].is_retired && instance->channels[i].phase != CHANNEL_CLOSED) return true;
    return false;
}
static bool acquire_snapshot_permit(struct primary *p)
{
    struct data_thread *thread = p->instance->thread;
    if (pipeline_memory_bytes(p->instance->pipeline) < SNAPSHOT_INLINE_BYTES) return true;
    p->has_permit = thread->large_snapshots < LARGE_SNAPSHOTS_MAX;
    thread->large_snapshots += p->has_permit;
    return p->has_permit;
}
static void connect_to_standby(struct primary *p)
{
    if (!acquire_snapshot_permit(p)) {
        p->phase = REPLICATION_WAITING;
        (void)uv_timer_start(&p->timer, on_retry_timer, RETRY_FIRST_MS, 0);
        return;
    }
    struct url url;
    const struct tls_files *files = p->instance->peers;
    p->phase = REPLICATION_CONNECTING;
    if (has_retired_sessions(p->instance)) {
        fail_link(p, "broker sessions of an earlier version are still draining");
        return;
    }
    if (url_parse(&url, p->url, URL_HTTP, NULL) != 0) {
        fail_link(p, "the standby's address is not a valid URL");
        return;
    }
    if (url.is_tls && p->tls == NULL &&
        tls_context_open(&p->tls, TLS_CLIENT, files == NULL ? &(struct tls_files){0} : files) != 0) {
        fail_link(p, "cannot load the TLS files of this worker");
        return;
    }
    struct tcp_link_target target = {
        .host = url.host, .port = url.port, .tls = url.is_tls ? p->tls : NULL, .is_peer_worker = true};
    p->link = tcp_link_open(&p->instance->thread->loop, &target, &link_events, p);
    (void)uv_timer_start(&p->timer, on_handshake_timer, HANDSHAKE_MS, 0);
}
static void on_batch_timer(uv_timer_t *timer)
{
    struct primary *p = container_of(timer, struct primary, write_timer);
    if (p->batched_acks > 0) p->batch_from_ms = uv_now(timer->loop) + BATCH_PAUSE_MS;
    write_out(p);
}
/* True if the write can be delayed for batching. A round trip to the standby costs as much as processing an input. */
static bool may_batch(const struct primary *p)
{
    bool may_acks_wait = p->batched_acks < BATCH_ACKS && uv_now(&p->instance->thread->loop) >= p->batch_from_ms;
    return p->phase == REPLICATION_IN_SYNC && !p->is_urgent && !p->instance->is_closing &&
           (p->batched_acks == 0 || may_acks_wait);
}
void primary_flush(struct instance *instance)
{
    struct primary *p = instance->primary;
    if (!is_replicating(p)) return;
    if (p->backlog.length > LAG_BYTES_MAX) {
        fail_link(p, "the standby cannot keep up with the input rate");
        return;
    }
    if (tcp_link_out(p->link)->length == 0) return;
    if (!may_batch(p))
        write_out(p);
    else if (!uv_is_active((uv_handle_t *)&p->write_timer))
        (void)uv_timer_start(&p->write_timer, on_batch_timer, BATCH_MS, 0);
    if (p->phase == REPLICATION_COPYING && tcp_link_unsent_bytes(p->link) > LAG_BYTES_MAX + p->snapshot_bytes)
        fail_link(p, "the standby cannot keep up with the input rate");
}

/* ---- Lifecycle ---- */
void instance_set_standby(struct instance *instance, const struct standby_config *config)
{
    struct primary *p = instance->primary;
    uint64_t epoch = config->standby.epoch;
    if (instance->is_closing || (p == NULL ? 0 : p->epoch) == epoch) return;
    if (p == NULL) {
        p = instance->primary = mem_zalloc(sizeof *p);
        p->instance = instance;
        (void)uv_timer_init(&instance->thread->loop, &p->timer);
        (void)uv_timer_init(&instance->thread->loop, &p->write_timer);
    }
    if (config->is_unconfirmed && p->phase == REPLICATION_LOST && p->fence_announced_at != 0)
        fence_set_best_effort(instance);
    drop_link(p);
    p->phase = REPLICATION_NONE;
    p->epoch = epoch;
    p->silence_ms = config->silence_ms;
    p->may_fence = config->standby.may_fence;
    p->is_fencing = false;
    p->fence_announced_at = 0;
    p->failures = 0;
    p->is_refusal_logged = false;
    mem_replace(&p->url, config->standby.url);
    release_deferred(p, UINT64_MAX);
    if (epoch != 0) connect_to_standby(p);
}
static void on_closed(uv_handle_t *handle)
{
    struct primary *p = container_of((uv_timer_t *)(void *)handle, struct primary, timer);
    tls_context_close(p->tls);
    bytes_buffer_free(&p->deferred);
    bytes_buffer_free(&p->in);
    free(p->url);
    free(p);
}
static void on_write_timer_closed(uv_handle_t *handle)
{
    uv_close((uv_handle_t *)&container_of((uv_timer_t *)(void *)handle, struct primary, write_timer)->timer, on_closed);
}
void primary_close(struct instance *instance)
{
    struct primary *p = instance->primary;
    struct deferred deferred;
    struct connection_publication publication;
    size_t bytes;
    if (p == NULL) return;
    for (; next_deferred(p, &deferred, &publication, &bytes); p->deferred_from += bytes) {
        if (deferred.kind == DEFERRED_OUTPUT)
            channel_on_undelivered(&instance->channels[deferred.channel], &publication);
        else if (deferred.kind == DEFERRED_RESPONSE)
            mailbox_post(instance->control, &deferred.response->item);
    }
    drop_link(p);
    instance->primary = NULL;
    uv_close((uv_handle_t *)&p->write_timer, on_write_timer_closed);
}
