#include "worker/host/cut.h"

#include "common/base/mem.h"
#include "worker/host/instance.h"

#define WAIT_MS 5000u                    /* for the marker, or at it; other replicas wait twice as long for the state */
#define MARKER "[]"                      /* no events, for a pipeline whose wildcard matches the plain topic */

/* The marker's second topic, for brokers that let no client publish on one that begins with $, as ejabberd. */
static const char *plain_topic(const struct cut *cut)
{
    return cut->topic + (cut->topic[0] == '$');
}

/* ---- making ---- */
/* Two connections have no order between them. */
static const char *find_lane(struct instance *instance, struct lane **out)
{
    struct lane *found = NULL;
    for (uint32_t i = 0; i < instance->lanes_count; i++) {
        struct lane *lane = &instance->lanes[i];
        if (lane->filters_count == 0) continue;
        if (found != NULL) return "its inputs come by several connections";
        found = lane;
    }
    if (found == NULL) return "it has no inputs from a broker";
    if (found->class->acks_early) return "its connector has `client: paho`";
    for (uint32_t i = 0; i < found->filters_count; i++) {
        if (found->filters[i].qos == 0 || !found->is_kept) return "its inputs have `qos: 0`, or `clean: true`";
        if (text_starts_with(text_of(found->filters[i].filter), "$share/")) return "its inputs have a `share`";
    }
    *out = found;
    return NULL;
}
const char *cut_make(struct instance *instance, const struct run_cut *order)
{
    struct cut *cut = &instance->cut;
    struct lane *lane = NULL;
    if (order->phase == RUN_CUT_NONE || instance->partition_key == NULL) return NULL;
    const char *lack = instance->has_memory ? find_lane(instance, &lane) : "it remembers nothing";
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

/* ---- waiting: for the marker, or at it for the successor ---- */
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
/* The plain topic goes first: a broker that allows the other one alone is as good. */
bool cut_on_refused(struct lane *lane)
{
    struct cut *cut = &lane->instance->cut;
    if (!lane->has_marker || lane->filters_count == 0) return false;
    free(lane->filters[--lane->filters_count].filter);
    if (cut->plain == CUT_PLAIN_NONE) give_up(lane, "the broker refuses a subscription to " RUN_CUT_TOPICS "#: allow it");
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
/* The second one is published by the timer: a refusal may come in the midst of a publication. */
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
        give_up(lane, "it was at the marker, and no coordinator told it to go on");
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
        give_up(lane, "the marker did not come in time: let a backlog drain first, and allow " RUN_CUT_TOPICS "# at the broker");
    instance->is_handed_over = true;
    instance_close(instance, CONNECTION_KEEP_SESSION);
}

/* ---- messages ---- */
static void reach(struct lane *lane)
{
    struct instance *instance = lane->instance;
    instance->cut.is_reached = true;
    for (uint32_t i = 0; i < instance->lanes_count; i++)
        if (instance->lanes[i].is_former && !instance->lanes[i].is_drained) give_up(lane, "inputs still waited in the broker session of an earlier version");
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
    /* It was published before this replica subscribed with its number of now. Without a cut nobody knows where the others stopped: better twice than never. */
    *room = *message;
    if (cut->made_to != 0) room->subscription = instance->shared_among;
    else if (cut->phase >= RUN_CUT_NOW && message->subscription == cut->from) room->subscription = PIPELINE_EITHER(cut->from, cut->to);
    return room;
}
