/* Finds fields that a rule reads but that no event of their source, or no row of their lookup table, has. Only a sample
 * of the events is examined, and a source costs nothing once all of its fields have appeared. The results are not part
 * of the pipeline's state. */
#pragma once

#include "common/base/text.h"

struct pipeline;
struct program_path;
struct source;
struct value;

struct field_watch { /* The unseen fields of a source or table. A zeroed struct examines nothing. */
    uint32_t samples_left;
    uint32_t count;
    struct unseen_field *fields;
    uint64_t samples;
    bool is_started;
};

struct row_watches {
    struct field_watch *tables; /* Indexed like program.tables. */
    uint32_t count;
    struct text_builder json; /* A buffer for the examined row. */
};

/* Lets each source and table examine its next events. Call it periodically. */
void field_watch_sample(struct pipeline *p);
/* Examines the most recently scanned event, which the source has accepted. Requires samples_left > 0. */
void field_watch_examine(struct pipeline *p, struct source *source);
/* Examines a row that a lookup has found, if the table needs more samples. */
void field_watch_offer_row(struct pipeline *p, uint32_t table, const struct value *row);
/* Describes the first unseen field, or returns false if there is none. `is_misspelled` selects the fields for which the
 * events have a similar name, or the others. The text contains untrusted input. */
bool field_watch_describe(const struct pipeline *p, bool is_misspelled, struct text_builder *out);
void field_watch_close(struct pipeline *p);
void field_watch_append_path(struct text_builder *out, const struct program_path *path);
