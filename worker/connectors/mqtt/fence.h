/* Stores a fence in an MQTT session as marks, which are subscriptions to unused topics.
 *
 * A mark is checked by unsubscribing, because an MQTT 5 UNSUBACK reports whether the subscription existed. A check
 * consumes the mark even if the response is lost, so each attempt uses a different mark. This module does no I/O. */
#pragma once

#include "worker/connector/fence.h"

#define MQTT_FENCE_TOPIC "$perun/alone/"
#define MQTT_FENCE_ACL_FIX "allow the pipeline to subscribe to " MQTT_FENCE_TOPIC "+ at the broker"

struct mqtt_marks {
    const char *const *added;
    const char *removed[FENCE_CHECKS_MAX + 2]; /* Removed after the additions. */
    uint32_t added_count, removed_count;
};

/* Returns the subscription changes that carry out a request. */
struct mqtt_marks mqtt_fence_marks(enum fence_request request, uint32_t attempt);
/* Interprets the broker's response. `refusal` may be NULL. Bit i of `found` is set if removed[i] existed. */
struct fence_failure mqtt_fence_result(enum fence_request request, const char *refusal, uint32_t found);
struct fence_failure mqtt_fence_needs_v5(enum fence_request request); /* The failure on an MQTT 3.1.1 connection. */
