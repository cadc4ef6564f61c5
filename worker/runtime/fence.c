/* Sets, clears and checks fence marks in the broker session. fence.h describes the protocol. */
#include "worker/runtime/fence.h"

#include <inttypes.h>

#include "common/base/log.h"
#include "worker/replication/standby_link.h"
#include "worker/replication/journal.h"
#include "worker/replication/primary.h"

#define MARKS 8u
#define DISCONNECTS_MAX 2u /* A single disconnect may be a coincidence. */
#define TOPIC "$perun/alone/"
#define ACL_FIX "allow the pipeline to subscribe to " TOPIC "+ at the broker"
/* The marks, followed by two control topics. The broker must report the first control as found and the second as
 * missing. Some brokers report every filter as found. */
static const char *const topics[] = {TOPIC "1", TOPIC "2", TOPIC "3", TOPIC "4",   TOPIC "5",
                                     TOPIC "6", TOPIC "7", TOPIC "8", TOPIC "yes", TOPIC "no"};
_Static_assert(ARRAY_COUNT(topics) == MARKS + 2, "topics must contain the marks and two control topics");

/* Returns the first channel with a persistent session, which is the same for every instance of a program. Returns NULL
 * if there is none, or if any source channel cannot be muted. */
static struct channel *fence_channel(const struct instance *instance)
{
    struct channel *first = NULL;
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        struct channel *channel = &instance->channels[i];
        if (channel->is_retired || !channel->class->is_source) continue;
        if (channel->class->mark == NULL) return NULL;
        if (first == NULL && channel->is_persistent) first = channel;
    }
    return first;
}
/* `found` has a bit per removed filter. The two control topics follow the marks, and only the first one existed. */
static bool are_controls_right(uint32_t found, uint32_t marks_count)
{
    return found >> marks_count == 1;
}
static bool can_request(const struct instance *instance, const struct channel *channel)
{
    bool is_up = channel != NULL && (channel->phase == CHANNEL_SUBSCRIBING || channel->phase == CHANNEL_READY);
    return is_up && !instance->is_closing && !instance->fence.is_refused && instance->fence.pending == FENCE_NONE;
}
static bool send_request(struct channel *channel, enum fence_request request, const struct connection_marks *marks)
{
    bool is_sent = channel->class->mark(channel->connection, marks);
    channel->instance->fence.pending = is_sent ? request : FENCE_NONE;
    return is_sent;
}

/* ---- Primary ---- */
static void disable_fencing(struct instance *instance, const char *cause, const char *fix)
{
    instance->fence.is_refused = true;
    instance->fence.is_clear = false;
    log_event(EVENT_FENCE_REFUSED, "pipeline=%s cause=%s fix=%s", log_quote(instance->label), log_quote(cause),
              log_quote(fix));
}
void fence_clear(struct instance *instance)
{
    struct channel *channel = fence_channel(instance);
    if (channel == NULL && !instance->fence.is_refused)
        disable_fencing(instance, "the pipeline has no persistent broker session that can store a fence",
                        "set qos: 1 on .from, and remove the clean and client parameters from the connectors");
    if (!can_request(instance, channel) || channel->connection->is_muted || instance->fence.is_clear) return;
    struct connection_marks marks = {
        .added = &topics[MARKS], .added_count = 1, .removed = topics, .removed_count = MARKS + 2};
    if (send_request(channel, FENCE_CLEARING, &marks)) return;
    disable_fencing(instance, "MQTT 3.1.1 does not report which subscriptions exist",
                    "use MQTT 5 for the broker and the connector");
}
static void on_cleared(struct instance *instance, const char *refusal, uint32_t found)
{
    instance->fence.disconnects = 0;
    if (refusal != NULL) {
        disable_fencing(instance, refusal, ACL_FIX);
    } else if (!are_controls_right(found, MARKS)) {
        disable_fencing(instance, "the broker does not report which subscriptions exist",
                        "run at least three coordinators, so that one is available to replace a lost standby");
    } else {
        instance->fence.is_clear = true;
        primary_on_fence_clear(instance);
    }
}
uint64_t fence_initial_unchecked(void)
{
    return MARKS + 1;
}
static bool set_marks(struct instance *instance)
{
    struct channel *channel = fence_channel(instance);
    instance->fence.is_clear = false;
    return can_request(instance, channel) &&
           send_request(channel, FENCE_SETTING, &(struct connection_marks){.added = topics, .added_count = MARKS});
}
/* Fencing is unsafe on a connection made after the standby's last response. The standby may have acquired the session
 * in between and already passed its check. */
