/* Replicates a primary's inputs to its standby and defers their effects until the standby acknowledges them. */
#include "worker/host/standby.h"

#include <inttypes.h>

#include "common/base/clock.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "common/base/url.h"
#include "common/net/http_head.h"
#include "worker/connector/tcp_link.h"
#include "worker/host/follower.h"
#include "worker/host/memory_copy.h"

#define AGAIN_FIRST_MS 20u /* Short, because a newly assigned standby only needs time to compile. */
#define AGAIN_MAX_MS 2000u
#define HANDSHAKE_MS 2000u
#define LAST_LOOK_MS 50u
#define COPY_SILENCE_MS 30000u /* Timeout while the standby loads the snapshot. */
#define ALONE_MS 5000u /* Interval between attempts to continue without a lost standby. */
#define NEARLY_THERE 256u /* A standby that lags by fewer records is considered caught up. */
#define LARGE_COPIES_MAX 2u /* Concurrent transfers per thread. Each needs a second copy of the state in memory. */
#define PIECE_BYTES (256u << 10) /* Large snapshots are sent in chunks, so that other pipelines can run in between. */
#define GATHER_MS 5u /* Maximum delay for records that no output depends on. */
#define GATHER_ACKS 8u /* Flush when this many input acknowledgements are deferred. A typical broker window is 20. */
/* How long acknowledgement batching is disabled after a batch timed out. The broker may be waiting for the
 * acknowledgements. */
#define GATHER_PAUSE_MS 1000u
#define BEHIND_BYTES_MAX (64u << 20) /* With more lag than this, a new snapshot is cheaper. */

enum standby_phase {
    STANDBY_NONE,
    STANDBY_WAITING, /* Waiting to reconnect. */
    STANDBY_DIALLING,
    STANDBY_COPYING, /* The standby is loading the snapshot and the records after it. */
    STANDBY_JOINING, /* Outputs are deferred, but the standby is not yet eligible for takeover. */
    STANDBY_IN_SYNC, /* The standby was reported as in sync and may take over at any time. */
    STANDBY_LOST, /* The standby may have taken over. Outputs stay deferred until the standby is removed or fenced. */
};
struct standby {
    struct instance *instance;
    uint64_t epoch;
    char *url;
    uint32_t silence_ms; /* Timeout for the standby's acknowledgements. */
    enum standby_phase phase;
    struct tcp_link *link;
    struct tls_context *tls;
    uv_timer_t timer;
    uv_timer_t soon; /* Triggers the write of a batch or of the next snapshot chunk. */
    bool is_urgent; /* The current batch delays more than input acknowledgements. */
    uint32_t gathered_acks;
    uint64_t gather_from_ms; /* Loop time from which acknowledgements may be batched again. */
    uint32_t failures; /* Consecutive connection failures. */
    struct bytes_buffer in; /* A partial handshake response or acknowledgement. */
    size_t scanned;
    uint64_t sent, known; /* Number of records sent to the standby and applied by it. */
    uint64_t joined_at; /* Value of `sent` when deferring started. */
    bool may_fence, is_fencing;
    /* Value of `sent` after the INPUT_FENCE record that makes the standby check for a fence, or 0 if that record was
     * not sent. */
    uint64_t warned_at;
    uint64_t looked_at; /* Value of `acked` when the timeout started. */
    /* Record count and send time of the current latency sample. `timed` is 0 if there is no sample. */
    uint64_t timed, timed_ns;
    uint64_t hash; /* The last output hash that was sent. */
    size_t copied_bytes;
    struct memory_copy *copy; /* The forked snapshot in progress, or NULL. */
    struct bytes_buffer state, later; /* The large snapshot being sent, and the records queued since it was taken. */
    size_t state_from;
    bool has_turn; /* This transfer is counted in data_thread.large_snapshots. */
    struct bytes_buffer held; /* Queue of struct deferred, each followed by its topic and payload. */
    size_t held_from;
    uint32_t held_count;
    bool was_full, is_refusal_told;
};
enum held_kind { HELD_OUTPUT, HELD_RELEASE, HELD_ACK, HELD_ACK_AGAIN, HELD_ANSWER, HELD_CONNECTION };
struct held {
    uint64_t after; /* The action runs when the standby has acknowledged this many records. */
    uint64_t cause; /* Value of instance.cause when the action was deferred. */
    uint64_t ack; /* The acknowledgement token, the output number or channel.connections, depending on `kind`. */
    struct thread_task *answer;
    uint32_t lane, topic_bytes, payload_bytes;
    uint8_t kind, qos;
    bool retain;
};
#define HELD_BYTES_MAX (4u << 20)
#define HELD_COUNT_MAX 20000u

