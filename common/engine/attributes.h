/* The key, time and zone of outputs, from which sinks derive their defaults. The compiler determines their names and
 * origins (struct program_attributes), and these functions add the values of the current event. */
#pragma once

#include "common/engine/store/key.h"
#include "common/vpl/program/program.h"

struct pipeline;

struct attributes { /* Borrowed while the event passes through the streams. A zeroed struct has no key and no zone. */
    struct key key;
    const struct program_attributes *names; /* Describes the components of `key`, if that is set. */
    const struct program_attributes *period; /* Has the zone and the window length. NULL means UTC and no window. */
};

/* Returns the attributes of the current event at the place that `place` describes. */
struct attributes attributes_at(const struct pipeline *p, const struct program_attributes *place);
/* Appends the components of the key as a JSON object. Returns false if they are too large. */
bool attributes_append_key(struct work *work, const struct attributes *attributes, struct text_builder *out);
/* Adds METADATA_TIME and, where they apply, METADATA_ZONE and METADATA_PERIOD. Overwrites work->text. */
void attributes_add_time(struct work *work, const struct attributes *attributes, int64_t time_ms,
                         struct text_builder *headers);
