/* Finds two mistakes that no single event proves: a key field that no event has, and an equality test or lookup whose
 * value always has the wrong type. A check ends at its first correct value. The results are not part of the pipeline's
 * state, and examining an event changes neither its caches nor the step budget. */
#pragma once

#include "common/engine/vm/event.h"
#include "common/engine/store/store.h"

struct pipeline;

struct value_watch { /* The open checks of a source, merge or operator. A zeroed struct examines nothing. */
    uint32_t samples_left;
    struct value_check *checks;
    struct value_check *lookup; /* The open check of a lookup's key, or NULL. */
};

enum value_problem { VALUE_KEY_MISSING, VALUE_MISTYPED };

/* Lets each watch examine its next events. Call it periodically. */
void value_watch_sample(struct pipeline *p);
/* Requires samples_left > 0. */
void value_watch_examine(const struct pipeline *p, struct value_watch *watch, const struct event *event);
static inline void value_watch_offer(const struct pipeline *p, struct value_watch *watch, const struct event *event)
{
    if (UNLIKELY(watch->samples_left > 0)) value_watch_examine(p, watch, event);
}
/* Compares the types of a key with those in the table `rows`. Requires watch->lookup. */
void value_watch_examine_lookup(struct value_watch *watch, const struct store *rows, struct key key, bool is_found);
/* Describes the first problem of this kind, or returns false if there is none. The text contains no event data. */
bool value_watch_describe(const struct pipeline *p, enum value_problem problem, struct text_builder *out);
void value_watch_close(struct pipeline *p);
