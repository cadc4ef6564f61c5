/* A takeover from start to end (ADR 0013). When a primary and its standby lose each other, either one may be the
 * survivor. The source's session decides between them, because only one connection can own it.
 *
 * On the primary:
 * 1. The standby catches up. From then on, the effects of each input wait for its acknowledgement (deferred.c).
 * 2. The primary arms the fence and instructs the standby to check it before a takeover.
 * 3. The primary loses the standby. Outputs stay deferred until the standby is removed or the fence is set.
 *
 * On the standby, after the coordinators have promoted it and the host has stopped its acknowledgements:
 * 4. The instance opens and queues the outputs whose delivery the primary did not report.
 * 5. It connects with muted channels. This takes the session, so the old primary can no longer set the fence.
 * 6. It checks the fence. Without one it resumes processing. Otherwise its state is stale and it never runs. */
#include "worker/runtime/takeover.h"

#include <inttypes.h>

#include "common/base/log.h"
#include "common/base/mem.h"
#include "worker/replication/journal.h"
#include "worker/replication/standby.h"
#include "worker/replication/standby_link.h"
#include "worker/runtime/runtime.h"

#define DISCONNECTS_MAX 2u /* A single disconnect may be a coincidence. */

/* Returns the first channel with a persistent session, which is the same for every instance of a program. Returns NULL
 * if there is none, or if any source channel cannot be muted. */
static struct channel *fence_channel(const struct instance *instance)
{
    struct channel *first = NULL;
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        struct channel *channel = &instance->channels[i];
        if (channel->is_retired || channel->class->source == NULL) continue;
        if (channel->class->log != NULL && !channel->has_inputs) continue;
        if (channel->class->fence == NULL) return NULL;
        if (first == NULL && channel->data->session.is_persistent) first = channel;
    }
    return first;
}

uint64_t takeover_fence_session(const struct instance *instance)
{
    const struct channel *channel = fence_channel(instance);
    if (channel == NULL) return 0;
    const struct source_session *session = &channel->data->session;
    return (uint64_t)session->address << 32 | bytes_crc32c(0, session->id, strlen(session->id));
}

static bool can_request(const struct channel *channel)
{
    return channel != NULL && !instance_is_closing(channel->instance) &&
           (channel->data->phase == CHANNEL_SUBSCRIBING || channel->data->phase == CHANNEL_READY);
}

static struct fence_failure send_request(const struct channel *channel, enum fence_request request, uint32_t attempt)
{
    static const enum fence_phase phases[] = {
        [FENCE_ARM] = FENCE_ARMING, [FENCE_SET] = FENCE_SETTING, [FENCE_CHECK] = FENCE_CHECKING};
    struct fence_failure failure = channel->class->fence->request(channel->data->connection, request, attempt);
    if (failure.cause == NULL) fence_enter(&channel->instance->data->fence, phases[request]);
    return failure;
}

static void report_standby(struct instance *instance, enum report_kind kind)
{
    struct instance_report *report = mem_zalloc(sizeof *report);
    report->kind = kind;
    report->number = primary_standby_epoch(instance->replication);
    instance_report(instance, report);
}

/* ---- 1. The standby catches up ---- */

/* A log cannot store a fence, so its pipeline always waits for the coordinators. */
static bool reads_log(const struct instance *instance)
{
    for (uint32_t i = 0; i < instance->channels_count; i++)
        if (instance->channels[i].class->log != NULL && instance->channels[i].has_inputs) return true;
    return false;
}

void instance_set_standby(struct instance *instance, const struct standby_config *config)
{
    struct fence *fence = &instance->data->fence;
    if (instance_is_closing(instance) || primary_standby_epoch(instance->replication) == config->standby.epoch) return;
    fence->is_allowed = config->standby.may_fence && !reads_log(instance);
    fence->announced_at = fence->target_epoch = 0;
    primary_configure(instance->replication, config);
}

void takeover_on_in_sync(struct instance *instance)
{
    report_standby(instance, REPORT_STANDBY_IN_SYNC);
    for (uint32_t i = 0; i < instance->channels_count; i++) channel_replicate_hint(&instance->channels[i]);
}

/* ---- 2. The primary arms the fence ---- */

static void disable_fencing(struct instance *instance, struct fence_failure failure)
{
    fence_enter(&instance->data->fence, FENCE_UNAVAILABLE);
    log_event(EVENT_FENCE_REFUSED, "pipeline=%s cause=%s fix=%s", log_quote(instance->label), log_quote(failure.cause),
              log_quote(failure.fix));
}