static void dial(struct standby *s);
static void on_alone_timer(uv_timer_t *timer);

/* ---- Deferred actions ---- */
bool standby_is_holding(const struct instance *instance)
{
    return instance->standby != NULL && instance->standby->phase >= STANDBY_JOINING;
}
bool standby_is_behind(const struct instance *instance)
{
    const struct standby *s = instance->standby;
    return s != NULL && (s->phase == STANDBY_JOINING || s->phase == STANDBY_IN_SYNC) && s->known < s->sent;
}
bool standby_has_room(const struct instance *instance)
{
    struct standby *s = instance->standby;
    bool is_full = s->held.length - s->held_from >= HELD_BYTES_MAX || s->held_count >= HELD_COUNT_MAX;
    s->was_full |= is_full;
    return !is_full;
}
static void hold(struct standby *s, struct held held, const struct connection_publication *publication)
{
    held.after = s->sent;
    held.cause = s->instance->cause;
    bytes_buffer_append(&s->held, &held, sizeof held);
    bytes_buffer_append(&s->held, publication->topic.data, held.topic_bytes);
    bytes_buffer_append(&s->held, publication->payload.data, held.payload_bytes);
    s->held_count++;
    s->gathered_acks += held.kind == HELD_ACK;
    s->is_urgent |= held.kind == HELD_RELEASE ? s->instance->lanes[held.lane].qos_2_sinks > 0 : held.kind != HELD_ACK;
}
void standby_hold_output(const struct lane *lane, const struct connection_publication *publication)
{
    hold(lane->instance->standby, (struct held){ .kind = HELD_OUTPUT, .lane = lane->index, .topic_bytes = (uint32_t)publication->topic.length,
                                                 .payload_bytes = (uint32_t)publication->payload.length, .ack = publication->number,
                                                 .qos = publication->qos,
                                                 .retain = publication->retain }, publication);
}
void standby_hold_release(const struct lane *lane, uint64_t number)
{
    hold(lane->instance->standby, (struct held){ .kind = HELD_RELEASE, .lane = lane->index, .ack = number }, &(struct connection_publication){ 0 });
}
void standby_hold_ack(struct lane *lane, uint64_t ack, bool is_again)
{
    const struct standby *s = lane->instance->standby;
    /* A duplicate is not replicated, so no further acknowledgement would arrive from an idle standby. */
    if (is_again && s->known == s->sent && s->phase != STANDBY_LOST) {
        lane_acknowledge_again(lane, ack);
        return;
    }
    hold(lane->instance->standby, (struct held){ .kind = is_again ? HELD_ACK_AGAIN : HELD_ACK, .lane = lane->index, .ack = ack },
         &(struct connection_publication){ 0 });
}
void standby_hold_answer(struct instance *instance, struct thread_task *answer)
{
    hold(instance->standby, (struct held){ .kind = HELD_ANSWER, .answer = answer }, &(struct connection_publication){ 0 });
    standby_flush(instance);
}
void standby_ask_first(struct lane *lane)
{
    bool must_ask = standby_is_holding(lane->instance);
    lane->connection->is_muted = (must_ask || fence_is_unread(&lane->instance->fence)) && lane->class->resume != NULL;
    lane->connections++;
    if (!lane->connection->is_muted || !must_ask) return;
    struct standby *s = lane->instance->standby;
    if (s->phase == STANDBY_LOST) (void)uv_timer_start(&s->timer, on_alone_timer, ALONE_MS, ALONE_MS);
    standby_tell(lane->instance, &(struct input_record){ .kind = INPUT_ASK });
    hold(s, (struct held){ .kind = HELD_CONNECTION, .lane = lane->index, .ack = lane->connections }, &(struct connection_publication){ 0 });
    standby_flush(lane->instance);
}
static void unmute(const struct lane *lane, uint64_t connections)
{
    if (lane->connections == connections && !fence_is_unread(&lane->instance->fence)) lane_unmute(lane);
}
static bool held_at(const struct standby *s, size_t at, struct held *held, struct connection_publication *out, size_t *bytes)
{
    struct bytes rest = bytes_of(s->held.data + at, s->held.length - at), topic, payload;
    if (!bytes_take(&rest, held, sizeof *held) || !bytes_cut(&rest, held->topic_bytes, &topic) || !bytes_cut(&rest, held->payload_bytes, &payload))
        return false;
    *out = (struct connection_publication){ text_slice((const char *)topic.data, topic.length), payload, held->qos, held->retain, held->ack };
    *bytes = sizeof *held + topic.length + payload.length;
    return true;
}
static bool next_held(const struct standby *s, struct held *held, struct connection_publication *out, size_t *bytes)
{
    return held_at(s, s->held_from, held, out, bytes);
}
void standby_each_held(const struct lane *lane, void (*fn)(void *arg, const struct connection_publication *publication), void *arg)
{
    const struct standby *s = lane->instance->standby;
    struct held held;
    struct connection_publication publication;
    size_t bytes;
    for (size_t at = s->held_from; held_at(s, at, &held, &publication, &bytes); at += bytes)
        if (held.kind == HELD_OUTPUT && held.lane == lane->index) fn(arg, &publication);
}
static void let_go(struct instance *instance, const struct held *held, const struct connection_publication *publication)
{
    struct lane *lane = &instance->lanes[held->lane];
    uint64_t cause = instance->cause;
    instance->cause = held->cause;
    switch ((enum held_kind)held->kind) {
    case HELD_OUTPUT: lane_publish(lane, publication); break;
    case HELD_RELEASE: lane_release(lane, held->ack); break;
    case HELD_ACK: lane_acknowledge(lane, held->ack); break;
    case HELD_ACK_AGAIN: lane_acknowledge_again(lane, held->ack); break;
    case HELD_ANSWER: mailbox_post(instance->control, &held->answer->item); break;
    case HELD_CONNECTION: unmute(lane, held->ack); break;
    }
    instance->cause = cause;
}
/* Runs the deferred actions that depend only on the first `acked` records. */
static void release(struct standby *s, uint64_t known)
{
    struct instance *instance = s->instance;
    struct held held;
    struct connection_publication publication;
    size_t bytes;
    bool is_too_late = instance->is_closing && instance->lanes_open == 0; /* No channel is left to send on. */
    if (s->held_count == 0 || is_too_late) return;
    while (next_held(s, &held, &publication, &bytes) && held.after <= known) {
        let_go(instance, &held, &publication);
        s->held_from += bytes;
        s->held_count--;
    }
    if (s->held_from * 2 > s->held.length) {
        bytes_buffer_consume(&s->held, s->held_from);
        s->held_from = 0;
    }
    instance_flush(instance);
    if (!s->was_full || !standby_has_room(instance)) return;
    s->was_full = false;
    lane_on_room(&instance->lanes[0]);
}

