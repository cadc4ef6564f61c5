/* The journal stores a pipeline's state on disk as a snapshot followed by the later inputs. An input is written before
 * its outputs are sent, so a process crash loses nothing. A power failure loses up to 1 s of inputs, or none with
 * --state-sync.
 *
 * Recovery replays the records like a standby (see standby.h). A standby journals records before it acknowledges them,
 * so the state survives a simultaneous crash of both workers. */
#pragma once

#include "worker/replication/input_log.h"
#include "worker/runtime/instance.h"

struct journal_file;

/* ---- Data thread ---- */
/* Starts a new journal that replaces any existing file. A standby that has taken over continues its current journal.
 * Does nothing for a stateless pipeline or without instance->state_dir. */
void journal_open(struct instance *instance);
/* Like journal_open, but adopts a snapshot from journal_file_write if `file` is not NULL. */
void journal_open_with(struct instance *instance, struct journal_file *file);
/* Appends records that a standby has already applied. The first call opens the journal with a snapshot instead. */
void journal_append_replicated(struct instance *instance, struct bytes records);
/* Buffers a record. journal_append and journal_flush require instance->journal to be set. */
void journal_append(struct instance *instance, const struct input_record *record);
void journal_flush(struct instance *instance); /* Writes all buffered records as one block. */
void journal_close(struct instance *instance); /* Leaves the file on disk. Does nothing if no journal is open. */

/* ---- Any thread ---- */
/* Writes a snapshot to an unnamed file, which the caller owns. Requires exclusive access to the instance. Returns NULL
 * if there is no state directory. */
struct journal_file *journal_file_write(const struct instance *instance);
void journal_file_free(struct journal_file *file); /* Accepts NULL. */
/* Replays a journal of `epoch` or later into an unopened instance. A standby's journal must match `epoch` exactly,
 * which shows that the coordinators promoted that standby. Returns ERR_NOT_FOUND if no journal matches and ERR_CORRUPT
 * if it is unusable. On success, *why describes any inputs that may be missing. */
MUST_CHECK int journal_read(struct instance *instance, const char *state_dir, uint64_t epoch, struct text_builder *why);
void journal_remove(const char *state_dir, const char *pipeline_id);
/* Records that another worker fetched the state for `to_epoch`. journal_read then reports that inputs may be missing.
 * A journal that cannot be marked is removed. */
void journal_mark_handed_over(const char *state_dir, const char *pipeline_id, uint64_t to_epoch);
