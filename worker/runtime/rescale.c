/* Publishes the rescale marker and stops a replica when the marker arrives. */
#include "worker/runtime/rescale.h"

#include "common/base/mem.h"
#include "worker/runtime/instance.h"

#define WAIT_MS 5000u /* Timeout for the marker or the successor. Other replicas wait twice as long for the state. */
#define MARKER "[]" /* An empty batch is harmless to pipelines whose wildcard matches the fallback topic. */

/* Returns the marker topic for brokers such as ejabberd, which forbid publishing to topics that start with $. */
static const char *fallback_topic(const struct rescale *rescale)
{
    return rescale->topic + (rescale->topic[0] == '$');
}

/* ---- Setup ---- */
/* Finds the only source channel, or returns the reason that no barrier is possible. Messages on different connections
 * have no defined order. */
static const char *find_channel(struct instance *instance, struct channel **out)
{
    struct channel *found = NULL;
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        struct channel *channel = &instance->channels[i];
        if (channel->filters_count == 0) continue;
        if (found != NULL) return "the pipeline reads from more than one connection";
        found = channel;
    }
    if (found == NULL) return "the pipeline has no broker input";
    if (found->class->acks_early) return "the input connector uses `client: paho`";
    for (uint32_t i = 0; i < found->filters_count; i++) {
        if (found->filters[i].qos == 0 || !found->is_persistent) return "an input uses `qos: 0` or `clean: true`";
        if (text_starts_with(text_of(found->filters[i].filter), "$share/"))
            return "an input uses a shared subscription (`share`)";
    }
    *out = found;
    return NULL;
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
    channel->filters = mem_realloc_array(channel->filters, channel->filters_count + 2, sizeof *channel->filters);
    channel->filters[channel->filters_count++] =
        (struct connection_filter){.filter = mem_strdup(rescale->topic), .qos = 1};
    channel->filters[channel->filters_count++] =
        (struct connection_filter){.filter = mem_strdup(fallback_topic(rescale)), .qos = 1};
    channel->has_marker = true;
    rescale->fallback = RESCALE_FALLBACK_SUBSCRIBED;
    return NULL;
}
void rescale_free(struct rescale *rescale)
{
    free(rescale->topic);
    free(rescale->urls);
    text_builder_free(&rescale->failure);
    text_builder_free(&rescale->reset_streams);
}

/* ---- Waiting for the marker and the successor ---- */
static struct channel *marked_channel(const struct instance *instance)
{
    for (uint32_t i = 0; i < instance->channels_count; i++)
        if (instance->channels[i].has_marker) return &instance->channels[i];
    return NULL;
}
static void abandon_barrier(struct channel *channel, const char *why)
{
    channel->has_marker = false;
    channel->instance->rescale.is_reached = false;
    channel->instance->rescale.skip_reason = why;
}
static void wait_for(struct instance *instance, uint64_t ms)
{
    instance->rescale.until_ms = uv_now(&instance->thread->loop) + ms;
    instance_arm_timer(instance);
}
/* The fallback filter is removed first, because the $ topic alone is sufficient. */
bool rescale_on_refused(struct channel *channel)
{
    struct rescale *rescale = &channel->instance->rescale;
    if (!channel->has_marker || channel->filters_count == 0) return false;
    free(channel->filters[--channel->filters_count].filter);
    if (rescale->fallback == RESCALE_FALLBACK_NONE)
        abandon_barrier(channel,
                        "the broker refused a subscription to " RUN_BARRIER_TOPICS "#; allow it in the broker's ACL");
    rescale->fallback = RESCALE_FALLBACK_NONE;
    return true;
}
static void publish_marker(struct channel *channel, const char *topic)
{
    channel_publish(channel, &(struct connection_publication){
                                 .topic = text_of(topic), .payload = bytes_of(MARKER, sizeof MARKER - 1), .qos = 1});
    instance_flush(channel->instance);
}
static bool is_fallback_topic(const struct rescale *rescale, struct text topic)
{
    return rescale->topic != NULL && text_is(topic, fallback_topic(rescale));
}
/* The timer publishes the fallback marker, because this callback may run inside a publish call. */
bool rescale_on_marker_refused(struct channel *channel, struct text topic, const char *reason)
{
    struct rescale *rescale = &channel->instance->rescale;
    if (!text_starts_with(topic, RUN_BARRIER_TOPICS) && !is_fallback_topic(rescale, topic)) return false;
    if (rescale->fallback != RESCALE_FALLBACK_SUBSCRIBED || !rescale->is_due) {
        channel_log_refused(channel, topic, reason);
        return true;
    }
    rescale->fallback = RESCALE_FALLBACK_DUE;
    wait_for(channel->instance, 0);
    return true;
}
void rescale_close(struct instance *instance)
{
    struct rescale *rescale = &instance->rescale;
    struct channel *channel = marked_channel(instance);
    if (instance->is_closing) return;
    rescale->is_due = true;
    wait_for(instance, channel == NULL || rescale->is_reached ? 0 : WAIT_MS);
    if (channel != NULL && instance->replica == 0 && !rescale->is_reached) publish_marker(channel, rescale->topic);
}
void rescale_on_timeout(struct instance *instance)
{
    struct rescale *rescale = &instance->rescale;
    struct channel *channel = marked_channel(instance);
    rescale->until_ms = 0;
    if (!rescale->is_due) {
        if (channel == NULL) return;
        abandon_barrier(channel, "the replica timed out at the rescale marker while waiting for a coordinator");
        channel_on_capacity(channel);
        return;
    }
    if (channel != NULL && !rescale->is_reached && rescale->fallback == RESCALE_FALLBACK_DUE) {
        rescale->fallback = RESCALE_FALLBACK_PUBLISHED;
        wait_for(instance, WAIT_MS);
        publish_marker(channel, fallback_topic(rescale));
        return;
    }
    if (channel != NULL && !rescale->is_reached)
        abandon_barrier(
            channel,
            "the rescale marker did not arrive in time; let any backlog drain first, and allow " RUN_BARRIER_TOPICS
            "# at the broker");
    instance->is_handed_over = true;
    instance_close(instance, CONNECTION_KEEP_SESSION);
}

/* ---- Messages ---- */
static void on_marker(struct channel *channel)
{
    struct instance *instance = channel->instance;
    instance->rescale.is_reached = true;
    for (uint32_t i = 0; i < instance->channels_count; i++)
        if (instance->channels[i].is_retired && !instance->channels[i].is_drained)
            abandon_barrier(channel, "the broker session of an earlier version still had unprocessed inputs");
    if (instance->rescale.is_due || instance->rescale.is_reached)
        wait_for(instance, instance->rescale.is_due ? 0 : WAIT_MS);
}
const struct connection_message *rescale_inspect(struct channel *channel, const struct connection_message *message,
                                                 struct connection_message *scratch)
{
    struct instance *instance = channel->instance;
    struct rescale *rescale = &instance->rescale;
    bool is_fallback = is_fallback_topic(rescale, message->topic);
    if (is_fallback || (message->topic.length > 0 && message->topic.data[0] == '$' &&
                        text_starts_with(message->topic, RUN_BARRIER_TOPICS))) {
        if (channel->has_marker && (is_fallback || text_is(message->topic, rescale->topic))) on_marker(channel);
        return NULL;
    }
    if (channel->has_marker && !message->is_retained)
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
