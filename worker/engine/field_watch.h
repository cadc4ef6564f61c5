/* Finds fields that a rule reads but that no event of its source has. Only a sample of the events is examined, and a
 * source costs nothing once all of its fields have appeared. The results are not part of the pipeline's state. */
#pragma once

#include "common/base/text.h"

struct pipeline;
struct program_path;
struct source;

struct field_watch { /* The part of a source that belongs to this module. A zeroed struct examines nothing. */
    uint32_t samples_left;
    uint32_t count;
    struct unseen_field *fields;
    uint64_t samples;
    bool is_started;
};

/* Lets each source examine its next events. Call it periodically. */
void field_watch_sample(struct pipeline *p);
/* Examines the most recently scanned event, which the source has accepted. Requires samples_left > 0. */
void field_watch_examine(struct pipeline *p, struct source *source);
/* Describes the first unseen field, or returns false if there is none. `is_misspelled` selects the fields for which the
 * events have a similar name, or the others. The text contains untrusted input. */
bool field_watch_describe(const struct pipeline *p, bool is_misspelled, struct text_builder *out);
void field_watch_free(struct field_watch *watch);
void field_watch_append_path(struct text_builder *out, const struct program_path *path);
