/* Publishes the rescale marker and stops a replica when the marker arrives. */
#include "worker/host/cut.h"

#include "common/base/mem.h"
#include "worker/host/instance.h"

#define WAIT_MS 5000u /* Timeout for the marker or the successor. Other replicas wait twice as long for the state. */
#define MARKER "[]" /* An empty batch is harmless to pipelines whose wildcard matches the fallback topic. */

/* Returns the marker topic for brokers such as ejabberd, which forbid publishing to topics that start with $. */
static const char *plain_topic(const struct cut *cut)
{
    return cut->topic + (cut->topic[0] == '$');
}

/* ---- Setup ---- */
/* Finds the only source channel, or returns the reason that no barrier is possible. Messages on different connections
 * have no defined order. */
static const char *find_lane(struct instance *instance, struct lane **out)
{
    struct lane *found = NULL;
    for (uint32_t i = 0; i < instance->lanes_count; i++) {
        struct lane *lane = &instance->lanes[i];
        if (lane->filters_count == 0) continue;
        if (found != NULL) return "the pipeline reads from more than one connection";
        found = lane;
    }
    if (found == NULL) return "the pipeline has no broker input";
    if (found->class->acks_early) return "the input connector uses `client: paho`";
    for (uint32_t i = 0; i < found->filters_count; i++) {
        if (found->filters[i].qos == 0 || !found->is_kept) return "an input uses `qos: 0` or `clean: true`";
        if (text_starts_with(text_of(found->filters[i].filter), "$share/")) return "an input uses a shared subscription (`share`)";
    }
    *out = found;
    return NULL;
}
const char *cut_make(struct instance *instance, const struct run_cut *order)
{
    struct cut *cut = &instance->cut;
    struct lane *lane = NULL;
    if (order->phase == RUN_CUT_NONE || instance->partition_key == NULL) return NULL;
    const char *lack = instance->has_memory ? find_lane(instance, &lane) : "the pipeline is stateless";
    if (lack != NULL) return lack;
    *cut = (struct cut){ .phase = order->phase, .id = order->id, .from = order->from, .to = order->to, .topic = mem_strdup(order->topic),
                         .urls = mem_strdup(order->urls == NULL ? "" : order->urls), .last_input = CUT_NO_INPUT };
    if (cut->phase != RUN_CUT_AHEAD) return NULL;
    lane->filters = mem_realloc_array(lane->filters, lane->filters_count + 2, sizeof *lane->filters);
    lane->filters[lane->filters_count++] = (struct connection_filter){ .filter = mem_strdup(cut->topic), .qos = 1 };
    lane->filters[lane->filters_count++] = (struct connection_filter){ .filter = mem_strdup(plain_topic(cut)), .qos = 1 };
    lane->has_marker = true;
    cut->plain = CUT_PLAIN_SUBSCRIBED;
    return NULL;
}
void cut_free(struct cut *cut)
{
    free(cut->topic);
    free(cut->urls);
    text_builder_free(&cut->failure);
    text_builder_free(&cut->forgotten);
}

