/* Translates fence requests to subscription changes and interprets the responses. */
#include "worker/connectors/mqtt/fence.h"

#include <stdbool.h>
#include <stddef.h>

#include "common/base/macros.h"

#define MARKS FENCE_CHECKS_MAX
#define TOPIC MQTT_FENCE_TOPIC

/* The marks, followed by two control topics. The broker must report the first control as found and the second as
 * missing. Some brokers report every filter as found. */
static const char *const topics[] = {TOPIC "1", TOPIC "2", TOPIC "3", TOPIC "4",   TOPIC "5",
                                     TOPIC "6", TOPIC "7", TOPIC "8", TOPIC "yes", TOPIC "no"};
_Static_assert(ARRAY_COUNT(topics) == MARKS + 2, "topics must contain the marks and two control topics");

struct mqtt_marks mqtt_fence_marks(enum fence_request request, uint32_t attempt)
{
    if (request == FENCE_SET) return (struct mqtt_marks){.added = topics, .added_count = MARKS};
    /* A restarted mosquitto reports every filter under $perun as found until a client subscribes there. Subscribing
     * to the first control topic ends that, and the two control results show whether the response can be trusted. */
    struct mqtt_marks marks = {.added = &topics[MARKS], .added_count = 1};
    for (uint32_t i = 0; i < ARRAY_COUNT(topics); i++)
        if (request == FENCE_ARM || i == attempt || i >= MARKS) marks.removed[marks.removed_count++] = topics[i];
    return marks;
}

/* `found` has a bit per removed filter. The two control topics follow the marks, and only the first one existed. */
static bool are_controls_right(uint32_t found, uint32_t marks_count)
{
    return found >> marks_count == 1;
}

struct fence_failure mqtt_fence_result(enum fence_request request, const char *refusal, uint32_t found)
{
    if (refusal != NULL) return (struct fence_failure){refusal, MQTT_FENCE_ACL_FIX};
    if (request != FENCE_SET && !are_controls_right(found, request == FENCE_ARM ? MARKS : 1))
        return (struct fence_failure){
            "the broker does not report which subscriptions exist",
            "run at least three coordinators, so that one is available to replace a lost standby"};
    if (request == FENCE_CHECK && (found & 1) != 0)
        return (struct fence_failure){.cause = "the previous primary set a fence at the broker"};
    return (struct fence_failure){0};
}

struct fence_failure mqtt_fence_needs_v5(enum fence_request request)
{
    return (struct fence_failure){request == FENCE_CHECK
                                      ? "MQTT 5 is required to verify that the standby's state is current"
                                      : "MQTT 3.1.1 does not report which subscriptions exist",
                                  "use MQTT 5 for the broker and the connector"};
}
