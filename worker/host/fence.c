/* Sets, clears and checks fence marks in the broker session. fence.h describes the protocol. */
#include "worker/host/fence.h"

#include <inttypes.h>

#include "common/base/log.h"
#include "worker/host/follower_link.h"
#include "worker/host/journal.h"
#include "worker/host/standby.h"

#define MARKS 8u
#define HANG_UPS_MAX 2u /* A single disconnect may be a coincidence. */
#define TOPIC "$perun/alone/"
#define GIVE_RIGHT "allow the pipeline to subscribe to " TOPIC "+ at the broker"
/* The marks, followed by two control topics. The broker must report the first control as found and the second as
 * missing. Some brokers report every filter as found. */
static const char *const topics[] = { TOPIC "1", TOPIC "2", TOPIC "3", TOPIC "4", TOPIC "5", TOPIC "6", TOPIC "7", TOPIC "8", TOPIC "yes", TOPIC "no" };
_Static_assert(ARRAY_COUNT(topics) == MARKS + 2, "topics must contain the marks and two control topics");

/* Returns the first channel with a persistent session, which is the same for every instance of a program. Returns NULL
 * if there is none, or if any source channel cannot be muted. */
static struct lane *lane_of(const struct instance *instance)
{
    struct lane *first = NULL;
    for (uint32_t i = 0; i < instance->lanes_count; i++) {
        struct lane *lane = &instance->lanes[i];
        if (lane->is_former || !lane->class->is_source) continue;
        if (lane->class->mark == NULL) return NULL;
        if (first == NULL && lane->is_kept) first = lane;
    }
    return first;
}
/* `found` has a bit per removed filter. The two control topics follow the marks, and only the first one existed. */
static bool are_controls_right(uint32_t found, uint32_t marks_count)
{
    return found >> marks_count == 1;
}
static bool can_ask(const struct instance *instance, const struct lane *lane)
{
    bool is_up = lane != NULL && (lane->phase == LANE_SUBSCRIBING || lane->phase == LANE_READY);
    return is_up && !instance->is_closing && !instance->fence.is_refused && instance->fence.asked == FENCE_NONE;
}
static bool ask(struct lane *lane, enum fence_question question, const struct connection_marks *marks)
{
    bool is_asked = lane->class->mark(lane->connection, marks);
    lane->instance->fence.asked = is_asked ? question : FENCE_NONE;
    return is_asked;
}

/* ---- Primary ---- */
static void refuse(struct instance *instance, const char *cause, const char *remedy)
{
    instance->fence.is_refused = true;
    instance->fence.is_clear = false;
    log_event(EVENT_FENCE_REFUSED, "pipeline=%s cause=%s remedy=%s", log_quote(instance->label), log_quote(cause), log_quote(remedy));
}
void fence_clear(struct instance *instance)
{
    struct lane *lane = lane_of(instance);
    if (lane == NULL && !instance->fence.is_refused)
        refuse(instance, "the pipeline has no persistent broker session that can store a fence", "set qos: 1 on .from, and remove the clean and client parameters from the connectors");
    if (!can_ask(instance, lane) || lane->connection->is_muted || instance->fence.is_clear) return;
    struct connection_marks marks = { .added = &topics[MARKS], .added_count = 1, .removed = topics, .removed_count = MARKS + 2 };
    if (ask(lane, FENCE_CLEARING, &marks)) return;
    refuse(instance, "MQTT 3.1.1 does not report which subscriptions exist", "use MQTT 5 for the broker and the connector");
}
static void on_cleared(struct instance *instance, const char *refusal, uint32_t found)
{
    instance->fence.hang_ups = 0;
    if (refusal != NULL) {
        refuse(instance, refusal, GIVE_RIGHT);
    } else if (!are_controls_right(found, MARKS)) {
        refuse(instance, "the broker does not report which subscriptions exist", "run at least three coordinators, so that one is available to replace a lost standby");
    } else {
        instance->fence.is_clear = true;
        standby_on_fence_clear(instance);
    }
}
uint64_t fence_unread_at_first(void)
{
    return MARKS + 1;
}
static bool set(struct instance *instance)
{
    struct lane *lane = lane_of(instance);
    instance->fence.is_clear = false;
    return can_ask(instance, lane) && ask(lane, FENCE_SETTING, &(struct connection_marks){ .added = topics, .added_count = MARKS });
}
/* Fencing is unsafe on a connection made after the standby's last response. The standby may have acquired the session
 * in between and already passed its check. */
