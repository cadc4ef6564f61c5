/* Encodes the assignment that a journal was written under, so that the journal can be replayed after an update. */
#pragma once

#include "common/base/arena.h"
#include "common/base/bytes.h"
#include "common/base/run_assignment.h"

/* Appends the fields that determine the engine and the channels. Secret parameters are replaced by placeholders,
 * because a replay does not connect. `session_record` is instance.sessions, or NULL if there is no program. */
void copy_program_write(struct bytes_buffer *out, const struct run_assignment *assignment, const char *session_record);
/* Returns false if the bytes are malformed. *out points into `arena`. */
bool copy_program_read(struct run_assignment *out, struct arena *arena, struct bytes in);
