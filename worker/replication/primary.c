/* Sends a primary's input log to its standby and tracks the acknowledgements. */
#include "worker/replication/primary.h"

#include <inttypes.h>

#include "common/base/clock.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "common/base/url.h"
#include "common/net/http_head.h"
#include "worker/connectors/api/activity.h"
#include "common/net/stream.h"
#include "worker/replication/fork_snapshot.h"

#define RETRY_FIRST_MS 20u /* Short, because a newly assigned standby only needs time to compile. */
#define RETRY_MAX_MS 2000u
#define HANDSHAKE_MS 2000u
#define LAST_CHECK_MS 50u
#define SNAPSHOT_TIMEOUT_MS 30000u /* For sending a segment file or snapshot chunk, and loading a small snapshot. */
#define LOAD_BYTES_PER_MS 2000u /* The slowest rate at which a standby is expected to load and store a snapshot. */
#define FAILURES_REPORTED 8u /* After this many retries, a failing link is logged and a move is cancelled. */
#define CAUGHT_UP_RECORDS 256u /* A standby that lags by fewer records is considered caught up. */
/* The longest expected wait of outputs for a joining standby, in addition to silence_ms, which covers the latency. */
#define JOIN_WAIT_MS 2000u
#define TOO_SLOW "the standby cannot keep up with the input rate"
#define LARGE_SNAPSHOTS_MAX 2u /* Concurrent transfers per thread. Each needs a second copy of the state in memory. */
#define CHUNK_BYTES (256u << 10) /* Large snapshots are sent in chunks, so that other pipelines can run in between. */
/* Inputs pause while more than this is queued for a standby that has caught up. */
#define UNSENT_BYTES_MAX (4u << 20)
#define LAG_BYTES_MAX (64u << 20) /* With more lag than this, a new snapshot is cheaper. */
#define DROPOUTS_REPORTED 4u /* A rolling restart causes fewer. */
#define DROPOUT_GAP_MS_MAX 600000u /* Dropouts that are further apart are unrelated. */
#define DROPOUT_HOLD_MS_MIN 30000u

/* A new standby catches up in rounds. Each round covers the records that it lacked at the end of the previous one. */
struct sync_round {
    uint64_t from, to; /* Values of `acked` and `sent` at the start. The round ends when `acked` reaches `to`. */
    uint64_t started_ms; /* Loop time. */
};

struct primary {
    struct replication *replication;
    uint64_t epoch;
    char *url;
    uint32_t silence_ms; /* Timeout for the standby's acknowledgements. */
    enum replication_phase phase;
    struct net_stream *link;
    struct tls_context *tls;
    uv_timer_t timer;
    uv_timer_t chunk_timer; /* Triggers the write of the next segment file or snapshot chunk. */
    uint32_t failures; /* Consecutive connection failures. */
    struct bytes_buffer in; /* A partial handshake response or acknowledgement. */
    size_t scanned;
    uint64_t sent, acked; /* Number of records queued for the standby and applied by it. */
    uint64_t flushed; /* Value of `sent` at the last write. */
    struct sync_round round;
    char *sync_problem; /* See primary_sync_problem. */
    bool has_connect_problem; /* The next successful handshake ends sync_problem. */
    struct dropouts dropouts; /* Of all standbys of this primary. */
    char *dropout_cause;
    uint64_t acked_at_check; /* Value of `acked` when the timeout started. */
    /* Record count and send time of the current latency sample. `timed` is 0 if there is no sample. */
    uint64_t timed, timed_ns;
    /* The last run of records that take long to apply, as values of `sent`, and the loop time at which it is due. */
    uint64_t slow_first, slow_last, slow_until_ms;
    uint64_t seeded_serial; /* The last segment file that was sent. */
    size_t snapshot_bytes;
    struct fork_snapshot *snapshot; /* The forked snapshot in progress, or NULL. */
    struct bytes_buffer state, pending; /* The large snapshot being sent, and the records queued since it was taken. */
    size_t state_offset;
    bool has_permit; /* This transfer is counted in data_thread.large_snapshots. */
    bool is_refusal_logged;
    uint64_t unsynced_until_ms; /* Loop time. UINT64_MAX while the acknowledgements have INPUT_UNSYNCED. */
};

