/* Records the event types that sources drop and that no stream of the program reads. Sources with an explicit `type`
 * parameter are not watched. The records are not part of the pipeline's state. Use only on the pipeline's thread. */
#pragma once

#include "common/base/text.h"

struct pipeline;

struct type_watch { /* A zeroed struct is empty. */
    struct ignored_type *entries; /* Allocated for the first dropped message. */
    uint32_t count;
};

/* Records the current message, which no stream has accepted, for each source that matches its topic. */
void type_watch_record(struct pipeline *p);
/* Appends the types in the form "Stream: TypeA TypeB Other: TypeC", in at most `bytes_max` bytes. A character that a
 * name cannot contain becomes "?". A type is forgotten after `idle_calls_max` calls without a message. Returns false if
 * there are no types. */
bool type_watch_describe(struct pipeline *p, uint32_t idle_calls_max, size_t bytes_max, struct text_builder *out);
