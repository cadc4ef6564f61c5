/* Publishes the rescale marker and stops a replica when the marker arrives. */
#include "worker/runtime/rescale.h"

#include "common/base/mem.h"
#include "worker/runtime/runtime.h"

#define WAIT_MS 5000u /* Timeout for the marker. Other replicas wait twice as long for the state. */
#define BACKLOG_CHECK_MS 250u
#define BACKLOG_REPORT_CHECKS 4u /* The delay is reported after this many checks. */
#define BACKLOG_CHECKS_MAX (600000u / BACKLOG_CHECK_MS) /* A very busy source may never appear quiet. */

/* ---- Setup ---- */
/* Finds the only source channel, or returns the reason that no barrier is possible. Messages on different connections
 * have no defined order. */
static const char *find_channel(struct instance *instance, struct channel **out)
{
    struct channel *found = NULL;
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        struct channel *channel = &instance->channels[i];
        if (channel->data->session.filters_count == 0) continue;
        if (found != NULL) return "the pipeline reads from more than one connection";
        found = channel;
    }
    if (found == NULL) return "the pipeline has no broker input";
    const struct source_ops *source = found->class->source;
    if (source->barrier == NULL) return "the input connector does not support rescaling";
    *out = found;
    return source->barrier->unsupported_reason(&found->data->session, &found->params);
}
const char *rescale_init(struct instance *instance, const struct run_barrier *request)
{
    struct rescale *rescale = &instance->rescale;
    struct channel *channel = NULL;
    if (request->phase == RUN_BARRIER_NONE || instance->partition_key == NULL) return NULL;
    const char *reason = instance->is_stateful ? find_channel(instance, &channel) : "the pipeline is stateless";
    if (reason != NULL) return reason;
    *rescale = (struct rescale){.phase = request->phase,
                                .id = request->id,
                                .from = request->from,
                                .to = request->to,
                                .topic = mem_strdup(request->topic),
                                .urls = mem_strdup(request->urls == NULL ? "" : request->urls),
                                .last_input = RESCALE_NO_INPUT};
    if (rescale->phase != RUN_BARRIER_PENDING) return NULL;
    uint32_t routes = channel->class->source->barrier->subscribe(&channel->data->session, rescale->topic);
    instance->data->barrier = (struct barrier){.phase = BARRIER_WAITING, .channel = channel->index, .routes = routes};
    return NULL;
}
void rescale_free(struct rescale *rescale)
{
    free(rescale->topic);
    free(rescale->urls);
    text_builder_free(&rescale->failure);
    text_builder_free(&rescale->reset_streams);
}

/* ---- The outcome ---- */

bool rescale_has_share(const struct instance *instance)
{
    enum barrier_phase phase = instance->data->barrier.phase;
    return instance->rescale.phase == RUN_BARRIER_PENDING && (phase == BARRIER_REACHED || phase == BARRIER_NONE);
}

struct barrier_outcome rescale_outcome(const struct instance *instance)
{
    bool is_reached = instance->data->barrier.phase == BARRIER_REACHED;
    return (struct barrier_outcome){instance->rescale.id, is_reached ? instance->rescale.last_input : 0};
}

void rescale_restore(struct instance *instance, struct barrier_outcome outcome)
{
    if (instance->rescale.phase != RUN_BARRIER_PENDING || instance->rescale.id != outcome.id) return;
    instance->data->barrier.phase = outcome.last_input != 0 ? BARRIER_REACHED : BARRIER_NONE;
    instance->rescale.last_input = outcome.last_input;
}

/* `skip_reason` is NULL if the replica stops at the marker. */
static void end_barrier(struct instance *instance, const char *skip_reason)
{
    instance->data->barrier.phase = skip_reason == NULL ? BARRIER_REACHED : BARRIER_NONE;
    instance->rescale.skip_reason = skip_reason;
    struct barrier_outcome outcome = rescale_outcome(instance);
    replication_append(
        instance->replication,
        &(struct input_record){.kind = INPUT_BARRIER, .number = outcome.id, .position.offset = outcome.last_input});
    replication_flush(instance->replication);
}

/* ---- Waiting for the marker ---- */

static bool has_barrier(const struct channel *channel)
{
    const struct barrier *barrier = &channel->instance->data->barrier;
    return barrier->phase != BARRIER_NONE && barrier->channel == channel->index;
}

static const struct barrier_ops *ops_of(const struct instance *instance)
{
    return instance->channels[instance->data->barrier.channel].class->source->barrier;
}

static enum marker_kind classify(const struct channel *channel, struct text topic)
{
    const struct source_ops *source = channel->class->source;
    if (source == NULL || source->barrier == NULL) return MARKER_NONE;
    return source->barrier->classify(channel->instance->rescale.topic, topic);
}

static void on_timeout(uv_timer_t *timer);

static void wait_for(struct instance *instance, uint64_t ms)
{
    if (!instance_is_closing(instance))
        (void)uv_timer_start(&instance->data->barrier.timer, on_timeout, timer_wait_ms(ms, 0), 0);
}

/* Removes the last route, because one route is sufficient. */
bool rescale_on_refused(struct channel *channel)
{
    struct instance *instance = channel->instance;
    struct source_session *session = &channel->data->session;
    if (instance->data->barrier.routes == 0 || instance->data->barrier.channel != channel->index ||
        session->filters_count == 0)
        return false;
    free(session->filters[--session->filters_count].filter);
    /* A replica that restarted at the marker no longer needs a route. */
    if (--instance->data->barrier.routes == 0 && !rescale_has_share(instance))
        end_barrier(instance, ops_of(instance)->refused_reason);
    return true;
}

