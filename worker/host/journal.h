/* What a pipeline remembers, on the disk of its worker: a state and the inputs since then, written before what they caused leaves. It is in the hands
 * of the kernel then, so the process may die at any moment; a power cut takes the last second, or nothing with --state-sync. Whoever goes on from it
 * takes the inputs as a standby does (follower.h). A standby has a journal, too, written before it answers: so both may die at once. */
#pragma once

#include "worker/host/input_log.h"
#include "worker/host/instance.h"

struct journal_file;

/* ---- data thread ---- */
/* Instead of what is there; no effect without instance->state_dir, or memory. A standby that has taken over goes on with the one that it has. */
void journal_open(struct instance *instance);
/* The same with a file that has all of it already, if that is not NULL. */
void journal_open_with(struct instance *instance, struct journal_file *file);
/* Of a standby: `records` are in its engine. The first call opens it, with all that is there. */
void journal_follow(struct instance *instance, struct bytes records);
/* The rest only if instance->journal is there. */
void journal_tell(struct instance *instance, const struct input_record *record);
void journal_flush(struct instance *instance);           /* one write for all that was told */
void journal_close(struct instance *instance);           /* the file stays; no effect if there is none */

/* ---- any thread ---- */
/* The beginning of a journal, without a name yet, of an instance that nobody else uses meanwhile. The caller owns it; NULL: it has no journal. */
struct journal_file *journal_file_write(const struct instance *instance);
void journal_file_free(struct journal_file *file);       /* NULL is ignored */
/* An instance that is not open takes all that is there of `epoch` or a later one; of a standby only if that is `epoch`: then it has taken over, as
 * the coordinators say. ERR_NOT_FOUND: nothing; ERR_CORRUPT: nothing good. *why: what is missing, if anything is. */
MUST_CHECK int journal_read(struct instance *instance, const char *state_dir, uint64_t epoch, struct text_builder *why);
void journal_remove(const char *state_dir, const char *pipeline_id);
/* Records that another worker fetched the state for `to_epoch`. journal_read then reports that inputs may be missing.
 * A journal that cannot be marked is removed. */
void journal_mark_handed_over(const char *state_dir, const char *pipeline_id, uint64_t to_epoch);