static void announce_fence(struct instance *instance)
{
    struct fence *fence = &instance->data->fence;
    if (primary_phase(instance->replication) != REPLICATION_IN_SYNC || fence->announced_at != 0) return;
    primary_replicate(instance->replication,
                      &(struct input_record){.kind = INPUT_FENCE, .number = FENCE_CHECKS_MAX + 1});
    fence->announced_at = primary_await(instance->replication, URGENCY_NOW);
    primary_flush(instance->replication);
}

/* Arming removes an old fence. A muted channel must not do that, because the standby has not responded since the
 * channel connected. It may have taken over and set a fence of its own. */
void takeover_arm_fence(struct instance *instance)
{
    const struct fence *fence = &instance->data->fence;
    if (!fence->is_allowed || primary_phase(instance->replication) != REPLICATION_IN_SYNC) return;
    if (fence->phase == FENCE_ARMED) announce_fence(instance);
    if (fence->phase != FENCE_IDLE) return;
    const struct channel *channel = fence_channel(instance);
    if (channel != NULL && (!can_request(channel) || channel->data->connection->is_muted)) return;
    struct fence_failure failure = channel == NULL ? FENCE_NO_SESSION : send_request(channel, FENCE_ARM, 0);
    if (failure.cause != NULL) disable_fencing(instance, failure);
}

static void on_armed(struct instance *instance)
{
    fence_enter(&instance->data->fence, FENCE_ARMED);
    instance->data->fence.disconnects = 0;
    announce_fence(instance);
}

/* ---- 3. The primary loses its standby ---- */

void takeover_on_lost(struct instance *instance)
{
    report_standby(instance, REPORT_STANDBY_LOST);
}

/* Only the connection that armed the fence may set it. Between two connections, the standby may have taken the session
 * and passed its check. Returns true if a request was sent. */
static bool set_fence(struct instance *instance)
{
    struct fence *fence = &instance->data->fence;
    const struct channel *channel = fence_channel(instance);
    if (primary_phase(instance->replication) != REPLICATION_LOST || fence->phase != FENCE_ARMED ||
        !can_request(channel))
        return false;
    if (fence->announced_at == 0 || primary_acked(instance->replication) < fence->announced_at) return false;
    fence->target_epoch = primary_standby_epoch(instance->replication);
    return send_request(channel, FENCE_SET, 0).cause == NULL;
}

/* A standby that closed the socket has usually crashed, so it is fenced immediately. */
void takeover_on_hung_up(struct instance *instance)
{
    (void)set_fence(instance);
}

/* A silent standby may be on the coordinators' side of a partition, so it was given time to take over. It did not do
 * so if all sources are still connected. */
void takeover_on_still_lost(struct instance *instance)
{
    for (uint32_t i = 0; i < instance->channels_count; i++)
        if (instance->channels[i].data->session.filters_count > 0 && instance->channels[i].data->phase != CHANNEL_READY)
            return;
    (void)set_fence(instance);
}

static void on_set(struct instance *instance)
{
    struct fence *fence = &instance->data->fence;
    fence_enter(fence, FENCE_IDLE);
    if (fence->target_epoch == 0 || instance_is_closing(instance)) return;
    log_event(EVENT_STANDBY_FENCED, "pipeline=%s standby_epoch=%" PRIu64, log_quote(instance->label),
              fence->target_epoch);
    fence->target_epoch = 0;
    primary_continue_alone(instance->replication);
}

/* ---- 4. The promoted standby opens ---- */

static void resume_processing(struct instance *instance);
static const char *start_check(const struct channel *channel);

/* The hint is reliable only for a live standby that will check the fence. A journal may be outdated, and only the
 * fence check proves that the primary did not continue alone. */
uint64_t takeover_recovery_hint(const struct channel *channel)
{
    const struct replication *replication = channel->instance->replication;
    bool is_newest = standby_is_live(replication) && replication_needs_fence_check(replication);
    return is_newest ? channel->data->standby_outputs.recovery_hint : 0;
}

static void republish(void *arg, const struct connection_publication *publication)
{
    struct channel *channel = arg;
    struct metric *repeated = channel->instance->replication->series.outputs_repeated;
    if (repeated != NULL) metric_add(repeated, 1);
    channel_publish(channel, publication);
}

/* Commits the outputs that the previous instance delivered, which precede the first queued one. */
static void commit_delivered(const struct channel *channel)
{
    struct connection *connection = channel->data->connection;
    if (connection != NULL) connection->sink_state = channel->data->sink_state;
    uint64_t first = connection == NULL || connection->outbox == NULL ? 0 : outbox_first_number(connection->outbox);
    channel_commit(channel, first > 0 ? first - 1 : channel->data->last_output_number);
}