/* ---- Sending records ---- */
static bool is_told(const struct standby *s)
{
    return s->phase >= STANDBY_COPYING && s->phase <= STANDBY_IN_SYNC;
}
static bool is_state_left(const struct standby *s)
{
    return s->copy != NULL || s->state.length > 0;
}
void standby_tell(struct instance *instance, const struct input_record *record)
{
    struct standby *s = instance->standby;
    s->sent++; /* Count the record even if the standby is lost, so that its effects stay deferred. */
    if (!is_told(s)) return;
    struct bytes_buffer *out = is_state_left(s) ? &s->later : tcp_link_out(s->link);
    size_t before = out->length;
    input_record_write(out, record);
    if (instance->series.log_bytes != NULL) metric_add(instance->series.log_bytes, out->length - before);
}
void standby_tell_hash(struct instance *instance)
{
    struct standby *s = instance->standby;
    if (s->hash == instance->outputs_hash || !is_told(s)) return;
    s->hash = instance->outputs_hash;
    standby_tell(instance, &(struct input_record){ .kind = INPUT_HASH, .number = s->hash });
}

/* ---- Closing the link ---- */
static void drop_copy(struct standby *s)
{
    memory_copy_forget(s->copy);
    s->copy = NULL;
    s->state_from = 0;
    s->instance->thread->large_copies -= s->has_turn;
    s->has_turn = false;
    memory_free_aside(&s->instance->thread->loop, &s->state);
    bytes_buffer_free(&s->later);
}
static void drop_link(struct standby *s)
{
    drop_copy(s);
    tcp_link_drop(s->link);
    s->link = NULL;
    s->in.length = 0;
    s->scanned = s->timed = 0;
    (void)uv_timer_stop(&s->soon);
    (void)uv_timer_stop(&s->timer);
}
static void tell_control(struct standby *s, enum report_kind kind)
{
    struct instance_report *report = mem_zalloc(sizeof *report);
    report->kind = kind;
    report->number = s->epoch;
    instance_report(s->instance, report);
}
/* ---- Losing and fencing the standby ---- */
void standby_on_fence_clear(struct instance *instance)
{
    struct standby *s = instance->standby;
    if (s->phase != STANDBY_IN_SYNC || s->warned_at != 0) return;
    standby_tell(instance, &(struct input_record){ .kind = INPUT_FENCE, .number = fence_unread_at_first() });
    s->warned_at = s->sent;
    s->is_urgent = true;
    standby_flush(instance);
}
static void prepare_fence(struct standby *s)
{
    if (!s->may_fence || s->phase != STANDBY_IN_SYNC) return;
    if (s->instance->fence.is_clear) standby_on_fence_clear(s->instance);
    else fence_clear(s->instance);
}
static bool set_fence(struct standby *s)
{
    s->is_fencing = s->phase == STANDBY_LOST && s->warned_at != 0 && s->known >= s->warned_at && fence_set(s->instance);
    return s->is_fencing;
}
void standby_on_fenced(struct instance *instance)
{
    struct standby *s = instance->standby;
    if (!s->is_fencing || instance->is_closing) return;
    log_event(EVENT_STANDBY_FENCED, "pipeline=%s standby_epoch=%" PRIu64, log_quote(instance->label), s->epoch);
    (void)uv_timer_stop(&s->timer);
    s->is_fencing = false;
    s->phase = STANDBY_NONE;
    release(s, UINT64_MAX);
}
/* Continues without the standby only if all sources are still connected. A standby that had taken over would have taken
 * their sessions. */