/* ---- Waiting for the marker and the successor ---- */
static struct lane *marked_lane(const struct instance *instance)
{
    for (uint32_t i = 0; i < instance->lanes_count; i++)
        if (instance->lanes[i].has_marker) return &instance->lanes[i];
    return NULL;
}
static void give_up(struct lane *lane, const char *why)
{
    lane->has_marker = false;
    lane->instance->cut.is_reached = false;
    lane->instance->cut.lack = why;
}
static void wait_for(struct instance *instance, uint64_t ms)
{
    instance->cut.until_ms = uv_now(&instance->thread->loop) + ms;
    instance_arm_timer(instance);
}
/* The fallback filter is removed first, because the $ topic alone is sufficient. */
bool cut_on_refused(struct lane *lane)
{
    struct cut *cut = &lane->instance->cut;
    if (!lane->has_marker || lane->filters_count == 0) return false;
    free(lane->filters[--lane->filters_count].filter);
    if (cut->plain == CUT_PLAIN_NONE) give_up(lane, "the broker refused a subscription to " RUN_CUT_TOPICS "#; allow it in the broker's ACL");
    cut->plain = CUT_PLAIN_NONE;
    return true;
}
static void publish_marker(struct lane *lane, const char *topic)
{
    lane_publish(lane, &(struct connection_publication){ .topic = text_of(topic), .payload = bytes_of(MARKER, sizeof MARKER - 1), .qos = 1 });
    instance_flush(lane->instance);
}
static bool is_plain_topic(const struct cut *cut, struct text topic)
{
    return cut->topic != NULL && text_is(topic, plain_topic(cut));
}
/* The timer publishes the fallback marker, because this callback may run inside a publish call. */
bool cut_on_marker_refused(struct lane *lane, struct text topic, const char *reason)
{
    struct cut *cut = &lane->instance->cut;
    if (!text_starts_with(topic, RUN_CUT_TOPICS) && !is_plain_topic(cut, topic)) return false;
    if (cut->plain != CUT_PLAIN_SUBSCRIBED || !cut->is_due) {
        lane_say_refused(lane, topic, reason);
        return true;
    }
    cut->plain = CUT_PLAIN_DUE;
    wait_for(lane->instance, 0);
    return true;
}
void cut_close(struct instance *instance)
{
    struct cut *cut = &instance->cut;
    struct lane *lane = marked_lane(instance);
    if (instance->is_closing) return;
    cut->is_due = true;
    wait_for(instance, lane == NULL || cut->is_reached ? 0 : WAIT_MS);
    if (lane != NULL && instance->replica == 0 && !cut->is_reached) publish_marker(lane, cut->topic);
}
void cut_on_time(struct instance *instance)
{
    struct cut *cut = &instance->cut;
    struct lane *lane = marked_lane(instance);
    cut->until_ms = 0;
    if (!cut->is_due) {
        if (lane == NULL) return;
        give_up(lane, "the replica timed out at the rescale marker while waiting for a coordinator");
        lane_on_room(lane);
        return;
    }
    if (lane != NULL && !cut->is_reached && cut->plain == CUT_PLAIN_DUE) {
        cut->plain = CUT_PLAIN_PUBLISHED;
        wait_for(instance, WAIT_MS);
        publish_marker(lane, plain_topic(cut));
        return;
    }
    if (lane != NULL && !cut->is_reached)
        give_up(lane, "the rescale marker did not arrive in time; let any backlog drain first, and allow " RUN_CUT_TOPICS "# at the broker");
    instance->is_handed_over = true;
    instance_close(instance, CONNECTION_KEEP_SESSION);
}

/* ---- Messages ---- */
static void reach(struct lane *lane)
{
    struct instance *instance = lane->instance;
    instance->cut.is_reached = true;
    for (uint32_t i = 0; i < instance->lanes_count; i++)
        if (instance->lanes[i].is_former && !instance->lanes[i].is_drained) give_up(lane, "the broker session of an earlier version still had unprocessed inputs");
    if (instance->cut.is_due || instance->cut.is_reached) wait_for(instance, instance->cut.is_due ? 0 : WAIT_MS);
}
const struct connection_message *cut_look(struct lane *lane, const struct connection_message *message, struct connection_message *room)
{
    struct instance *instance = lane->instance;
    struct cut *cut = &instance->cut;
    bool is_plain = is_plain_topic(cut, message->topic);
    if (is_plain || (message->topic.length > 0 && message->topic.data[0] == '$' && text_starts_with(message->topic, RUN_CUT_TOPICS))) {
        if (lane->has_marker && (is_plain || text_is(message->topic, cut->topic))) reach(lane);
        return NULL;
    }
    if (lane->has_marker && !message->is_retained) cut->last_input = bytes_hash(BYTES_HASH_SEED, message->payload.data, message->payload.length) | 2;
    if (message->subscription == instance->shared_among) return message;
    /* The message was published before this replica subscribed with the current replica count. Without a completed
     * barrier, it is unknown where the other replicas stopped, so prefer a duplicate to a loss. */
    *room = *message;
    if (cut->made_to != 0) room->subscription = instance->shared_among;
    else if (cut->phase >= RUN_CUT_NOW && message->subscription == cut->from) room->subscription = PIPELINE_EITHER(cut->from, cut->to);
    return room;
}
