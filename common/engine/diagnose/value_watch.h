/* Finds a key field that no event has. A check ends at the first event with the field. The results are not part of the
 * pipeline's state, and examining an event changes neither its caches nor the step budget. */
#pragma once

#include "common/engine/vm/event.h"

struct pipeline;

struct value_watch { /* The open checks of an operator. A zeroed struct examines nothing. */
    uint32_t samples_left;
    struct value_check *checks;
};

/* Lets each watch examine its next events. Call it periodically. */
void value_watch_sample(struct pipeline *p);
/* Requires samples_left > 0. */
void value_watch_examine(const struct pipeline *p, struct value_watch *watch, const struct event *event);
static inline void value_watch_offer(const struct pipeline *p, struct value_watch *watch, const struct event *event)
{
    if (UNLIKELY(watch->samples_left > 0)) value_watch_examine(p, watch, event);
}
/* Describes the first problem, or returns false if there is none. The text contains no event data. */
bool value_watch_describe(const struct pipeline *p, struct text_builder *out);
void value_watch_close(struct pipeline *p);