bool fence_set(struct instance *instance)
{
    return instance->fence.is_clear && set(instance);
}
void fence_set_unasked(struct instance *instance)
{
    (void)set(instance);
}
static void on_set(struct instance *instance, const char *refusal)
{
    if (refusal != NULL) refuse(instance, refusal, GIVE_RIGHT);
    else standby_on_fenced(instance);
}

/* ---- Takeover from a standby's state ---- */
bool fence_take_unread(struct fence *fence, uint64_t number)
{
    if (number > MARKS + 1) return false;
    fence->unread = (uint32_t)number;
    return true;
}
static void note_unread(struct instance *instance, uint32_t unread)
{
    instance->fence.unread = unread;
    if (instance->journal == NULL) return;
    journal_tell(instance, &(struct input_record){ .kind = INPUT_FENCE, .number = unread });
    journal_flush(instance);
}
static void go_on(struct instance *instance)
{
    note_unread(instance, 0);
    follower_link_drop_deaf(instance);
    for (uint32_t i = 0; i < instance->lanes_count; i++) lane_unmute(&instance->lanes[i]);
    lane_on_room(&instance->lanes[0]);
}
static void give_up(struct instance *instance, const char *cause)
{
    instance->fence.is_stale = true;
    log_event(EVENT_STANDBY_STALE, "pipeline=%s epoch=%" PRIu64 " cause=%s", log_quote(instance->label), instance->epoch, log_quote(cause));
    journal_close(instance);
    if (instance->state_dir != NULL) journal_remove(instance->state_dir, instance->pipeline_id);
    instance_report_kind(instance, REPORT_STALE);
}
/* Skips the check if an update removed the session that stores the marks. */
void fence_open(struct instance *instance)
{
    if (fence_is_unread(&instance->fence) && lane_of(instance) == NULL) go_on(instance);
}
static bool look(struct lane *lane)
{
    struct instance *instance = lane->instance;
    if (instance->fence.unread == 1) {
        give_up(instance, "the broker did not respond to any fence check");
        return true;
    }
    /* Journal the attempt first, because a crash could lose the response after the mark is consumed. */
    note_unread(instance, instance->fence.unread - 1);
    /* A restarted mosquitto reports every filter under $perun as found until a client subscribes there. Subscribing
     * to the first control topic ends that, and the two control results show whether the response can be trusted. */
    const char *const removed[] = { topics[instance->fence.unread - 1], topics[MARKS], topics[MARKS + 1] };
    struct connection_marks marks = { .added = &topics[MARKS], .added_count = 1,
                                      .removed = removed, .removed_count = ARRAY_COUNT(removed) };
    return ask(lane, FENCE_LOOKING, &marks);
}
/* Handles the result of a check. A closing instance ignores the result, and its successor checks again. */
static void on_looked(struct instance *instance, const char *refusal, uint32_t found)
{
    if (instance->is_closing) return;
    if (refusal != NULL) give_up(instance, refusal);
    else if (!are_controls_right(found, 1)) give_up(instance, "the broker does not report which subscriptions exist");
    else if ((found & 1) != 0) give_up(instance, "the previous primary set a fence at the broker");
    else go_on(instance);
}

/* ---- Connection callbacks ---- */
bool fence_on_connected(struct lane *lane)
{
    const struct fence *fence = &lane->instance->fence;
    return !fence_is_unread(fence) || fence->is_stale || lane != lane_of(lane->instance) || look(lane);
}
void fence_on_marked(void *self, const char *refusal, uint32_t found)
{
    struct instance *instance = ((struct lane *)self)->instance;
    enum fence_question asked = instance->fence.asked;
    instance->fence.asked = FENCE_NONE;
    switch (asked) {
    case FENCE_NONE: return;
    case FENCE_CLEARING: on_cleared(instance, refusal, found); return;
    case FENCE_SETTING: on_set(instance, refusal); return;
    case FENCE_LOOKING: on_looked(instance, refusal, found); return;
    }
}
void fence_on_ended(struct lane *lane)
{
    struct fence *fence = &lane->instance->fence;
    if (lane != lane_of(lane->instance)) return;
    if (fence->asked == FENCE_CLEARING && ++fence->hang_ups == HANG_UPS_MAX)
        refuse(lane->instance, "the connection ended twice before the broker responded",
               GIVE_RIGHT "; if the cause was a broker outage, run perun migrate to retry");
    fence->asked = FENCE_NONE;
    fence->is_clear = false;
}