static void connect_to_standby(struct primary *p);

static bool is_target(const struct primary *p)
{
    return p == p->replication->target;
}

/* Visits the link to the standby and then the link to the target, as far as they exist. */
#define EACH_LINK(p, of) for (struct primary *p = (of)->primary; p != NULL; p = is_target(p) ? NULL : (of)->target)

/* ---- Progress ---- */
/* Converts the acknowledged count to the numbering of replication.records. Requires an acknowledged snapshot. */
static uint64_t records_acked(const struct primary *p)
{
    return p->replication->records - (p->sent - p->acked);
}

static bool has_unacked(const struct primary *p)
{
    return (p->phase == REPLICATION_JOINING || p->phase == REPLICATION_IN_SYNC) && p->acked < p->sent;
}

bool primary_is_ahead(const struct replication *replication, uint64_t records)
{
    EACH_LINK (p, replication)
        if (has_unacked(p) && (records_acked(p) < records || net_stream_unsent_bytes(p->link) > UNSENT_BYTES_MAX))
            return true;
    return false;
}

bool primary_has_unacked(const struct replication *replication)
{
    EACH_LINK (p, replication)
        if (has_unacked(p)) return true;
    return false;
}

enum replication_phase primary_phase(const struct replication *replication)
{
    enum replication_phase phase = REPLICATION_NONE;
    EACH_LINK (p, replication)
        if (p->phase > phase) phase = p->phase;
    return phase;
}

uint64_t primary_target_epoch(const struct replication *replication)
{
    return replication->target == NULL ? 0 : replication->target->epoch;
}

uint64_t primary_standby_epoch(const struct replication *replication)
{
    return replication->primary == NULL ? 0 : replication->primary->epoch;
}

const char *primary_sync_problem(const struct replication *replication)
{
    return replication->primary == NULL ? NULL : replication->primary->sync_problem;
}

bool primary_has_unsynced_standby(const struct replication *replication)
{
    const struct primary *p = replication->primary;
    return p != NULL && p->phase == REPLICATION_IN_SYNC && uv_now(p->timer.loop) < p->unsynced_until_ms;
}

void primary_report_committed(const struct replication *replication)
{
    uint64_t count = replication->written;
    EACH_LINK (p, replication)
        if (p->phase >= REPLICATION_JOINING && records_acked(p) < count) count = records_acked(p);
    replication->events->on_committed(replication->self, count);
}

/* ---- Dropouts ---- */
void dropouts_add(struct dropouts *d, uint64_t now_ms)
{
    if (d->count == 0 || now_ms - d->last_ms > DROPOUT_GAP_MS_MAX) *d = (struct dropouts){.first_ms = now_ms};
    d->count++;
    d->last_ms = now_ms;
}

bool dropouts_are_recurring(const struct dropouts *d, uint64_t now_ms)
{
    uint64_t pause_ms = now_ms - d->last_ms;
    if (d->count < DROPOUTS_REPORTED || pause_ms > DROPOUT_GAP_MS_MAX) return false;
    return pause_ms < DROPOUT_HOLD_MS_MIN || pause_ms < 3 * (d->last_ms - d->first_ms) / (d->count - 1);
}

static void record_dropout(struct primary *p, const char *why)
{
    dropouts_add(&p->dropouts, uv_now(p->timer.loop));
    mem_replace(&p->dropout_cause, why);
}