static void on_alone_timer(uv_timer_t *timer)
{
    struct standby *s = container_of(timer, struct standby, timer);
    for (uint32_t i = 0; i < s->instance->lanes_count; i++)
        if (s->instance->lanes[i].filters_count > 0 && s->instance->lanes[i].phase != LANE_READY) return;
    if (!set_fence(s)) tell_control(s, REPORT_STANDBY_MISSED);
}
static void on_again_timer(uv_timer_t *timer)
{
    dial(container_of(timer, struct standby, timer));
}
static void say(const struct standby *s, enum event event, const char *why)
{
    log_event(event, "pipeline=%s standby_epoch=%" PRIu64 " cause=%s", log_quote(s->instance->label), s->epoch, log_quote(why));
}
static void end(struct standby *s, const char *why)
{
    bool was_counted_on = s->phase == STANDBY_IN_SYNC;
    if (s->phase >= STANDBY_COPYING || s->failures == 8) say(s, was_counted_on ? EVENT_STANDBY_LOST : EVENT_STANDBY_WAITS, why);
    drop_link(s);
    if (was_counted_on) {
        s->phase = STANDBY_LOST;
        tell_control(s, REPORT_STANDBY_LOST);
        (void)uv_timer_start(&s->timer, on_alone_timer, ALONE_MS, ALONE_MS);
        instance_look_settled(s->instance);
        return;
    }
    s->phase = STANDBY_WAITING;
    release(s, UINT64_MAX);
    uint32_t doublings = s->failures > 7 ? 7 : s->failures;
    uint64_t pause_ms = AGAIN_FIRST_MS << doublings;
    s->failures++;
    (void)uv_timer_start(&s->timer, on_again_timer, pause_ms > AGAIN_MAX_MS ? AGAIN_MAX_MS : pause_ms, 0);
    instance_look_settled(s->instance);
}
/* This timer runs only while an acknowledgement is outstanding. */
static void on_silence_timer(uv_timer_t *timer);
static void watch(struct standby *s)
{
    if (s->known == s->sent || uv_is_active((uv_handle_t *)&s->timer)) return;
    s->looked_at = s->known;
    (void)uv_timer_start(&s->timer, on_silence_timer, s->phase == STANDBY_COPYING ? COPY_SILENCE_MS : s->silence_ms, 0);
}
static void on_last_look(uv_timer_t *timer)
{
    struct standby *s = container_of(timer, struct standby, timer);
    if (s->known == s->looked_at) end(s, "no response");
    else watch(s);
}
/* Allows one more read before timing out. After a process stall, timers run before pending data is read. */
static void on_silence_timer(uv_timer_t *timer)
{
    struct standby *s = container_of(timer, struct standby, timer);
    if (s->known == s->looked_at) (void)uv_timer_start(timer, on_last_look, LAST_LOOK_MS, 0);
    else watch(s);
}

