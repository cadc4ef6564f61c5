/* Finds active alarms that cannot clear, such as `door_open and armed` for a device that has stopped sending `armed`.
 *
 * A key is stuck after LIMIT_BLIND_EVENTS consecutive events that had some fields of the clearing condition, but left
 * it unknown. Events without any of these fields, such as battery reports, are ignored. The results are not part of the
 * pipeline's state. Use only on the pipeline's thread. */
#pragma once

#include "common/base/text.h"

struct event;
struct pipeline;
struct stage;

/* Examines an event of the current key, which is active. The event has left the clearing condition unknown. */
void stuck_alarms_note(struct pipeline *p, struct stage *stage, const struct event *event);
/* Describes the first alarm with a stuck key, or returns false if there is none. The text contains no event data. */
bool stuck_alarms_describe(const struct pipeline *p, struct text_builder *out);