const char *primary_dropout_cause(const struct replication *replication)
{
    const struct primary *p = replication->primary;
    return p != NULL && dropouts_are_recurring(&p->dropouts, uv_now(p->timer.loop)) ? p->dropout_cause : NULL;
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
static uint64_t load_timeout_ms(const struct replication *replication)
{
    return SNAPSHOT_TIMEOUT_MS +
           (replication_state_bytes(replication) + replication->buffer.disk_bytes) / LOAD_BYTES_PER_MS;
}
/* True for a long conversion, and for a large state, such as that of a restored checkpoint. */
static bool is_slow_to_apply(const struct input_record *record)
{
    if (record->kind == INPUT_CONVERTED) return record->number != 0;
    return record->payload.length >= SNAPSHOT_INLINE_BYTES &&
           (record->kind == INPUT_STATE || record->kind == INPUT_CHECKPOINT);
}
void primary_replicate(struct replication *replication, const struct input_record *record)
{
    replication->records++;
    EACH_LINK (p, replication) {
        p->sent++; /* Count the record even if the standby is lost, so that its effects stay deferred. */
        if (!is_replicating(p)) continue;
        if (UNLIKELY(is_slow_to_apply(record))) {
            if (p->slow_last == 0 || p->slow_last + 1 != p->sent) p->slow_first = p->sent;
            p->slow_last = p->sent;
            p->slow_until_ms = uv_now(p->timer.loop) + load_timeout_ms(replication);
        }
        struct bytes_buffer *out = is_snapshot_pending(p) ? &p->pending : net_stream_out(p->link);
        size_t before = out->length;
        input_record_write(out, record);
        if (replication->series.log_bytes != NULL) metric_add(replication->series.log_bytes, out->length - before);
    }
}
void primary_replicate_hash(struct replication *replication)
{
    if (replication->outputs_hash == 0) return;
    primary_replicate(replication, &(struct input_record){.kind = INPUT_HASH, .number = replication->outputs_hash});
    replication->outputs_hash = 0;
}

/* ---- Closing the link ---- */
static void drop_snapshot(struct primary *p)
{
    fork_snapshot_cancel(p->snapshot);
    p->snapshot = NULL;
    p->state_offset = 0;
    p->replication->thread->large_snapshots -= p->has_permit;
    p->has_permit = false;
    snapshot_free_async(&p->replication->thread->loop, &p->state);
    bytes_buffer_free(&p->pending);
}
static void drop_link(struct primary *p)
{
    drop_snapshot(p);
    net_stream_drop(p->link);
    p->link = NULL;
    p->in.length = 0;
    p->scanned = p->timed = p->slow_last = 0;
    (void)uv_timer_stop(&p->chunk_timer);
    (void)uv_timer_stop(&p->timer);
}
/* ---- Losing the standby ---- */
void primary_ping(struct replication *replication)
{
    primary_replicate(replication, &(struct input_record){.kind = INPUT_PING});
}
static void on_retry_timer(uv_timer_t *timer)
{
    connect_to_standby(container_of(timer, struct primary, timer));
}
static void log_standby_event(const struct primary *p, enum event event, const char *why)
{
    log_event(event, "pipeline=%s standby_epoch=%" PRIu64 " cause=%s", log_quote(p->replication->label), p->epoch,
              log_quote(why));
}
static void fail_link(struct primary *p, const char *why)
{
    bool was_in_sync = p->phase == REPLICATION_IN_SYNC;
    if (p->phase >= REPLICATION_SEEDING || p->failures == FAILURES_REPORTED)
        log_standby_event(p, was_in_sync ? EVENT_STANDBY_LOST : EVENT_STANDBY_WAITING, why);
    drop_link(p);
    if (was_in_sync) {
        record_dropout(p, why);
        p->phase = REPLICATION_LOST;
        replication_notify(p->replication, is_target(p) ? TARGET_LOST : PRIMARY_LOST);
        return;
    }
    mem_replace(&p->sync_problem, why);
    p->has_connect_problem = p->phase == REPLICATION_CONNECTING;
    p->phase = REPLICATION_WAITING;
    primary_report_committed(p->replication);
    uint32_t doublings = p->failures > 7 ? 7 : p->failures;
    uint64_t pause_ms = RETRY_FIRST_MS << doublings;
    p->failures++;
    (void)uv_timer_start(&p->timer, on_retry_timer, pause_ms > RETRY_MAX_MS ? RETRY_MAX_MS : pause_ms, 0);
    replication_notify(p->replication,
                       is_target(p) && p->failures > FAILURES_REPORTED ? TARGET_LOST : PRIMARY_RETRYING);
}
static uint64_t timeout_ms(const struct primary *p)
{
    if (p->phase != REPLICATION_COPYING) return p->silence_ms;
    return p->state.length > 0 ? SNAPSHOT_TIMEOUT_MS : load_timeout_ms(p->replication);
}
/* This timer runs only while an acknowledgement is outstanding. */
static void on_silence_timer(uv_timer_t *timer);
static void arm_timeout(struct primary *p)
{
    if (p->acked >= p->flushed || uv_is_active((uv_handle_t *)&p->timer)) return;
    p->acked_at_check = p->acked;
    (void)uv_timer_start(&p->timer, on_silence_timer, timeout_ms(p), 0);
}
static void on_last_check(uv_timer_t *timer)
{
    struct primary *p = container_of(timer, struct primary, timer);
    bool is_applying =
        p->acked + 1 >= p->slow_first && p->acked < p->slow_last && uv_now(timer->loop) < p->slow_until_ms;
    if (p->acked == p->acked_at_check && !is_applying)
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
static void start_round(struct primary *p, uint64_t now_ms)
{
    p->round = (struct sync_round){.from = p->acked, .to = p->sent, .started_ms = now_ms};
}
/* Starts the last round, during which outputs wait for the standby. */
static void start_joining(struct primary *p, uint64_t now_ms)
{
    p->phase = REPLICATION_JOINING;
    start_round(p, now_ms);
    (void)uv_timer_stop(&p->timer);
    arm_timeout(p);
}
/* Another round shortens the wait of the outputs only while the lag shrinks. It never shrinks below the records that
 * are in flight on the network. */
static void end_round(struct primary *p, uint64_t now_ms)
{
    uint64_t lag = p->sent - p->acked, applied = p->acked - p->round.from, previous_lag = p->round.to - p->round.from;
    bool may_shrink = p->round.to == 0 || lag < previous_lag - previous_lag / 4;
    uint64_t expected_wait_ms = (now_ms - p->round.started_ms) * lag / applied;
    if (!may_shrink && expected_wait_ms <= JOIN_WAIT_MS + p->silence_ms)
        start_joining(p, now_ms);
    else
        start_round(p, now_ms);
}
static void advance_phase(struct primary *p)
{
    uint64_t now_ms = uv_now(&p->replication->thread->loop);
    if (p->phase == REPLICATION_COPYING && p->acked > 0) {
        bool has_lag_grown = p->round.to != 0 && p->sent - p->acked >= p->round.to - p->round.from;
        if (has_lag_grown && p->sync_problem == NULL) p->sync_problem = mem_strdup(TOO_SLOW);
        if (p->sent - p->acked < CAUGHT_UP_RECORDS)
            start_joining(p, now_ms);
        else if (p->acked >= p->round.to)
            end_round(p, now_ms);
    }
    if (p->phase != REPLICATION_JOINING) return;
    if (p->acked < p->round.to) {
        if (now_ms - p->round.started_ms > 2 * ((uint64_t)JOIN_WAIT_MS + p->silence_ms)) fail_link(p, TOO_SLOW);
        return;
    }
    p->phase = REPLICATION_IN_SYNC;
    p->failures = 0;
    mem_free_at(&p->sync_problem);
    replication_notify(p->replication, is_target(p) ? TARGET_IN_SYNC : PRIMARY_IN_SYNC);
}
static void on_diverged(struct primary *p, const char *why)
{
    if (p->replication->series.diverged != NULL) metric_add(p->replication->series.diverged, 1);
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
    if (acked != INPUT_DIVERGED && (acked & INPUT_UNSYNCED) != 0) {
        acked -= INPUT_UNSYNCED;
        p->unsynced_until_ms = UINT64_MAX;
    } else if (p->unsynced_until_ms == UINT64_MAX) {
        p->unsynced_until_ms = uv_now(p->timer.loop) + FALLBACK_HOLD_MS;
    }
    if (acked > p->sent || acked < p->acked) {
        on_diverged(p, acked == INPUT_DIVERGED ? "the standby's outputs differ from the primary's"
                                               : "the standby sent an invalid acknowledgement");
        return;
    }
    p->acked = acked;
    if (p->timed != 0 && acked >= p->timed) {
        metric_observe(p->replication->series.ack_seconds, (double)(clock_monotonic_ns() - p->timed_ns) / 1e9);
        p->timed = 0;
    }
    primary_report_committed(p->replication);
    advance_phase(p);
    replication_notify(p->replication, PRIMARY_ACKED);
}

/* ---- Connecting and sending the snapshot ---- */
static void write_out(struct primary *p)
{
    if (p->replication->series.ack_seconds != NULL && p->timed == 0 && p->phase == REPLICATION_IN_SYNC &&
        p->acked < p->sent) {
        p->timed = p->sent;
        p->timed_ns = clock_monotonic_ns();
    }
    p->flushed = p->sent;
    (void)uv_timer_stop(&p->chunk_timer);
    net_stream_flush(p->link);
    arm_timeout(p);
}
static void send_chunk(struct primary *p);
static void on_chunk_timer(uv_timer_t *timer)
{
    send_chunk(container_of(timer, struct primary, chunk_timer));
}
/* Sends one chunk per loop iteration. If the socket buffer is full, on_drained sends the next chunk. */
static void send_chunk(struct primary *p)
{
    size_t left = p->state.length - p->state_offset, chunk = left < CHUNK_BYTES ? left : CHUNK_BYTES;
    bytes_buffer_append(net_stream_out(p->link), p->state.data + p->state_offset, chunk);
    p->state_offset += chunk;
    if (chunk == left) {
        bytes_buffer_append(net_stream_out(p->link), p->pending.data, p->pending.length);
        drop_snapshot(p);
    }
    (void)uv_timer_stop(&p->timer); /* The transfer has made progress, so write_out restarts the timeout. */
    write_out(p);
    if (chunk < left && net_stream_unsent_bytes(p->link) == 0)
        (void)uv_timer_start(&p->chunk_timer, on_chunk_timer, 1, 0);
}
/* Returns false after failing the link. A damaged file is sent without content. */
static bool send_file(struct primary *p, const struct segment *segment)
{
    OWNED(bytes_buffer) content = {0};
    int rc = segment_read(&p->replication->buffer, segment, &content);
    if (rc == ERR_IO) {
        fail_link(p, "the primary cannot read a file of its queues");
        return false;
    }
    if (rc != 0) content.length = 0;
    p->seeded_serial = segment->serial;
    input_record_write(
        net_stream_out(p->link),
        &(struct input_record){.kind = INPUT_SEGMENT, .number = segment->id, .payload = bytes_buffer_view(&content)});
    return true;
}
/* Precedes each snapshot. Returns false after failing the link. */
static bool send_program(struct primary *p)
{
    if (replication_is_converting(p->replication)) {
        fail_link(p, "the primary is converting its state");
        return false;
    }
    input_record_write(net_stream_out(p->link),
                       &(struct input_record){.kind = INPUT_PROGRAM,
                                              .subscription = PROGRAM_STARTS_LOG,
                                              .payload = bytes_buffer_view(&p->replication->copy.program)});
    return true;
}
static void send_inline_snapshot(struct primary *p)
{
    /* After a failed child process, the snapshot also refers to the files that were written since the fork. */
    for (const struct segment *file; (file = buffer_next_file(&p->replication->buffer, p->seeded_serial)) != NULL;)
        if (!send_file(p, file)) return;
    drop_snapshot(p);
    p->sent = 1;
    thread_activity.is_writing_snapshot = true;
    replication_write_snapshot(p->replication, net_stream_out(p->link));
    thread_activity.is_writing_snapshot = false;
    p->snapshot_bytes = net_stream_unsent_bytes(p->link);
    write_out(p);
}
static void on_snapshot_done(void *self, struct bytes_buffer *bytes)
{
    struct primary *p = self;
    primary_replicate_hash(p->replication); /* The hash must not span an inline snapshot. */
    p->snapshot = NULL;
    if (bytes == NULL) {
        log_standby_event(p, EVENT_STANDBY_WAITING, "the child process that writes the snapshot failed or timed out");
        if (send_program(p)) send_inline_snapshot(p); /* An edit may have followed the fork. */
        return;
    }
    p->state = *bytes;
    *bytes = (struct bytes_buffer){0};
    send_chunk(p);
}
static void start_snapshot(struct primary *p)
{
    if (!send_program(p)) return;
    primary_replicate_hash(p->replication); /* The new standby's first hash starts at its snapshot. */
    p->phase = REPLICATION_COPYING;
    p->sent = 1;
    p->acked = p->flushed = 0;
    p->snapshot_bytes = 0;
    p->round = (struct sync_round){0};
    if (p->has_connect_problem) mem_free_at(&p->sync_problem);
    p->snapshot =
        fork_snapshot_begin(p->replication, &(struct fork_snapshot_events){.self = p, .done = on_snapshot_done});
    if (p->snapshot == NULL) send_inline_snapshot(p);
}
static void on_response_timer(uv_timer_t *timer)
{
    struct primary *p = container_of(timer, struct primary, timer);
    fail_link(p, net_stream_timeout_reason(p->link, "no response"));
}
static void seed(struct primary *p);
static void on_seed_timer(uv_timer_t *timer)
{
    seed(container_of(timer, struct primary, chunk_timer));
}
/* Sends one segment file per loop iteration. The snapshot is taken when none is left, so it refers to no other file. */
static void seed(struct primary *p)
{
    const struct segment *segment = buffer_next_file(&p->replication->buffer, p->seeded_serial);
    (void)uv_timer_stop(&p->chunk_timer);
    (void)uv_timer_stop(&p->timer);
    if (segment == NULL) {
        start_snapshot(p);
        return;
    }
    if (!send_file(p, segment)) return;
    net_stream_flush(p->link);
    (void)uv_timer_start(&p->timer, on_response_timer, SNAPSHOT_TIMEOUT_MS, 0);
    if (net_stream_unsent_bytes(p->link) == 0) (void)uv_timer_start(&p->chunk_timer, on_seed_timer, 1, 0);
}
static void on_drained(void *self)
{
    struct primary *p = self;
    if (p->phase == REPLICATION_SEEDING)
        seed(p);
    else if (p->state.length > 0)
        send_chunk(p);
}
static void read_handshake(struct primary *p, struct bytes bytes)
{
    struct http_head head;
    size_t length;
    bytes_buffer_append(&p->in, bytes.data, bytes.length);
    if (!http_head_try_read_response(&p->in, &p->scanned, &head, &length)) return;
    if (head.status == 101) {
        p->in.length = 0;
        p->phase = REPLICATION_SEEDING;
        p->seeded_serial = 0;
        seed(p);
        return;
    }
    if (head.status == 426 && !p->is_refusal_logged)
        log_standby_event(p, EVENT_STANDBY_REFUSED, "the workers run incompatible versions");
    p->is_refusal_logged = head.status == 426;
    /* A target that is still preparing has not failed. The coordinators limit that wait. */
    if (head.status == 503 && is_target(p) && p->failures == FAILURES_REPORTED) p->failures--;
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
    text_append_format(
        &request, "GET %s HTTP/1.1\r\nhost: %s\r\nupgrade: " REPLICATION_PROTOCOL "\r\nconnection: Upgrade\r\n\r\n",
        url.target, url.authority);
    bytes_buffer_append(net_stream_out(p->link), request.data, request.length);
    net_stream_flush(p->link);
}
static void on_bytes(void *self, struct bytes bytes)
{
    struct primary *p = self;
    if (p->phase == REPLICATION_CONNECTING)
        read_handshake(p, bytes);
    else if (p->phase == REPLICATION_SEEDING)
        fail_link(p, "the standby responded before it had a snapshot");
    else
        read_acks(p, bytes);
}
static void on_end(void *self, const char *reason)
{
    fail_link(self, reason);
}
static const struct net_stream_events link_events = {
    .on_open = on_open, .on_bytes = on_bytes, .on_end = on_end, .on_drained = on_drained};

static bool acquire_snapshot_permit(struct primary *p)
{
    struct data_thread *thread = p->replication->thread;
    if (replication_state_bytes(p->replication) < SNAPSHOT_INLINE_BYTES) return true;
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
    const struct tls_files *files = p->replication->peers;
    p->phase = REPLICATION_CONNECTING;
    if (url_parse(&url, p->url, URL_HTTP, NULL) != 0) {
        fail_link(p, "the standby's address is not a valid URL");
        return;
    }
    if (url.is_tls && p->tls == NULL &&
        tls_context_open(&p->tls, TLS_CLIENT, files == NULL ? &(struct tls_files){0} : files) != 0) {
        fail_link(p, "cannot load the TLS files of this worker");
        return;
    }
    struct net_stream_target target = {.host = url.host, .port = url.port, .tls = url.is_tls ? p->tls : NULL};
    p->link = net_stream_open(&p->replication->thread->loop, &target, &link_events, p);
    (void)uv_timer_start(&p->timer, on_response_timer, HANDSHAKE_MS, 0);
}
static void flush_link(struct primary *p)
{
    if (!is_replicating(p)) return;
    if (p->pending.length > LAG_BYTES_MAX) {
        fail_link(p, TOO_SLOW);
        return;
    }
    if (is_snapshot_pending(p) || p->flushed == p->sent) return;
    write_out(p);
    if (p->phase == REPLICATION_COPYING && net_stream_unsent_bytes(p->link) > LAG_BYTES_MAX + p->snapshot_bytes)
        fail_link(p, TOO_SLOW);
}

void primary_flush(struct replication *replication)
{
    EACH_LINK (p, replication) flush_link(p);
}

/* ---- Lifecycle ---- */
static struct primary *link_new(struct replication *replication)
{
    struct primary *p = mem_zalloc(sizeof *p);
    p->replication = replication;
    (void)uv_timer_init(&replication->thread->loop, &p->timer);
    (void)uv_timer_init(&replication->thread->loop, &p->chunk_timer);
    return p;
}

static void configure_link(struct primary *p, const struct run_standby *standby, uint32_t silence_ms)
{
    if (p->epoch == standby->epoch) return;
    if (p->phase == REPLICATION_IN_SYNC) record_dropout(p, "the coordinators removed it; see 'perun events'");
    drop_link(p);
    p->phase = REPLICATION_NONE;
    p->epoch = standby->epoch;
    p->silence_ms = silence_ms;
    p->failures = 0;
    p->is_refusal_logged = false;
    mem_free_at(&p->sync_problem);
    mem_replace(&p->url, standby->url);
    primary_report_committed(p->replication);
    if (p->epoch != 0) connect_to_standby(p);
}

void primary_configure(struct replication *replication, const struct standby_config *config)
{
    if (replication->primary == NULL && config->standby.epoch == 0 && config->target.epoch == 0) return;
    if (replication->primary == NULL) replication->primary = link_new(replication);
    if (replication->target == NULL && config->target.epoch != 0) replication->target = link_new(replication);
    EACH_LINK (p, replication) configure_link(p, is_target(p) ? &config->target : &config->standby, config->silence_ms);
}
static void on_closed(uv_handle_t *handle)
{
    struct primary *p = container_of((uv_timer_t *)(void *)handle, struct primary, timer);
    tls_context_close(p->tls);
    bytes_buffer_free(&p->in);
    free(p->url);
    free(p->sync_problem);
    free(p->dropout_cause);
    free(p);
}
static void on_chunk_timer_closed(uv_handle_t *handle)
{
    uv_close((uv_handle_t *)&container_of((uv_timer_t *)(void *)handle, struct primary, chunk_timer)->timer, on_closed);
}
void primary_close(struct replication *replication)
{
    EACH_LINK (p, replication) {
        drop_link(p);
        uv_close((uv_handle_t *)&p->chunk_timer, on_chunk_timer_closed);
    }
    replication->primary = replication->target = NULL;
}
