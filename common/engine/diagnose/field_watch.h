/* Finds fields that a rule reads but that no event of their source, or no row of their lookup table, has, and fields
 * that have stopped appearing in a source's events. Only a sample of the events is examined. The results are not part
 * of the pipeline's state. What the sources' watches have learned can be saved separately, as the *field history*. */
#pragma once

#include "common/base/bytes.h"
#include "common/base/text.h"

struct pipeline;
struct program;
struct program_path;
struct source;
struct value;

struct field_watch { /* The fields of a source or table. A zeroed struct examines nothing. */
    uint32_t samples_left;
    uint32_t count;
    struct watched_field *fields;
    uint64_t samples;
    uint32_t period_samples; /* Since the last call of field_watch_sample. */
    uint64_t now_ms; /* The sum of the periods that had events. */
    bool is_started;
};

struct row_watches {
    struct field_watch *tables; /* Indexed like program.tables. */
    uint32_t count;
    struct text_builder json; /* A buffer for the examined row. */
};

enum field_problem {
    FIELD_VANISHED, /* The field appeared steadily, and is now missing or null. */
    FIELD_MISSPELLED, /* The field never appeared, but one with a similar name did. */
    FIELD_MISSING, /* Neither the field nor one with a similar name appeared. */
    FIELD_PROBLEMS
};

/* Ends a period, and lets each source and table examine its next events. */
void field_watch_sample(struct pipeline *p, uint32_t period_ms);
/* Examines the most recently scanned event, which the source has accepted. Requires samples_left > 0. */
void field_watch_examine(struct pipeline *p, struct source *source);
/* Examines a row that a lookup has found, if the table needs more samples. */
void field_watch_offer_row(struct pipeline *p, uint32_t table, const struct value *row);
/* Describes the first field with this problem, or returns false if there is none. The text contains untrusted input. */
bool field_watch_describe(const struct pipeline *p, enum field_problem problem, struct text_builder *out);
/* True if the program expects lookups in this table to find nothing, because it tests them or supplies a default. */
bool field_watch_is_table_optional(const struct program *program, struct text table);
/* Appends the field history. It has no event data, and is empty until a period with events has ended. */
void field_watch_save(const struct pipeline *p, struct bytes_buffer *out);
/* Continues from a history, which may come from another version of the program. Ignores unknown and invalid records.
 * Call it after the first field_watch_sample, and before the second. */
void field_watch_restore(struct pipeline *p, struct bytes history);
/* Returns a hash that changes when the history should be saved soon, as when a new field has become steady. */
uint64_t field_watch_digest(const struct pipeline *p);
void field_watch_close(struct pipeline *p);
void field_watch_append_path(struct text_builder *out, const struct program_path *path);
