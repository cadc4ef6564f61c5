/* Stores complete events in operator state, for debounce, throttle, alarms and windows without aggregates. An original
 * event is later published with its original payload. Use these functions only on the pipeline's thread. */
#pragma once

#include "common/engine/streams.h"

/* Indexes of the retained values that represent one event. All values are null if no event is stored. */
enum retained_event {
    /* The event's content: the payload of an input message, the JSON fields of an injected event, or the field map of
     * an event that an operator created. */
    RETAINED_EVENT_TEXT,
    RETAINED_EVENT_TYPE,
    RETAINED_EVENT_TIME,
    /* The topic. If the event has flags or headers that the program needs, a NUL, the flags and the headers follow. */
    RETAINED_EVENT_TOPIC,
    /* Specifies how to reconstruct the event. If an operator created the event, this is a bool that is true for a join
     * or sequence result (event.has_parts). If the event came from an input message:
     * - null means that the payload is an envelope, with the fields nested under "data".
     * - true means that the fields are at the top level of the payload.
     * - A string is the JSON text to parse instead of the payload.
     * - An array is like true, and its only element is event.point. If that line is not UTF-8, the elements are null
     *   and the line in hexadecimal. */
    RETAINED_EVENT_SOURCE,
    RETAINED_EVENT_LOOKUPS, /* The event's lookup results, and its key from the upstream stream. */
    RETAINED_EVENT_VALUES
};

/* Copies the event and the current topic and metadata into `values`, using the stage's pool. */
void retained_event_set(struct pipeline *p, struct stage *stage, struct retained *values, const struct event *event);
/* Reconstructs the event, which borrows from `values` and the work arena. Returns false if the memory budget is
 * exhausted or the data is invalid. */
MUST_CHECK bool retained_event_get(struct pipeline *p, const struct retained *values, struct event *event);
/* If the stored event exceeds LIMIT_STORED_EVENT_BYTES_MAX, removes the fields that the program does not name. Returns
 * true and counts the event if it has lost a field. */
bool retained_event_reduce(struct pipeline *p, struct stage *stage, struct retained *values);
/* Like retained_event_reduce(), for a stored result of event_as_part(). */
bool retained_event_reduce_part(struct pipeline *p, struct stage *stage, struct retained *part);
/* Returns true if values that were read from a snapshot are a valid event or are empty. */
bool retained_event_is_valid(struct pipeline *p, const struct retained *values);
bool retained_event_is_silent(const struct retained *values); /* Like stream_is_silent(), for a stored event. */
typedef void (*retained_event_fn)(struct pipeline *p, struct stage *stage, struct key key, const struct event *event);
/* Passes the stored event to `deliver`, with its original timestamp, topic, metadata and inherited key. */
void retained_event_deliver(struct pipeline *p, struct stage *stage, struct key key, const struct retained *values,
                            retained_event_fn deliver);
/* Sends the stored event downstream of the stage. */
static inline void retained_event_emit(struct pipeline *p, struct stage *stage, struct key key,
                                       const struct retained *values)
{
    retained_event_deliver(p, stage, key, values, stage_emit);
}