/* ---- Acknowledgements from the standby ---- */
static void join(struct standby *s)
{
    if (s->phase == STANDBY_COPYING && s->known > 0 && s->sent - s->known < NEARLY_THERE) {
        s->phase = STANDBY_JOINING;
        s->joined_at = s->sent;
        (void)uv_timer_stop(&s->timer);
        watch(s);
    }
    if (s->phase != STANDBY_JOINING || s->known < s->joined_at) return;
    s->phase = STANDBY_IN_SYNC;
    s->failures = 0;
    tell_control(s, REPORT_STANDBY);
    for (uint32_t i = 0; i < s->instance->lanes_count; i++) lane_tell_unreleased(&s->instance->lanes[i]);
}
static void distrust(struct standby *s, const char *why)
{
    if (s->instance->series.diverged != NULL) metric_add(s->instance->series.diverged, 1);
    say(s, EVENT_STANDBY_DIVERGED, why);
    end(s, why);
}
static void take_numbers(struct standby *s, struct bytes bytes)
{
    bytes_buffer_append(&s->in, bytes.data, bytes.length);
    size_t whole = s->in.length / sizeof s->known * sizeof s->known;
    if (whole == 0) return;
    uint64_t known;
    memcpy(&known, s->in.data + whole - sizeof known, sizeof known);
    bytes_buffer_consume(&s->in, whole);
    if (known > s->sent || known < s->known) {
        distrust(s, known == INPUT_DIVERGED ? "the standby's outputs differ from the primary's" : "the standby sent an invalid acknowledgement");
        return;
    }
    s->known = known;
    if (s->timed != 0 && known >= s->timed) {
        metric_observe(s->instance->series.ack_seconds, (double)(clock_monotonic_ns() - s->timed_ns) / 1e9);
        s->timed = 0;
    }
    release(s, s->known);
    join(s);
    prepare_fence(s);
    instance_look_settled(s->instance);
}

