/* The stored record of an instance's broker sessions (docs/internals/broker-sessions.md).
 *
 * A worker describes the sessions of each version in a session record, and the coordinators store it before that
 * version subscribes. A later version uses the records to unsubscribe, and to drain obsolete sessions and the queues
 * of removed sinks. A coordinator accepts a record only if its connectors are those of the stored version.
 *
 * A session list is a string with one record per line. The first record belongs to the last version that ran, if any
 * has. A line consists of:
 * - "-" if the record is retired. A later version has run, and may already have deleted these sessions.
 * - The session layout (common/catalog/session_layout.h).
 * - While a direct pipeline loads retained messages, its load mark (worker/runtime/sessions/load_mark.c) as "!" and
 *   16 hexadecimal digits. It counts as a part of the layout, whose readers ignore it.
 * - The description, a JSON object (worker/runtime/sessions/session_record.c). It identifies the record, and is the
 *   same on all workers.
 *
 * The functions do no I/O. A NULL list is empty. */
#pragma once

#include "common/model/connector_def.h"
#include "common/json/value.h"

struct session_record { /* Borrows from a list. */
    bool is_retired;
    struct text layout;
    struct text description; /* Empty if the record has only a layout. */
};

/* Returns the first record of a list, or an empty record. */
struct session_record session_list_first(const char *list);
/* Removes the first record from *list. Returns false if the list is empty. */
bool session_list_next(struct text *list, struct session_record *out);
void session_list_append(struct text_builder *list, struct session_record record);
/* True if a record of `list` has the same description as the record `line`. */
bool session_list_contains(const char *list, const char *line);
bool session_list_has_retired(const char *list);
uint64_t session_list_load_mark(const char *list); /* Returns the mark of the first record, or 0. */
/* Returns the record `line` with the mark, in `scratch`. Returns `line` if the mark is 0 or does not fit. */
const char *session_record_with_load_mark(const char *line, uint64_t mark, struct text_builder *scratch);

/* ---- Changing a list. The functions replace *list, which is allocated. ---- */

/* Appends a record unless the list contains it. Beyond `count_max` records or LIMIT_SESSION_LIST_BYTES_MAX, evicts the
 * oldest records after the first. Returns false if it evicted one. */
bool session_list_add(char **list, const char *line, uint32_t count_max);

enum session_list_others { SESSION_LIST_KEEP, SESSION_LIST_RETIRE, SESSION_LIST_REMOVE };
/* Makes a record the first one, because its version is running. `others` applies to the remaining records. */
void session_list_set_running(char **list, const char *line, enum session_list_others others);

/* ---- Descriptions ---- */

/* Writes an element of a description's "connectors" array, whose parameters are not resolved. */
void session_record_put_connector(struct json_writer *w, const struct connector_def *connector);

/* True if the description of the record `line` has only the known fields, and each of its connectors is exactly one
 * of `connectors`. A worker that reads such a record connects to no other address, and uses no other secret. */
bool session_record_uses_only(const char *line, const struct connector_def *connectors, uint32_t count);

/* Appends the list with CONNECTOR_DUMMY in place of each secret. */
void session_list_append_masked(struct text_builder *out, const char *list);