/* Every instance starts here. One that starts empty or from a savepoint has no buffered outputs. */
void takeover_promote(struct instance *instance)
{
    instance_publish_pending_outputs(instance);
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        channel_each_buffered(&instance->channels[i], republish, &instance->channels[i]);
        commit_delivered(&instance->channels[i]);
    }
    instance_drop_buffered(instance);
    if (instance->replication->standby != NULL) pipeline_reset_counters(instance->pipeline);
    standby_stop(instance->replication);
    instance_start_series(instance);
    pipeline_finish_import(instance->pipeline);
    if (!replication_needs_fence_check(instance->replication)) replication_claim_state(instance->replication);
    journal_open(instance->replication);
    /* Only a standalone worker opens a copy whose fence it cannot check. In a cluster, the host declines it. */
    if (replication_needs_fence_check(instance->replication) && fence_channel(instance) == NULL)
        resume_processing(instance);
}

/* ---- 5. It takes the session ---- */

/* A primary that reconnects is muted too, until its standby responds. It may have taken the session from a standby
 * that already took over. */
const char *takeover_on_connected(struct channel *channel)
{
    struct instance *instance = channel->instance;
    bool must_ping = primary_is_deferring(instance->replication),
         must_check = replication_needs_fence_check(instance->replication);
    channel->data->connections++;
    if (channel->class->source == NULL) return NULL;
    channel->data->connection->is_muted = must_ping || must_check;
    if (must_ping) {
        primary_ping(instance->replication);
        defer_unmute(channel);
    }
    if (!must_check || instance->data->fence.phase == FENCE_STALE || channel != fence_channel(instance)) return NULL;
    return start_check(channel);
}

/* ---- 6. It checks the fence ---- */

static void record_unchecked(struct replication *replication, uint32_t unchecked)
{
    replication->fence_unchecked = unchecked;
    if (replication->journal == NULL) return;
    journal_append(replication, &(struct input_record){.kind = INPUT_FENCE, .number = unchecked});
    journal_flush(replication);
}

static void mark_stale(struct instance *instance, const char *cause)
{
    fence_enter(&instance->data->fence, FENCE_STALE);
    log_event(EVENT_STANDBY_STALE, "pipeline=%s epoch=%" PRIu64 " cause=%s", log_quote(instance->label),
              instance->epoch, log_quote(cause));
    /* The copy is kept for a possible reset, but any later check of it must fail too. */
    record_unchecked(instance->replication, 1);
    instance_report_kind(instance, REPORT_STALE);
}

static const char *start_check(const struct channel *channel)
{
    struct replication *replication = channel->instance->replication;
    if (replication->fence_unchecked == 1) {
        mark_stale(channel->instance, "no fence check has succeeded");
        return NULL;
    }
    /* Journal the attempt first, because a crash could lose the response after the attempt is used up. */
    record_unchecked(replication, replication->fence_unchecked - 1);
    return send_request(channel, FENCE_CHECK, replication->fence_unchecked - 1).cause;
}

static void resume_processing(struct instance *instance)
{
    replication_claim_state(instance->replication);
    record_unchecked(instance->replication, 0);
    standby_link_drop_lingering(instance->replication);
    for (uint32_t i = 0; i < instance->channels_count; i++) channel_unmute(&instance->channels[i]);
    if (!instance->data->time.has_restarted) instance_advance_soon(instance);
    instance_resume_inputs(instance);
}

/* A closing instance ignores the result, and its successor checks again. */
static void on_checked(struct instance *instance, const char *cause)
{
    if (instance_is_closing(instance)) return;
    if (cause != NULL) {
        mark_stale(instance, cause);
        return;
    }
    fence_enter(&instance->data->fence, FENCE_IDLE);
    resume_processing(instance);
}

/* ---- Connection callbacks ---- */

void takeover_on_fence(void *self, struct fence_failure failure)
{
    struct instance *instance = ((struct channel *)self)->instance;
    enum fence_phase phase = instance->data->fence.phase;
    if (phase == FENCE_CHECKING)
        on_checked(instance, failure.cause);
    else if (failure.cause != NULL)
        disable_fencing(instance, failure);
    else if (phase == FENCE_ARMING)
        on_armed(instance);
    else
        on_set(instance);
}

void takeover_on_ended(struct channel *channel)
{
    struct fence *fence = &channel->instance->data->fence;
    if (channel != fence_channel(channel->instance)) return;
    if (fence->phase == FENCE_IDLE || fence->phase == FENCE_UNAVAILABLE || fence->phase == FENCE_STALE) return;
    if (fence->phase == FENCE_ARMING && ++fence->disconnects == DISCONNECTS_MAX)
        disable_fencing(channel->instance,
                        (struct fence_failure){"the connection ended twice before the broker responded",
                                               channel->class->fence->disconnect_fix});
    else
        fence_enter(fence, FENCE_IDLE);
}