/* ---- Connecting and sending the snapshot ---- */
static void write_out(struct standby *s)
{
    if (s->instance->series.ack_seconds != NULL && s->timed == 0 && s->phase == STANDBY_IN_SYNC && s->known < s->sent) {
        s->timed = s->sent;
        s->timed_ns = clock_monotonic_ns();
    }
    s->is_urgent = false;
    s->gathered_acks = 0;
    (void)uv_timer_stop(&s->soon);
    tcp_link_flush(s->link);
    watch(s);
}
static void send_piece(struct standby *s);
static void on_piece_timer(uv_timer_t *timer)
{
    send_piece(container_of(timer, struct standby, soon));
}
/* Sends one chunk per loop iteration. If the socket buffer is full, on_drained sends the next chunk. */
static void send_piece(struct standby *s)
{
    size_t left = s->state.length - s->state_from, piece = left < PIECE_BYTES ? left : PIECE_BYTES;
    bytes_buffer_append(tcp_link_out(s->link), s->state.data + s->state_from, piece);
    s->state_from += piece;
    if (piece == left) {
        bytes_buffer_append(tcp_link_out(s->link), s->later.data, s->later.length);
        drop_copy(s);
    }
    write_out(s);
    if (piece < left && tcp_link_unsent_bytes(s->link) == 0) (void)uv_timer_start(&s->soon, on_piece_timer, 1, 0);
}
static void copy_at_once(struct standby *s)
{
    drop_copy(s);
    s->sent = 1;
    s->hash = s->instance->outputs_hash = 0;
    following_begin(s->instance, tcp_link_out(s->link));
    s->copied_bytes = tcp_link_unsent_bytes(s->link);
    standby_flush(s->instance);
}
static void on_copied(void *self, struct bytes_buffer *bytes)
{
    struct standby *s = self;
    s->copy = NULL;
    if (bytes == NULL) {
        copy_at_once(s);
        return;
    }
    s->state = *bytes;
    *bytes = (struct bytes_buffer){ 0 };
    send_piece(s);
}
static void copy(struct standby *s)
{
    s->phase = STANDBY_COPYING;
    s->sent = 1;
    s->known = s->hash = s->instance->outputs_hash = 0;
    s->copied_bytes = 0;
    s->copy = memory_copy_begin(s->instance, &(struct memory_copy_events){ .self = s, .done = on_copied });
    if (s->copy == NULL) copy_at_once(s);
}
static void on_drained(void *self)
{
    struct standby *s = self;
    if (s->state.length > 0) send_piece(s);
}
static void take_answer(struct standby *s, struct bytes bytes)
{
    struct http_head head;
    size_t length;
    bytes_buffer_append(&s->in, bytes.data, bytes.length);
    if (!http_head_take_answer(&s->in, &s->scanned, &head, &length)) return;
    if (head.status == 101) {
        s->in.length = 0;
        (void)uv_timer_stop(&s->timer);
        copy(s);
        return;
    }
    if (head.status == 426 && !s->is_refusal_told) say(s, EVENT_STANDBY_REFUSED, "the workers run incompatible versions");
    s->is_refusal_told = head.status == 426;
    char why[64];
    (void)snprintf(why, sizeof why, "the standby returned HTTP status %u", head.status);
    end(s, why);
}
static void on_open(void *self)
{
    struct standby *s = self;
    struct url url;
    OWNED(text_builder) request = { 0 };
    INVARIANT(url_parse(&url, s->url, URL_HTTP, NULL) == 0);
    text_append_format(&request, "GET %s HTTP/1.1\r\nhost: %s\r\nupgrade: " HOST_FOLLOW_PROTOCOL "\r\nconnection: Upgrade\r\n\r\n", url.target, url.authority);
    bytes_buffer_append(tcp_link_out(s->link), request.data, request.length);
    tcp_link_flush(s->link);
}
static void on_bytes(void *self, struct bytes bytes)
{
    struct standby *s = self;
    if (s->phase == STANDBY_DIALLING) take_answer(s, bytes);
    else take_numbers(s, bytes);
}
/* A standby that closed the socket has usually crashed, so it is fenced immediately. A silent standby may be on the
 * coordinators' side of a partition, so it is given time to take over. */
static void on_end(void *self, const char *reason)
{
    struct standby *s = self;
    bool has_hung_up = tcp_link_was_closed(s->link);
    end(s, reason);
    if (has_hung_up) (void)set_fence(s);
}
static const struct tcp_link_events link_events = { .on_open = on_open, .on_bytes = on_bytes, .on_end = on_end, .on_drained = on_drained };

