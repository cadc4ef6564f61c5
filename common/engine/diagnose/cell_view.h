/* Helpers for the `inspect` callbacks of operators, which describe a cell as a list of JSON rows. */
#pragma once

#include "common/engine/diagnose/inspect.h"
#include "common/engine/streams.h"

#define CELL_VIEW_TOO_LARGE "(too large to show)"

struct cell_view {
    struct pipeline *p; /* Its work arena and budget are temporary, and p->vm.now_ms is the current time. */
    const struct stage *stage;
    struct cell *cell; /* Must not be modified. */
    struct json_writer *w;
    uint64_t rows_shown, rows_omitted;
};

/* Counts a row and opens its object, which the caller closes. Returns false if there are too many rows to write it. */
bool cell_view_begin_row(struct cell_view *view);
/* Returns the number of the cell's own rows to visit, and counts the others. */
uint32_t cell_view_limit_rows(struct cell_view *view);
void cell_view_put_value(struct json_writer *w, struct value value); /* Writes a placeholder for a large value. */
void cell_view_put_short_value(struct json_writer *w, struct value value, size_t bytes_max);
void cell_view_value(const struct cell_view *view, const char *name, struct value value);
void cell_view_time(const struct cell_view *view, const char *name, int64_t ms); /* Writes null for STORE_NEVER. */
/* Writes the field "values". If `event` is NULL, it is a placeholder. */
void cell_view_fields(const struct cell_view *view, const struct event *event);
struct value cell_view_stored(const struct cell_view *view, const struct retained *value); /* Or a placeholder. */
void cell_view_value_row(struct cell_view *view, const char *name, struct value value); /* A row with one field. */
/* Adds a row for an event that retained_event_set() has stored, if there is one. */
void cell_view_event_row(struct cell_view *view, const struct retained *values);
/* Returns the last event that a sequence step or a join side has captured in `values`, or null. */
struct value cell_view_captured(const struct cell_view *view, const struct program_capture *captures, uint32_t count,
                                uint32_t step, const struct retained *values);
/* Initializes *copy as a stage whose store holds only a copy of the cell, and returns that cell. Returns NULL if the
 * cell is too large to copy between two inputs. The caller frees copy->store in both cases. */
struct cell *cell_view_copy(const struct cell_view *view, struct stage *copy);