static void publish_marker(struct instance *instance)
{
    const struct barrier *barrier = &instance->data->barrier;
    struct connection_publication marker = ops_of(instance)->marker(instance->rescale.topic, barrier->route);
    channel_publish(&instance->channels[barrier->channel], &marker);
    instance_flush(instance);
}

/* The timer publishes the next marker, because this callback may run inside a publish call. */
bool rescale_on_marker_refused(struct channel *channel, struct text topic, const char *reason)
{
    struct barrier *barrier = &channel->instance->data->barrier;
    if (classify(channel, topic) == MARKER_NONE) return false;
    if (barrier->phase == BARRIER_REACHED) return true; /* The marker of another replica arrived first. */
    if (barrier->phase != BARRIER_WAITING || !barrier->is_due || barrier->route + 1 >= barrier->routes) {
        instance_log_refused(channel->instance, text_of(channel->name), topic, reason);
        return true;
    }
    barrier->phase = BARRIER_REROUTING;
    wait_for(channel->instance, 0);
    return true;
}

/* Every replica publishes a marker, because any other replica may be down. All of them stop at the first one. */
void rescale_await_marker(struct instance *instance)
{
    struct barrier *barrier = &instance->data->barrier;
    if (instance_is_closing(instance) || (barrier->is_due && barrier->phase == BARRIER_WAITING)) return;
    barrier->is_due = true;
    wait_for(instance, barrier->phase == BARRIER_WAITING ? WAIT_MS : 0);
    if (barrier->phase == BARRIER_WAITING) publish_marker(instance);
}

/* True if the channel was not connected during the whole wait. */
static bool was_interrupted(const struct instance *instance)
{
    const struct channel_data *channel = instance->channels[instance->data->barrier.channel].data;
    return channel->phase != CHANNEL_READY || uv_now(&instance->thread->loop) - channel->takeover.up_ms < WAIT_MS;
}

/* The marker is queued behind the session's backlog. Extends the wait until a ping shows that nothing is queued.
 * Returns false if the marker is no longer expected. */
static bool wait_for_backlog(struct instance *instance)
{
    struct barrier *barrier = &instance->data->barrier;
    const struct channel *channel = &instance->channels[barrier->channel];
    if (barrier->is_quiet || barrier->backlog_checks == BACKLOG_CHECKS_MAX) return false;
    if (++barrier->backlog_checks == BACKLOG_REPORT_CHECKS) instance_report_kind(instance, REPORT_BARRIER_DELAYED);
    if (!instance->data->loads.is_active) (void)channel->class->source->ping(channel->data->connection);
    wait_for(instance, BACKLOG_CHECK_MS);
    return true;
}

void rescale_on_quiet(const struct channel *channel)
{
    struct barrier *barrier = &channel->instance->data->barrier;
    if (has_barrier(channel) && barrier->backlog_checks > 0) barrier->is_quiet = true;
}

static void on_timeout(uv_timer_t *timer)
{
    struct instance *instance = timer->data;
    struct barrier *barrier = &instance->data->barrier;
    if (barrier->phase == BARRIER_REROUTING) {
        barrier->phase = BARRIER_WAITING;
        barrier->route++;
        wait_for(instance, WAIT_MS);
        publish_marker(instance);
        return;
    }
    if (barrier->phase == BARRIER_WAITING && was_interrupted(instance)) {
        barrier->is_quiet = false;
        barrier->backlog_checks = 0;
        wait_for(instance, WAIT_MS);
        return;
    }
    if (barrier->phase == BARRIER_WAITING && wait_for_backlog(instance)) return;
    if (barrier->phase == BARRIER_WAITING) end_barrier(instance, ops_of(instance)->timeout_reason);
    instance_report_kind(instance, REPORT_BARRIER_DONE);
}

/* ---- Messages ---- */
static void on_marker(struct channel *channel)
{
    struct instance *instance = channel->instance;
    const char *skip_reason = NULL;
    for (uint32_t i = 0; i < instance->channels_count; i++)
        if (instance->channels[i].is_retired && instance->channels[i].data->drain != DRAIN_DONE)
            skip_reason = "the broker session of an earlier version still had unprocessed inputs";
    end_barrier(instance, skip_reason);
    if (instance->data->barrier.is_due) wait_for(instance, 0);
}
const struct connection_message *rescale_inspect(struct channel *channel, const struct connection_message *message,
                                                 struct connection_message *scratch)
{
    struct instance *instance = channel->instance;
    struct rescale *rescale = &instance->rescale;
    enum marker_kind marker = classify(channel, message->topic);
    if (marker != MARKER_NONE) {
        if (marker == MARKER_OF_THIS_BARRIER && has_barrier(channel)) on_marker(channel);
        return NULL;
    }
    if (has_barrier(channel) && !message->is_retained)
        rescale->last_input = bytes_hash(BYTES_HASH_SEED, message->payload.data, message->payload.length) | 2;
    if (message->subscription == instance->partition_replicas) return message;
    /* The message was published before this replica subscribed with the current replica count. Without a completed
     * barrier, it is unknown where the other replicas stopped, so prefer a duplicate to a loss. */
    *scratch = *message;
    if (rescale->completed_to != 0)
        scratch->subscription = instance->partition_replicas;
    else if (rescale->phase >= RUN_BARRIER_REACHED && message->subscription == rescale->from)
        scratch->subscription = PIPELINE_EITHER_COUNT(rescale->from, rescale->to);
    return scratch;
}
