/* Detects fields that a program reads but that appear in no input event. The usual cause is a typo. The compiler cannot
 * report it, because every event field is optional. */
#pragma once

#include "common/vpl/program/program.h"

struct pipeline;

struct missing_fields {
    const struct program *program; /* Borrowed. */
    bool *is_seen; /* Indexed like program->fields. True if an event contains the field or an operator produces it. */
    uint32_t unseen_count;
    bool awaits_element; /* No .unnest has produced an event yet, so it is unknown whether one adds `key`. */
};
void missing_fields_open(struct missing_fields *fields, const struct program *program);
/* Searches `events`, a block of complete raw input lines, for the field names not seen so far. */
void missing_fields_scan(struct missing_fields *fields, struct text events);
/* Records a field that .unnest has added to an event. */
void missing_fields_add_unnested(struct missing_fields *fields, struct text name);
/* Prints the fields that were never seen, if any, to stderr. `pipeline` has processed the events. */
void missing_fields_print(const struct missing_fields *fields, const struct pipeline *pipeline);
void missing_fields_close(struct missing_fields *fields);