static void on_handshake_timer(uv_timer_t *timer)
{
    end(container_of(timer, struct standby, timer), "no response");
}
/* True while a retired session is draining. Replication must wait, because the standby has no matching channel. */
static bool has_former_sessions(const struct instance *instance)
{
    for (uint32_t i = 0; i < instance->lanes_count; i++)
        if (instance->lanes[i].is_former && instance->lanes[i].phase != LANE_CLOSED) return true;
    return false;
}
static bool takes_turn(struct standby *s)
{
    struct data_thread *thread = s->instance->thread;
    if (pipeline_memory_bytes(s->instance->pipeline) < MEMORY_SMALL_BYTES) return true;
    s->has_turn = thread->large_copies < LARGE_COPIES_MAX;
    thread->large_copies += s->has_turn;
    return s->has_turn;
}
static void dial(struct standby *s)
{
    if (!takes_turn(s)) {
        s->phase = STANDBY_WAITING;
        (void)uv_timer_start(&s->timer, on_again_timer, AGAIN_FIRST_MS, 0);
        return;
    }
    struct url url;
    const struct tls_files *files = s->instance->peers;
    s->phase = STANDBY_DIALLING;
    if (has_former_sessions(s->instance)) {
        end(s, "broker sessions of an earlier version are still draining");
        return;
    }
    if (url_parse(&url, s->url, URL_HTTP, NULL) != 0) {
        end(s, "the standby's address is not a valid URL");
        return;
    }
    if (url.is_tls && s->tls == NULL && tls_context_open(&s->tls, TLS_CLIENT, files == NULL ? &(struct tls_files){ 0 } : files) != 0) {
        end(s, "cannot load the TLS files of this worker");
        return;
    }
    struct tcp_link_target target = { .host = url.host, .port = url.port, .tls = url.is_tls ? s->tls : NULL, .is_ours = true };
    s->link = tcp_link_open(&s->instance->thread->loop, &target, &link_events, s);
    (void)uv_timer_start(&s->timer, on_handshake_timer, HANDSHAKE_MS, 0);
}
static void on_gather_timer(uv_timer_t *timer)
{
    struct standby *s = container_of(timer, struct standby, soon);
    if (s->gathered_acks > 0) s->gather_from_ms = uv_now(timer->loop) + GATHER_PAUSE_MS;
    write_out(s);
}
/* True if the write can be delayed for batching. A round trip to the standby costs as much as processing an input. */
static bool may_gather(const struct standby *s)
{
    bool may_acks_wait = s->gathered_acks < GATHER_ACKS && uv_now(&s->instance->thread->loop) >= s->gather_from_ms;
    return s->phase == STANDBY_IN_SYNC && !s->is_urgent && !s->instance->is_closing && (s->gathered_acks == 0 || may_acks_wait);
}
void standby_flush(struct instance *instance)
{
    struct standby *s = instance->standby;
    if (!is_told(s)) return;
    if (s->later.length > BEHIND_BYTES_MAX) {
        end(s, "the standby cannot keep up with the input rate");
        return;
    }
    if (tcp_link_out(s->link)->length == 0) return;
    if (!may_gather(s)) write_out(s);
    else if (!uv_is_active((uv_handle_t *)&s->soon)) (void)uv_timer_start(&s->soon, on_gather_timer, GATHER_MS, 0);
    if (s->phase == STANDBY_COPYING && tcp_link_unsent_bytes(s->link) > BEHIND_BYTES_MAX + s->copied_bytes) end(s, "the standby cannot keep up with the input rate");
}

/* ---- Lifecycle ---- */
void instance_set_standby(struct instance *instance, const struct standby_order *order)
{
    struct standby *s = instance->standby;
    uint64_t epoch = order->standby.epoch;
    if (instance->is_closing || (s == NULL ? 0 : s->epoch) == epoch) return;
    if (s == NULL) {
        s = instance->standby = mem_zalloc(sizeof *s);
        s->instance = instance;
        (void)uv_timer_init(&instance->thread->loop, &s->timer);
        (void)uv_timer_init(&instance->thread->loop, &s->soon);
    }
    if (order->is_unasked && s->phase == STANDBY_LOST && s->warned_at != 0) fence_set_unasked(instance);
    drop_link(s);
    s->phase = STANDBY_NONE;
    s->epoch = epoch;
    s->silence_ms = order->silence_ms;
    s->may_fence = order->standby.may_fence;
    s->is_fencing = false;
    s->warned_at = 0;
    s->failures = 0;
    s->is_refusal_told = false;
    mem_replace(&s->url, order->standby.url);
    release(s, UINT64_MAX);
    if (epoch != 0) dial(s);
}
static void on_closed(uv_handle_t *handle)
{
    struct standby *s = container_of((uv_timer_t *)(void *)handle, struct standby, timer);
    tls_context_close(s->tls);
    bytes_buffer_free(&s->held);
    bytes_buffer_free(&s->in);
    free(s->url);
    free(s);
}
static void on_soon_closed(uv_handle_t *handle)
{
    uv_close((uv_handle_t *)&container_of((uv_timer_t *)(void *)handle, struct standby, soon)->timer, on_closed);
}
void standby_close(struct instance *instance)
{
    struct standby *s = instance->standby;
    struct held held;
    struct connection_publication publication;
    size_t bytes;
    if (s == NULL) return;
    for (; next_held(s, &held, &publication, &bytes); s->held_from += bytes) {
        if (held.kind == HELD_OUTPUT) lane_on_left(&instance->lanes[held.lane], &publication);
        else if (held.kind == HELD_ANSWER) mailbox_post(instance->control, &held.answer->item);
    }
    drop_link(s);
    instance->standby = NULL;
    uv_close((uv_handle_t *)&s->soon, on_soon_closed);
}