bool fence_set(struct instance *instance)
{
    return instance->fence.is_clear && set_marks(instance);
}
void fence_set_best_effort(struct instance *instance)
{
    (void)set_marks(instance);
}
static void on_set(struct instance *instance, const char *refusal)
{
    if (refusal != NULL)
        disable_fencing(instance, refusal, ACL_FIX);
    else
        primary_on_fenced(instance);
}

/* ---- Takeover from a standby's state ---- */
bool fence_restore(struct fence *fence, uint64_t number)
{
    if (number > MARKS + 1) return false;
    fence->unchecked = (uint32_t)number;
    return true;
}
static void record_unchecked(struct instance *instance, uint32_t unchecked)
{
    instance->fence.unchecked = unchecked;
    if (instance->journal == NULL) return;
    journal_append(instance, &(struct input_record){.kind = INPUT_FENCE, .number = unchecked});
    journal_flush(instance);
}
static void resume_processing(struct instance *instance)
{
    instance_claim_state(instance);
    record_unchecked(instance, 0);
    standby_link_drop_lingering(instance);
    for (uint32_t i = 0; i < instance->channels_count; i++) channel_unmute(&instance->channels[i]);
    channel_on_capacity(&instance->channels[0]);
}
static void mark_stale(struct instance *instance, const char *cause)
{
    instance->fence.is_stale = true;
    log_event(EVENT_STANDBY_STALE, "pipeline=%s epoch=%" PRIu64 " cause=%s", log_quote(instance->label),
              instance->epoch, log_quote(cause));
    journal_close(instance);
    if (instance->state_dir != NULL) journal_remove(instance->state_dir, instance->pipeline_id);
    instance_report_kind(instance, REPORT_STALE);
}
/* Skips the check if an update removed the session that stores the marks. */
void fence_open(struct instance *instance)
{
    if (fence_needs_check(&instance->fence) && fence_channel(instance) == NULL) resume_processing(instance);
}
static bool start_check(struct channel *channel)
{
    struct instance *instance = channel->instance;
    if (instance->fence.unchecked == 1) {
        mark_stale(instance, "the broker did not respond to any fence check");
        return true;
    }
    /* Journal the attempt first, because a crash could lose the response after the mark is consumed. */
    record_unchecked(instance, instance->fence.unchecked - 1);
    /* A restarted mosquitto reports every filter under $perun as found until a client subscribes there. Subscribing
     * to the first control topic ends that, and the two control results show whether the response can be trusted. */
    const char *const removed[] = {topics[instance->fence.unchecked - 1], topics[MARKS], topics[MARKS + 1]};
    struct connection_marks marks = {
        .added = &topics[MARKS], .added_count = 1, .removed = removed, .removed_count = ARRAY_COUNT(removed)};
    return send_request(channel, FENCE_CHECKING, &marks);
}
/* Handles the result of a check. A closing instance ignores the result, and its successor checks again. */
static void on_checked(struct instance *instance, const char *refusal, uint32_t found)
{
    if (instance->is_closing) return;
    if (refusal != NULL)
        mark_stale(instance, refusal);
    else if (!are_controls_right(found, 1))
        mark_stale(instance, "the broker does not report which subscriptions exist");
    else if ((found & 1) != 0)
        mark_stale(instance, "the previous primary set a fence at the broker");
    else
        resume_processing(instance);
}

/* ---- Connection callbacks ---- */
bool fence_on_connected(struct channel *channel)
{
    const struct fence *fence = &channel->instance->fence;
    return !fence_needs_check(fence) || fence->is_stale || channel != fence_channel(channel->instance) ||
           start_check(channel);
}
void fence_on_marked(void *self, const char *refusal, uint32_t found)
{
    struct instance *instance = ((struct channel *)self)->instance;
    enum fence_request pending = instance->fence.pending;
    instance->fence.pending = FENCE_NONE;
    switch (pending) {
    case FENCE_NONE: return;
    case FENCE_CLEARING: on_cleared(instance, refusal, found); return;
    case FENCE_SETTING: on_set(instance, refusal); return;
    case FENCE_CHECKING: on_checked(instance, refusal, found); return;
    }
}
void fence_on_ended(struct channel *channel)
{
    struct fence *fence = &channel->instance->fence;
    if (channel != fence_channel(channel->instance)) return;
    if (fence->pending == FENCE_CLEARING && ++fence->disconnects == DISCONNECTS_MAX)
        disable_fencing(channel->instance, "the connection ended twice before the broker responded",
                        ACL_FIX "; if the cause was a broker outage, run perun migrate to retry");
    fence->pending = FENCE_NONE;
    fence->is_clear = false;
}
